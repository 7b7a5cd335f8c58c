"""The collectors of `weave check` without arguments."""
