"""The probes of egress rules, for plain `weave check`."""
