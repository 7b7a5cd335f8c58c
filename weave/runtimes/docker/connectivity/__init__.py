"""What Docker's bridge driver does and `docker_gwbridge` does not: the options of each network, and IPv6."""
