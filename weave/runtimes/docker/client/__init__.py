"""Read the Docker daemon: its API, its events, its process and its database."""
