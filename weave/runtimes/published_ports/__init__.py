"""DNAT from host ports to weave IPs: for Podman's published ports, and for the IPv6 side of Docker's."""

PORTS_TABLE = "router.published_ports"
