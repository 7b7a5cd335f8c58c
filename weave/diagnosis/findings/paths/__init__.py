"""The findings about probes and real traffic on a path. No I/O."""
