"""The control API as its clients see it: the client, the value types and their JSON, finding codes, and text output.

The router's handlers are in `weave.router.routes` and in the features.
"""
