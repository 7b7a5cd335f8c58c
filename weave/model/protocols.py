"""The protocol numbers, ports and header sizes that several packages use. A core must not import them from `socket`."""

ETHERNET_BYTES = 14
"""The size of an Ethernet header without a VLAN tag."""
IPPROTO_TCP = 6
IPPROTO_UDP = 17
IPPROTO_SCTP = 132
DNS_PORT = 53
