"""The reference test: examples/home-lab on booted hosts, through the operations of day two."""
