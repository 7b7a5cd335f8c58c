"""Services, external IPs, egress IPs and BGP."""
