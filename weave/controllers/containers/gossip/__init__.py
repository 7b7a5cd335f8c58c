"""Gossip the endpoints of this host, and track those of other hosts."""
