"""Benches of attaching containers, and of Docker networks."""
