"""This host's backends of services: selection, health checks and drains."""
