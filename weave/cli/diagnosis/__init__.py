"""The commands `weave check`, `weave trace` and `weave logs`."""
