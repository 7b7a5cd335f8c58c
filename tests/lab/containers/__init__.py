"""Attaching containers: addresses, subnets, secondary interfaces and `weave expose`."""
