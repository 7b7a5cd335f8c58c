"""The system test with the kind of container as its dimension: real Docker and Podman, as servers and as clients.

The test creates the Compose network with the runtime's CLI and Compose's labels. It does not compare `weave check` with
the packets. A known failure can excuse a missing answer, but never an answer to a denied probe.
"""
