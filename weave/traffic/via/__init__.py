"""Services whose backends are outside the network, on the LAN of their `--via` hosts."""
