"""`weave lab` and `weave demo`."""
