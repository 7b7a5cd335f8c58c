"""The flow cache: an eBPF fast path for busy flows that the bridge and nftables have already accepted."""
