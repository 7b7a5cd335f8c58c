"""Benches of services and VIP failover."""
