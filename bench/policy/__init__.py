"""Benches of network policy."""
