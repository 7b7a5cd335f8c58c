"""The messages of conntrack, nftables, ipset, NFLOG and NFQUEUE."""
