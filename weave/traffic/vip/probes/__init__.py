"""Probe the LAN by ARP or NDP, to find an owner that has lost it."""
