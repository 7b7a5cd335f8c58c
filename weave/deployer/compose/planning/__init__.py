"""Decide the steps of a deployment, and refuse one that cannot work. No I/O."""
