"""Benches of the kernel datapath."""
