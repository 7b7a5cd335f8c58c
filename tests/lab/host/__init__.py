"""Coexistence with the firewall and settings of a host, and uninstalling."""
