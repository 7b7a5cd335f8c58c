"""Presence: the state of each host, and whether this host is isolated."""
