# Print the host's firewall rules.
if command -v iptables-save >/dev/null; then iptables-save; fi
if command -v nft >/dev/null; then nft --stateless --terse list ruleset; fi
