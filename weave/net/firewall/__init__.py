"""The datapath's nftables tables: anti-spoofing, the VXLAN source filter, and masquerading for `weave expose`."""
