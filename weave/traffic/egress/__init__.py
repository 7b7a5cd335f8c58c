"""Egress IPs: SNAT the outbound traffic of selected containers to a VIP. The containers may run on any host."""
