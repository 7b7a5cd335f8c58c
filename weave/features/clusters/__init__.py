"""Join clusters into one network. Each cluster keeps its own IPAM ring, services, VIPs and policy."""
