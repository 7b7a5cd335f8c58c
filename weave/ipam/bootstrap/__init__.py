"""Agree on the initial ring of a new network, and sync a restarted peer's ring. No I/O."""
