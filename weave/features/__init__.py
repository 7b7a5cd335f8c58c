"""The router's optional features, one package each, such as services, VIPs, egress, BGP and Docker."""
