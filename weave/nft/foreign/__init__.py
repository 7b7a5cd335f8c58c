"""The firewall rules of other programs: read them, and evaluate them for one packet."""
