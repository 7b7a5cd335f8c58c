"""Benches of the mesh: convergence, recovery and gossip traffic."""
