"""Serve requests for addresses, and move address space between peers. No I/O."""
