"""The network namespace of a container: its veth pair, routes, traffic shaping and gratuitous ARP."""
