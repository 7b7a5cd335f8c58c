"""The system test with the kind of container as its dimension: real Docker and Podman, as servers and as clients."""
