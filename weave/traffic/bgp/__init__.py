"""A BGP speaker that advertises this host's containers, services and VIPs. It installs no routes."""
