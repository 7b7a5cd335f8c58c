"""The specifications and the reports of services, sites, VIPs and egress rules."""
