"""The rules for packets without a conntrack entry. No I/O.

An invalid packet is dropped if a policy selects its source or destination. An untracked packet, which has matched a
`notrack` rule, is evaluated by its headers as the first packet of a connection. It is never taken for a reply, because
its sender chooses its ports.

The pods' chains need a second form of each rule for that (the *header rules*), and the kernel validates all rules
whenever a pod starts. So only a host that can have untracked packets gets the header rules. Until then, the rules drop
an untracked packet like an invalid one.
"""

from collections.abc import Iterator

from weave.api.monitoring.flows import INVALID_PACKET
from weave.nft.hooks import POLICY
from weave.nft.marks import PROXY_TO_LOCAL
from weave.nft.rules.snat_marker import has_snat_marker
from weave.nft.table import IP
from weave.npc.policy.model import Direction
from weave.npc.ruleset.model import (
    DenialReason,
    dispatch_map_name,
    hairpin_set_name,
    snat_client_map_name,
    snat_source_set_name,
)

IS_UNTRACKED = "ct state untracked"
INVALID_TAG = "invalid"
UNTRACKED_TAG = "untracked"
STRAY_REASONS = {
    INVALID_TAG: DenialReason(None, INVALID_PACKET),
    UNTRACKED_TAG: DenialReason(None, "weave:untracked-packet"),
}
"""The reasons for the drops of the chain `strays`, by NFLOG tag. Each tag is also the packet's conntrack state."""


def stray_chain_lines(log_rules: list[str], *, has_header_rules: bool) -> Iterator[str]:
    """Yield the chain `strays`, to which the egress stages send invalid and untracked packets."""
    yield f"add chain {POLICY} drop-stray"
    for rule in (*log_rules, "counter name strays drop"):
        yield f"add rule {POLICY} drop-stray {rule}"
    yield f"add chain {POLICY} strays"
    add = f"add rule {POLICY} strays"
    yield f"{add} {PROXY_TO_LOCAL.match()} accept"
    if has_header_rules:
        for family, ip in IP.items():
            yield f"{add} {IS_UNTRACKED} {ip} saddr vmap @{dispatch_map_name(Direction.EGRESS, family)}"
        yield f"{add} {IS_UNTRACKED} accept"
    for family, ip in IP.items():
        for end in ("saddr", "daddr"):
            yield f"{add} {ip} {end} . {ip} {end} @{hairpin_set_name(family)} goto drop-stray"


def untracked_ingress_lines() -> Iterator[str]:
    """Yield the last rule of `stage-ingress`, and the chain that finds the ingress policies of an untracked packet."""
    yield f"add chain {POLICY} untracked-ingress"
    add = f"add rule {POLICY} untracked-ingress"
    yield f"{add} {PROXY_TO_LOCAL.match()} accept"
    for family, ip in IP.items():
        is_snated = f"{has_snat_marker(family)} {ip} saddr @{snat_source_set_name(family)}"
        yield f"{add} {is_snated} {ip} daddr vmap @{snat_client_map_name(family)}"
        yield f"{add} {ip} daddr vmap @{dispatch_map_name(Direction.INGRESS, family)}"
    yield f"add rule {POLICY} stage-ingress {IS_UNTRACKED} goto untracked-ingress"
