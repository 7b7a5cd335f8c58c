"""The integration with Docker and Podman, and secondary networks."""
