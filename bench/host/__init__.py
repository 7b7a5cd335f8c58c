"""Benches of a host's start-up time, idle cost and web UI."""
