"""Mark the packets whose source a host has replaced with its own IP. No I/O.

Network policy on the container's host must distinguish these packets from the SNAT host's own packets.

The marker is the TTL. A packet mark would not survive a tunnel, and switches may rewrite the DSCP in direct mode. The
overlay is one layer 2 segment, so the TTL arrives unchanged.

A host that cannot rewrite headers (`header_rewrites`) drops these packets, because policy would admit them as its own.
"""

from weave.nft.hooks import PROBE_TTLS, SNAT_PROBE_TTL, SNAT_TTL
from weave.nft.table import IP, Chain, commented_rule

TTL_FIELD = {4: "ip ttl", 6: "ip6 hoplimit"}
MARKER_CHAIN = "set_snat_ttl"
IS_SNATED = "ct status snat ct direction original"


def has_snat_marker(version: int) -> str:
    """Return the nftables expression that matches a marked packet."""
    return f"{TTL_FIELD[version]} {SNAT_TTL}-{SNAT_PROBE_TTL}"


def marker_chain(*, can_rewrite_headers: bool = True) -> Chain:
    """Return the chain that marks a packet. A probe of `weave check` stays recognisable."""
    if not can_rewrite_headers:
        return Chain(MARKER_CHAIN, [commented_rule("counter drop", "cannot set the TTL in a user namespace")])
    probes = f"{PROBE_TTLS[0]}-{PROBE_TTLS[-1]}"
    rules = []
    for version in IP:
        ttl = TTL_FIELD[version]
        rules += [f"{ttl} {probes} {ttl} set {SNAT_PROBE_TTL} accept", f"{ttl} set {SNAT_TTL}"]
    return Chain(MARKER_CHAIN, rules)


def mark_forwarded_rule(bridge: str) -> str:
    """Return the postrouting rule, for after NAT, that marks the packets which the host forwards and masquerades."""
    return f'{IS_SNATED} oifname "{bridge}" meta iif != 0 fib saddr type local goto {MARKER_CHAIN}'
