"""Benches of the sleeve, beside other userspace tunnels."""
