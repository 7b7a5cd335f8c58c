"""What `weave sites` and `weave check` report about sites. No I/O."""
