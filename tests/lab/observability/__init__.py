"""`weave check`, `weave trace`, `weave flows`, metrics and the web UI."""
