"""The nftables table that drops new connections with held containers. No I/O.

Bridged frames pass the table, because `weave-npc` turns on br_netfilter. The elements expire, because neither a stopped
router nor an earlier release would end the hold.
"""

from collections.abc import Collection
from dataclasses import replace

from weave.features.policy.policy_set.hold.state import HeldAddress
from weave.nft.hooks import POLICY_HOLD
from weave.nft.table import IP, Chain, Table, address_sets, base_chain, commented_rule

LEASE_S = 300
"""How long a hold outlasts the router. It covers a restart or an upgrade."""
RENEW_S = 60


def hold_table(held: Collection[HeldAddress], lease_number: int) -> Table:
    """Return the table. Another `lease_number` makes `ManagedTable` replace the table, which renews the elements."""
    sets = [
        *address_sets("servers", (address for address, is_ingress in held if is_ingress)),
        *address_sets("clients", (address for address, is_ingress in held if not is_ingress)),
    ]
    drop_new = (
        "tcp flags & (syn | ack) == syn counter drop",  # conntrack may have started after a connection
        commented_rule("meta l4proto != 6 ct state new counter drop", f"lease {lease_number}"),
    )
    return Table(
        POLICY_HOLD,
        [replace(nft_set, type_and_flags=f"{nft_set.type_and_flags} timeout {LEASE_S}s;") for nft_set in sets],
        [
            Chain("drop_new", drop_new),
            base_chain(
                POLICY_HOLD,
                "hold_clients",
                (f"{ip} saddr @clients{version} goto drop_new" for version, ip in IP.items()),
            ),
            base_chain(
                POLICY_HOLD,
                "hold_servers",
                (f"{ip} daddr @servers{version} goto drop_new" for version, ip in IP.items()),
            ),
        ],
    )
