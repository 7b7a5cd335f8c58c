"""Merge the labels of all containers into one table of HTTP routes. No I/O."""
