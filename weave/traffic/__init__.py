"""The features that steer traffic: services, VIPs, external IPs, egress, BGP and sites."""
