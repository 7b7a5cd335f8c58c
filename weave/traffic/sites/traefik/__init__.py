"""Traefik's labels, rules and dynamic configuration. No I/O, except that the schema is read once."""
