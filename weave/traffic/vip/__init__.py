"""Virtual IPs (VIPs): election of an owner, failover, and handover of connections."""
