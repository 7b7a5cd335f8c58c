"""The definitions of services: validation, storage, service IPs and networks."""
