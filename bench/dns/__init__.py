"""Benches of DNS."""
