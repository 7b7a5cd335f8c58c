"""Compile policies to the nftables rules of this host, and find the difference between two rulesets. No I/O."""
