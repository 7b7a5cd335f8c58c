"""The control channel between the router and the sleeve process: its messages, its client and its server."""
