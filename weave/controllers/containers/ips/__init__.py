"""Assign the IPs of containers and of the host, and find conflicts."""
