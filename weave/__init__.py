"""A container network that needs no external database or control plane."""

__version__ = "4.1.0.dev0"
