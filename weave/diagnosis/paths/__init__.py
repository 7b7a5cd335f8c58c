"""Probe the path between two endpoints, and the names that resolve to them."""
