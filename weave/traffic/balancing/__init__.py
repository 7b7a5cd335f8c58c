"""The layer 4 load balancer behind service IPs and external IPs."""
