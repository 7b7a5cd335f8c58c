"""Inspect and configure the host's network: uplinks, guest bridges, sysctls and network namespaces."""
