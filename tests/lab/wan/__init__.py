"""A VPS and two sites behind NAT, as in docs/home-and-vps.md. The files share one lab."""
