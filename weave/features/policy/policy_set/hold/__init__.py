"""Hold new connections with the containers of a host that has missed a policy change."""
