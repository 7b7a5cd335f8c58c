"""weave beside the host's other software: VPNs, virtual machines, Docker's own networks and bans."""
