"""Support the Docker containers that were created under Weave Net."""
