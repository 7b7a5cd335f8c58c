"""Generate the nftables rules that redirect connections with HTTP rules to the proxy. No I/O.

The chains `entering` and `leaving` see the frames that enter and leave a container; `entering` also sees the frames
that enter a tunnel. The chain `calling` sees the frames that the proxy sends.

Connections between pods, and from external clients, are redirected where they leave the bridge. DNAT and the policy
rules have then been applied:

    client ──► bridge ──► policy ──► server's bridge port or tunnel ─┐ `entering` redirects the frame to the proxy
                                                                     ▼
    server ◄── bridge ◄── `calling` ◄────────────────────────────── proxy, which connects from the client's address
      └──────► `leaving` addresses the replies to the proxy's MAC

A connection from a container to an external server is redirected where it enters the bridge. The policy rules allow
such a connection only if it has the mark that `leaving` and `calling` set:

    client ──► `leaving` sets the proxy's MAC ──► bridge ──► proxy ──► `calling` ──► host ──► external server
      ◄── proxy ◄── `entering` redirects the replies ◄── host ◄── external server

The proxy's connection to a local server bypasses conntrack, because NAT and policy have already handled the client's
connection. After the SYN, the proxy's packets to that server also bypass the bridge, which saves a tenth of the proxy's
CPU time. To test whether a local server is listening, the rules send it a copy of the client's SYN. If the server
answers with a RST, the client gets that RST instead of the proxy's SYN-ACK, so a service can retry another backend.

A masqueraded connection reaches the proxy with the client's address, but with the source port that SNAT chose. Another
connection of that client can have the same port. So the proxy's namespace inverts the destination port of masqueraded
connections, and `calling` restores the port in the replies.

The proxy is no port of Docker's and Podman's bridges. So frames from a foreign interface are forwarded straight to the
proxy. `calling` forwards the proxy's frames to a foreign interface's port, or, if they have that interface's IP as
their source, into its bridge (`weave.npc.http.foreign_bridges`).

Dynamic sets track the proxied connections, so that a rule change does not interrupt them. If the proxy exits, its
device disappears and the packets are dropped. `steering_support` generates the `inet` and `bridge` tables.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import batched

from weave.nft.hooks import HTTP_PROXY, OWN, STEERING, UNSTEERED, hook_declaration
from weave.nft.marks import FROM_HOST, FROM_PROXY, MASQUERADED, PROXY_TO_LOCAL
from weave.nft.rules.connections import MAX_CONNECTIONS, SHORT_TIMEOUT
from weave.npc.ruleset.model import ADDRESS, ADDRESS_PORT, FAMILIES, ProxyRedirects, short_hash
from weave.npc.ruleset.steering_support import (
    PROTOCOL,
    create_set_or_map_commands,
    family_of,
    proxy_bypass_guard_commands,
    proxy_mark_table_commands,
)

MAX_PORTS_PER_CHAIN = 255
"""The kernel attaches a chain to at most this many devices."""
LISTENER_TAGS = {
    (True, True): "02:00:00:00:00:03",
    (True, False): "02:00:00:00:00:02",
    (False, True): "02:00:00:00:00:01",
}
"""The source MAC that selects a listener of the proxy, by (the port allows TLS, the client was masqueraded). A packet
mark would be cleared when the frame enters the proxy's network namespace."""
FOREIGN_BRIDGE_PORT_MAC = "fe:ff:ff:ff:ff:fe"
"""The MAC of the proxy's port on a foreign bridge. A bridge passes the frames for a port's MAC to the host. A bridge
without a MAC of its own takes the lowest MAC of its ports."""
PORT_INVERSION_MASK = 0xFFFF
"""XOR with this mask inverts the server's port in a masqueraded connection, and restores that port."""
_CONNECTIONS = {
    "towards": SHORT_TIMEOUT,
    "outward": SHORT_TIMEOUT,
    "masqueraded": SHORT_TIMEOUT,
    "back": SHORT_TIMEOUT,
    "probed": "3s",
    "finished": "2s",
}
"""The sets that track connections, with their timeouts. The proxy's TCP keepalives refresh idle connections.

`towards` has the client connections that `entering` redirects, and `outward` those that `leaving` redirects.
`masqueraded` is a subset of `towards`. `back` has the reply direction of the proxy's own connections, and
`finished` those in which the server has just sent a FIN."""
_REQUEST = {family: f"{name} saddr . tcp sport . {name} daddr . tcp dport" for family, name in PROTOCOL.items()}
_REPLY = {family: f"{name} daddr . tcp dport . {name} saddr . tcp sport" for family, name in PROTOCOL.items()}
_RESTORED_PORT = f"tcp sport ^ {PORT_INVERSION_MASK}"
_SYN = "tcp flags & (syn | ack) == syn"
_SYN_ACK = "tcp flags & (syn | ack) == syn | ack"
_RST = "tcp flags & rst != 0"
_TCP_HEADER_WORDS = (10, 8, 11, 5, 6, 7, 9, 12, 13, 14, 15)
"""The possible lengths of a TCP header, the most common in a SYN first."""


def proxy_redirect_commands(
    old: ProxyRedirects | None, new: ProxyRedirects | None, table_schema: Mapping[str, object] | None = None
) -> Iterator[str]:
    """Yield the nft commands that update the HTTP proxy's redirect rules, to be run as one transaction.

    `old` is None if the loaded rules are unknown. In that case `table_schema` is nft's listing of the table, or None if
    there is no table. The listing allows the update to preserve the connections of a running proxy.
    """
    if old == new:
        return
    if new is None:
        yield from (f"delete table {table}" for table in (STEERING, UNSTEERED, OWN))
        return
    if old is not None and old.proxy_mac == new.proxy_mac:
        yield from _delete_chains_and_sets_commands(_rules_by_chain(old), _static_sets_and_maps(old))
    elif old is None and table_schema is not None and new.proxy_mac in str(table_schema):
        yield from _clear_except_connection_sets(table_schema)
    else:
        yield from (f"add table {STEERING}", f"delete table {STEERING}", f"add table {STEERING}")
    for family in FAMILIES:  # adding an existing set keeps its elements
        port = ADDRESS_PORT[family].value
        yield from (
            f"add set {STEERING} {name}{family} {{ type {port} . {port}; size {MAX_CONNECTIONS}; "
            f"flags dynamic,timeout; timeout {timeout}; }}"
            for name, timeout in _CONNECTIONS.items()
        )
    chains = _rules_by_chain(new)
    hooks = _base_chain_hooks(new)
    yield from (f"add chain {STEERING} {name} {{ {hooks.get(name, '')} }}" for name in chains)
    for name, (kind, elements) in _static_sets_and_maps(new).items():
        yield from create_set_or_map_commands(STEERING, name, kind, elements)
    yield from (f"add rule {STEERING} {name} {rule}" for name, rules in chains.items() for rule in rules)
    yield from proxy_bypass_guard_commands(new)
    yield from proxy_mark_table_commands(new)


def _delete_chains_and_sets_commands(chains: Mapping[str, object], collections: Mapping[str, object]) -> Iterator[str]:
    """Yield the commands that delete chains, sets and maps that may refer to each other."""
    yield from (f"flush chain {STEERING} {name}" for name in chains)
    yield from (f"delete set {STEERING} {name}" for name in collections)  # also deletes maps
    yield from (f"delete chain {STEERING} {name}" for name in chains)


def _clear_except_connection_sets(table_schema: Mapping[str, object]) -> Iterator[str]:
    """Yield the commands that clear the table, except for the sets that track connections."""
    listed = table_schema.get("nftables")
    assert isinstance(listed, list)
    kept = {f"{name}{family}" for name in _CONNECTIONS for family in FAMILIES}
    by_kind = {
        kind: {entry[kind]["name"]: entry for entry in listed if kind in entry and entry[kind]["name"] not in kept}
        for kind in ("chain", "map", "set")
    }
    return _delete_chains_and_sets_commands(by_kind["chain"], by_kind["map"] | by_kind["set"])


def _set_names_by_ip_ranges(collections: Mapping[str, tuple[str, ...]]) -> dict[tuple[str, ...], str]:
    return {ranges: short_hash(ranges) for ranges in sorted(set(collections.values()))}


def _bridge_port_base_chains(new: ProxyRedirects) -> Iterator[tuple[str, str, Sequence[str]]]:
    """Yield (kind, name, devices) for each base chain that is attached to container ports or tunnel ports."""
    foreign = sorted(redirect.port for redirect in new.foreign_redirects)
    for kind, ports in (
        ("entering", [*sorted(new.bridge_port_ifindexes), *foreign]),
        ("leaving", new.container_bridge_ports),
        ("leaving_foreign", foreign),
    ):
        for number, batch in enumerate(batched(ports, MAX_PORTS_PER_CHAIN)):
            yield kind, f"{kind}{number}", batch


def _base_chain_hooks(new: ProxyRedirects) -> dict[str, str]:
    """Return the hook declaration of each base chain."""
    return {
        **{name: hook_declaration(STEERING, name, (HTTP_PROXY,)) for name in ("calling", "proxy_input")},
        **{name: hook_declaration(STEERING, kind, ports) for kind, name, ports in _bridge_port_base_chains(new)},
    }


def _static_sets_and_maps(new: ProxyRedirects) -> dict[str, tuple[str, list[str]]]:
    """Return the type and the elements of each nftables set and map that the controller fills.

    Dynamic sets, which the kernel fills from packets, are not included.
    """
    collections = {"tls_ports": ("inet_service", [str(port) for port in new.tls_ports])}
    for prefix, targets in (("direct", new.bypass_ranges_by_server), ("proxied", new.proxied_ranges_by_client)):
        collections |= {
            f"{prefix}-{name}": (f"{ADDRESS[family_of(ranges[0])].value}; flags interval", list(ranges))
            for ranges, name in _set_names_by_ip_ranges(targets).items()
            if ranges
        }
    for family in FAMILIES:
        address = ADDRESS[family].value
        collections[f"local{family}"] = (
            address,
            [address for address in new.local_container_ips if family_of(address) == family],
        )
        collections[f"host_ips{family}"] = (
            f"{address} : {address}",
            [
                f"{server} : {host}"
                for server, host in new.host_ip_by_container_ip.items()
                if family_of(server) == family
            ],
        )
        collections[f"server_ports{family}"] = (
            f"{ADDRESS_PORT[family].value} : iface_index",
            [
                f'{server} : "{port}"'
                for server, port in sorted(new.bridge_port_by_server.items())
                if family_of(server) == family
            ],
        )
        collections |= _foreign_interface_maps(new, family)
        for name, prefix, targets in (
            ("servers", "to", new.bypass_ranges_by_server),
            ("clients", "from", new.proxied_ranges_by_client),
        ):
            names = _set_names_by_ip_ranges(targets)
            collections[f"{name}{family}"] = (
                f"{ADDRESS_PORT[family].value} : verdict",
                [
                    f"{key} : jump {prefix}-{names[ranges]}"
                    for key, ranges in sorted(targets.items())
                    if family_of(key) == family
                ],
            )
    return collections


def _foreign_interface_maps(new: ProxyRedirects, family: int) -> dict[str, tuple[str, list[str]]]:
    address = ADDRESS[family].value
    redirects = [(ip, redirect) for ip, redirect in new.foreign_redirect_by_ip.items() if family_of(ip) == family]
    return {
        f"foreign{family}": (address, [ip for ip, _ in redirects]),
        f"foreign_macs{family}": (
            f"{address} : ether_addr",
            [f"{ip} : {redirect.interface.mac}" for ip, redirect in redirects],
        ),
        f"foreign_ports{family}": (
            f"{address} : iface_index",
            [f'{ip} : "{redirect.port}"' for ip, redirect in redirects],
        ),
        f"foreign_bridges{family}": (
            f"{address} : iface_index",
            [f'{ip} : "{redirect.transmit_device}"' for ip, redirect in redirects],
        ),
    }


def _format_rules_per_family(*rules: str) -> list[str]:
    """Return each rule template twice: formatted for IPv4, and formatted for IPv6.

    `{ip}` becomes `ip` or `ip6`, and `{v}` becomes 4 or 6. `{request}` and `{reply}` become the family's entries in
    `_REQUEST` and `_REPLY`.
    """
    return [
        rule.format(ip=PROTOCOL[family], v=family, request=_REQUEST[family], reply=_REPLY[family])
        for rule in rules
        for family in FAMILIES
    ]


def _rules_by_chain(new: ProxyRedirects) -> dict[str, list[str]]:
    """Return the nftables rules that redirect connections to the HTTP proxy, keyed by chain name."""
    chains = {**_redirect_chains(new), **_syn_probe_chains(), **_foreign_chains(), **_proxy_bridge_port_chains(new)}
    for free, name in _set_names_by_ip_ranges(new.bypass_ranges_by_server).items():
        chains[f"to-{name}"] = [
            *(f"{PROTOCOL[family_of(first)]} saddr @direct-{name} return" for first in free[:1]),
            "goto steer",
        ]
    for proxied, name in _set_names_by_ip_ranges(new.proxied_ranges_by_client).items():
        family = family_of(proxied[0])
        ip = PROTOCOL[family]
        chains[f"from-{name}"] = [
            f"{ip} daddr != @proxied-{name} return",
            f"{ip} saddr @foreign{family} {ip} daddr != @local{family} {ip} daddr != @foreign{family} goto foreign_out",
            f"ether daddr {new.gateway_mac} goto out",
            "goto steer",
        ]
    rules = {
        "entering": _rules_for_frames_to_containers(),
        "leaving": _rules_for_frames_from_containers(new),
        "leaving_foreign": _rules_for_frames_from_foreign_interfaces(),
    }
    return chains | {name: rules[kind] for kind, name, _ in _bridge_port_base_chains(new)}


def _rules_for_frames_to_containers() -> list[str]:
    """Return the rules for frames that leave the bridge for a container or a tunnel."""
    return [
        "meta l4proto != tcp accept",
        *_format_rules_per_family(f"{FROM_PROXY.match()} {{request}} @back{{v}} goto to_proxy"),
        f"{FROM_HOST.match()} {MASQUERADED.match()} goto masquerade_probe",
        f"{FROM_HOST.match()} accept",
        *_format_rules_per_family("{request} @towards{v} goto steer", "{ip} daddr . tcp dport vmap @servers{v}"),
        *_format_rules_per_family(f"{FROM_PROXY.mismatch()} {{ip}} saddr . tcp dport vmap @clients{{v}}"),
        f"{MASQUERADED.match()} goto masquerade_again",
    ]


def _rules_for_frames_from_containers(new: ProxyRedirects) -> list[str]:
    """Return the rules for frames that enter the bridge from a container."""
    return [
        f"ether saddr {new.proxy_mac} counter drop",  # a container that spoofs the proxy's MAC
        *_format_rules_per_family(
            # This precedes `back`: a masqueraded client may get the port of one of the proxy's recent connections.
            f"{_RST} tcp sequence 0 {{reply}} @probed{{v}} delete @towards{{v}} {{{{ {{reply}} }}}} accept",
            f"{{request}} @back{{v}} {PROXY_TO_LOCAL.set()} ether daddr set {new.proxy_mac} accept",
            # The proxy has no socket for the SYN-ACK, so its kernel resets the server's half-open connection.
            f"{_SYN_ACK} {{reply}} @probed{{v}} goto to_proxy",
        ),
        f"ether daddr != {new.gateway_mac} accept",
        *_format_rules_per_family("{request} @outward{v} goto out", "{ip} saddr . tcp dport vmap @clients{v}"),
    ]


def _rules_for_frames_from_foreign_interfaces() -> list[str]:
    """Return the rules for frames that enter a foreign bridge. Frames to local pods pass the policy rules first."""
    return _format_rules_per_family(
        "{ip} saddr != @foreign{v} accept",
        "{request} @back{v} goto to_proxy",
        "{ip} daddr @local{v} accept",
        "{ip} daddr @foreign{v} accept",
        "{request} @outward{v} goto foreign_out",
        "{ip} saddr . tcp dport vmap @clients{v}",
    )


def _foreign_chains() -> dict[str, list[str]]:
    """Return the chains that forward frames between the proxy and Docker's and Podman's bridges."""
    return {
        "foreign_out": [*_format_rules_per_family("update @outward{v} {{ {request} }}"), "goto to_proxy"],
        "to_foreign_port": _format_rules_per_family(
            f"{PROXY_TO_LOCAL.set()} ether daddr set {{ip}} daddr map @foreign_macs{{v}} "
            "fwd to {ip} daddr map @foreign_ports{v}"
        ),
        "to_foreign_bridge": _format_rules_per_family(
            f"ether daddr set {FOREIGN_BRIDGE_PORT_MAC} fwd to {{ip}} saddr map @foreign_bridges{{v}}"
        ),
    }


def _redirect_chains(new: ProxyRedirects) -> dict[str, list[str]]:
    return {
        "to_proxy": [f'ether daddr set {new.proxy_mac} fwd to "{HTTP_PROXY}"'],
        "steer": [
            *_format_rules_per_family(
                "update @towards{v} {{ {request} }}",
                f"{MASQUERADED.match()} update @masqueraded{{v}} {{{{ {{request}} }}}}",
                f"{_SYN} {{ip}} daddr @local{{v}} jump probe_if_empty",
            ),
            "goto to_proxy",
        ],
        "out": [
            *_format_rules_per_family("update @outward{v} {{ {request} }}"),
            f"{FROM_PROXY.set()} ether daddr set {new.proxy_mac} accept",
        ],
        "masquerade_again": _format_rules_per_family("{ip} saddr set {ip} daddr map @host_ips{v}"),
    }


def _syn_probe_chains() -> dict[str, list[str]]:
    """Return the chains that check whether a server is listening, by sending a copy of the client's SYN."""
    return {
        "probe_if_empty": [
            f"tcp doff {words} {ip} length {4 * words + header} goto probe"
            for words in _TCP_HEADER_WORDS
            for ip, header in (("ip", 20), ("ip6", 0))
        ],
        "probe": [
            *_format_rules_per_family(f"{MASQUERADED.mismatch()} update @probed{{v}} {{{{ {{request}} }}}}"),
            *FROM_HOST.claim_rules("", then="dup to meta oif"),
        ],
        "masquerade_probe": ["jump masquerade_again", *_format_rules_per_family("update @probed{v} {{ {request} }}")],
    }


def _proxy_bridge_port_chains(new: ProxyRedirects) -> dict[str, list[str]]:
    """Return the chains that forward frames from and to the HTTP proxy's bridge port."""
    return {
        "calling": [
            *_format_rules_per_family(
                f"{{ip}} daddr . tcp dport . {{ip}} saddr . ({_RESTORED_PORT}) @masqueraded{{v}} "
                f"tcp sport set {_RESTORED_PORT} "
                f"{{ip}} daddr set {{ip}} saddr map @host_ips{{v}} ether daddr set {new.gateway_mac} accept",
                "{ip} saddr @foreign{v} {reply} @towards{v} goto to_foreign_bridge",
                "{reply} @towards{v} accept",
                "{ip} daddr @foreign{v} {reply} @outward{v} goto to_foreign_port",
                "{reply} @outward{v} accept",
            ),
            f"{_SYN_ACK} drop",  # the server has refused the probe
            *_format_rules_per_family(
                "tcp flags & rst == 0 update @back{v} {{ {reply} }}",
                f"{{ip}} daddr @local{{v}} {PROXY_TO_LOCAL.set()} tcp flags & syn == 0 "
                "fwd to {ip} daddr . tcp dport map @server_ports{v}",
                "{ip} daddr @foreign{v} goto to_foreign_port",
            ),
            FROM_PROXY.set(),
            *_format_rules_per_family("{ip} saddr @foreign{v} {ip} daddr != @local{v} goto to_foreign_bridge"),
        ],
        "proxy_input": [
            # A server that rejects an upload sends its response, a FIN and an RST. After an RST, haproxy would discard
            # the unread response.
            *_format_rules_per_family(
                "tcp flags & fin != 0 {request} @back{v} update @finished{v} {{ {request} }}",
                f"{_RST} {{request}} @finished{{v}} drop",
            ),
            *(
                f"{'tcp dport @tls_ports ' * is_tls}{(MASQUERADED.match() + ' ') * is_masqueraded}"
                f"ether saddr set {tag} accept"
                for (is_tls, is_masqueraded), tag in LISTENER_TAGS.items()
            ),
        ],
    }
