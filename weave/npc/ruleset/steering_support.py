"""Generate the `inet` and `bridge` tables that the redirection to the HTTP proxy relies on. No I/O.

The redirect rules (module `steering`) have no access to conntrack, so the `inet` table passes them the connection state
as packet marks.

The proxy must see a masqueraded client's original address, as the policy rules do. So the `inet` table restores that
address after SNAT. The redirect rules and the proxy then repeat the SNAT towards the server, and reverse it in the
replies.
"""

from collections.abc import Iterable, Iterator

from weave.nft.hooks import HTTP_PROXY, OWN, UNSTEERED, TableName, hook_declaration
from weave.nft.marks import CT_MASQUERADED, CT_PROXIED, FROM_HOST, FROM_PROXY, MASQUERADED, PROXY_TO_LOCAL
from weave.npc.ruleset.model import ADDRESS, ADDRESS_PORT, PAIR, ProxyRedirects

PROTOCOL = {4: "ip", 6: "ip6"}


def family_of(element: str) -> int:
    """Return the IP version of a set element that starts with an address."""
    return 6 if ":" in element else 4


def create_set_or_map_commands(table: TableName, name: str, kind: str, elements: Iterable[str]) -> Iterator[str]:
    """Yield the commands that create a set or a map with its elements."""
    yield f"add {'map' if ' : ' in kind else 'set'} {table} {name} {{ type {kind}; }}"
    if listed := ", ".join(elements):
        yield f"add element {table} {name} {{ {listed} }}"


def _recreate_table(table: TableName, *chains: str) -> Iterator[str]:
    yield from (f"add table {table}", f"delete table {table}", f"add table {table}")
    yield from (f"add chain {table} {chain} {{ {hook_declaration(table, chain)} }}" for chain in chains)


def proxy_mark_table_commands(new: ProxyRedirects) -> Iterator[str]:
    """Yield the nft commands that replace the `inet` table, which marks packets for the HTTP proxy's redirect rules."""
    yield from _recreate_table(OWN, "untracked", "proxied", "unmark", "own", "restore_source")
    yield f"add chain {OWN} after_snat"
    containers = sorted({*new.local_container_ips, *new.foreign_redirect_by_ip})
    for family in PROTOCOL:
        yield from create_set_or_map_commands(
            OWN,
            f"itself{family}",
            PAIR[family].value,
            (f"{address} . {address}" for address in new.local_container_ips if family_of(address) == family),
        )
        yield from create_set_or_map_commands(
            OWN,
            f"masquerading{family}",
            f"{ADDRESS[family].value} . {ADDRESS_PORT[family].value}",
            _masquerade_elements(new, family),
        )
        yield from create_set_or_map_commands(
            OWN,
            f"foreign{family}",
            ADDRESS[family].value,
            (address for address in new.foreign_redirect_by_ip if family_of(address) == family),
        )
        yield from create_set_or_map_commands(
            OWN,
            f"containers{family}",
            ADDRESS[family].value,
            (address for address in containers if family_of(address) == family),
        )
    yield from (f"add rule {OWN} {chain} {rule}" for chain, rules in _mark_rules(new.bridge).items() for rule in rules)


def _mark_rules(bridge: str) -> dict[str, list[str]]:
    from_bridge = 'meta iifkind "bridge"'
    rules = {
        "untracked": [f"{PROXY_TO_LOCAL.match()} {from_bridge} notrack"],
        "proxied": [f"{FROM_PROXY.match()} {from_bridge} {CT_PROXIED.set()}"],
        # DNAT has replaced the proxy's MAC with a backend's. Without the mark, the packet is redirected at that port.
        "unmark": [f"{FROM_PROXY.match()} {CT_PROXIED.match()} ct status dnat {FROM_PROXY.clear()}"],
        # A node always reaches its own pods. Its address does not identify it, because masqueraded clients have it too.
        "own": FROM_HOST.claim_rules(f'oifname "{bridge}" meta l4proto tcp'),
        "restore_source": [
            f"ct status snat ct direction original meta l4proto tcp {FROM_HOST.mismatch()} goto after_snat"
        ],
        "after_snat": [],
    }
    for family, ip in PROTOCOL.items():
        to_container = f"{ip} daddr @containers{family}"
        is_reply = f"{CT_PROXIED.match()} ct direction reply ct original {ip} saddr @containers{family}"
        rules["proxied"] += FROM_PROXY.claim_rules(is_reply)
        rules["own"] += [
            *FROM_PROXY.claim_rules(is_reply),
            # After DNAT of a published port, the output hook still reports the interface of the original destination.
            *FROM_HOST.claim_rules(f'oifname "lo" ct status dnat meta l4proto tcp {to_container}'),
            # Without DNAT, a connection from the host to a foreign interface may be that of docker-proxy.
            *FROM_HOST.claim_rules(f"ct status dnat {ip} daddr @foreign{family}"),
        ]
        rules["after_snat"] += [
            *FROM_HOST.claim_rules(f"ct original {ip} saddr . {ip} daddr @itself{family}", then="accept"),  # hairpin
            f"{ip} saddr . {ip} daddr . tcp dport @masquerading{family} {CT_MASQUERADED.set()}",
            *MASQUERADED.claim_rules(
                f"{CT_MASQUERADED.match()} {to_container}", then=f"{ip} saddr set ct original {ip} saddr"
            ),
        ]
    return rules


def _masquerade_elements(new: ProxyRedirects, family: int) -> Iterator[str]:
    """Yield the set element `host IP . server IP . port` for each local server that has HTTP rules."""
    for server in sorted(new.bypass_ranges_by_server):
        host = new.host_ip_by_container_ip.get(server.partition(" ")[0])
        if host is not None and family_of(server) == family:
            yield f"{host} . {server}"


def proxy_bypass_guard_commands(new: ProxyRedirects) -> Iterator[str]:
    """Yield the nft commands that keep traffic from bypassing the HTTP proxy on a new bridge port.

    Until the port has its redirect rules, connections that HTTP rules should filter are dropped on that port.
    """
    yield from _recreate_table(UNSTEERED, "sending")
    yield from create_set_or_map_commands(
        UNSTEERED, "ports", "iface_index", (f'"{port}"' for port in (*new.bridge_port_ifindexes, HTTP_PROXY))
    )
    yield f"add rule {UNSTEERED} sending oif @ports accept"
    foreign = new.foreign_redirect_by_ip  # the router holds a foreign port until it has its redirect rules
    for name, end, keys in (
        ("servers", "daddr", new.bypass_ranges_by_server),
        ("clients", "saddr", new.proxied_ranges_by_client),
    ):
        for family, ip in PROTOCOL.items():
            yield from create_set_or_map_commands(
                UNSTEERED,
                f"{name}{family}",
                ADDRESS_PORT[family].value,
                (key for key in sorted(keys) if family_of(key) == family and key.partition(" ")[0] not in foreign),
            )
            yield f"add rule {UNSTEERED} sending {ip} {end} . tcp dport @{name}{family} counter drop"
