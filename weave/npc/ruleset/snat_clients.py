"""The rules that treat a connection which another host has SNATed as that of an unknown client. No I/O.

The other host marks each packet of the client (`weave.nft.rules.snat_marker`). A conntrack mark extends the verdict to
the replies. The marker counts only in packets from a host IP, so a container cannot shed its identity with it.
"""

from collections.abc import Iterator

from weave.nft.hooks import POLICY
from weave.nft.marks import CT_SNAT_CLIENT
from weave.nft.rules.snat_marker import TTL_FIELD, has_snat_marker
from weave.nft.table import IP
from weave.npc.ruleset.model import snat_client_map_name, snat_source_set_name

DEFAULT_TTL = 64


def snat_client_dispatch_lines() -> Iterator[str]:
    """Yield the rules of `stage-ingress` that precede the lookup of the ordinary ingress chain."""
    rule = f"add rule {POLICY} stage-ingress"
    for family, ip in IP.items():
        yield (
            f"{rule} {has_snat_marker(family)} ct direction original {ip} saddr @{snat_source_set_name(family)} "
            f"{CT_SNAT_CLIENT.set()}"
        )
        from_host_ip = f"ct original {ip} saddr @{snat_source_set_name(family)}"
        yield f"{rule} {CT_SNAT_CLIENT.match()} {from_host_ip} ct reply {ip} saddr vmap @{snat_client_map_name(family)}"


def clear_own_marker_lines(bridge: str, *, can_rewrite_headers: bool) -> Iterator[str]:
    """Yield the output rules that keep a process of this host from posing as an unknown client. `bridge` is quoted."""
    for family, ttl in TTL_FIELD.items():
        action = f"{ttl} set {DEFAULT_TTL}" if can_rewrite_headers else "drop"
        yield f"insert rule {POLICY} stage-proxied {has_snat_marker(family)} oifname {bridge} {action}"
