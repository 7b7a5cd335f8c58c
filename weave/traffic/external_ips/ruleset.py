"""The return path of connections to external IPs: replies go back through the host that did the DNAT. No I/O.

    client ---> ingress host (the VIP's owner) ---> backend on any host
                inet weave_outside: DNAT            bridge weave_outside: replies go to the ingress host, not to the
                inet weave_outside_nat: SNAT        gateway on the backend's host

The backend sees the client's source IP. Its host learns the ingress host of each connection from the source MAC.

A reply whose ingress host has failed or is not known is an *orphan*. It reaches the gateway on the backend's host,
which has no conntrack entry for the connection. That host reverses the NAT by the backend's port, and copies the orphan
to the possible ingress hosts (`relay`). The client's next packet then reveals the ingress host.

A container that has no network in common with a service is an external client of the service, and its own host is the
ingress host (a *hairpin* connection). That host exempts the connection from network isolation, and always SNATs it:
the backend has no route to the client's network, and an IP on Docker's gateway bridge is unique only on one host.
A container's connection to a port that its host publishes is a hairpin connection too. Containers outside weave are
also SNATed: other hosts reuse their IPs, and Docker 28 drops the packets to these IPs from any other interface.

With br_netfilter, the bridged frames of these connections get their own conntrack zone. Otherwise a connection would be
tracked twice if the backend's host became the owner, and NAT would change its port.

`nft` 1.0.6 aborts on a dynamic map with IPv6 addresses as keys, so the key is a hash of the connection.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass

from weave.model.addresses import IPAddress, IPInterface, IPNetwork
from weave.model.containers.foreign_interfaces import DOCKER_GATEWAY
from weave.netlink.netfilter.nftables import NFPROTO_BRIDGE, NftSetElement
from weave.nft.hooks import INGRESS_ZONE, TUNNELS, VIP_RETURN_PATH, VIP_SNAT
from weave.nft.marks import FROM_EXTERNAL, PROXY_TO_LOCAL, RP_FILTER_BYPASS, VIA_PUBLISHED_PORT
from weave.nft.rules.connections import IS_CLOSING, SHORT_TIMEOUT
from weave.nft.rules.host_snat import host_snat
from weave.nft.rules.snat_marker import IS_SNATED, MARKER_CHAIN, mark_forwarded_rule, marker_chain
from weave.nft.table import HASH_KEY, IP, Chain, NftSet, SetUpdateMethod, Table, address_sets, anonymous_set, base_chain
from weave.traffic.balancing.pools import PROTOCOL_NUMBERS, BackendAddress, Frontend, Pools
from weave.traffic.balancing.ruleset import SEED, SET_HANDOVER_ZONE

MAX_NEXT_HOPS = 1 << 21
"""The number of connections whose ingress host a backend's host remembers, for each IP version. This allows 11,000 new
UDP flows per second. The kernel allocates memory only for the elements in use, about 100 bytes each."""
OVERFLOW = "overflow"
"""The set that has an element for a while after a connection did not fit into `MAX_NEXT_HOPS`."""
NEXT_HOP_TIMEOUT = "1d"
"""How long the ingress host of an idle TCP connection is remembered. A later reply is an orphan."""
LEARNED_TIMEOUT = "10s"
"""How often the next hop of a connection is rewritten while its ingress host stays the same. A rewrite deletes the old
element, and the kernel keeps deleted elements for a second. One rewrite per packet would slow and break a transfer.
If a VIP returns to a host within this time, a connection that reuses a port from both periods may time out."""
RECENT_TIMEOUT = "2s"
"""How long the next hop is remembered for packets without ports: later fragments, and ICMP errors."""
_IS_MARKED = FROM_EXTERNAL.match()
_MARK = FROM_EXTERNAL.set()
_IS_HAIRPIN = VIA_PUBLISHED_PORT.match()
_FROM_TUNNEL = f"meta iifgroup {TUNNELS}"
_NOT_FROM_TUNNEL = f"meta iifgroup != {TUNNELS}"
_HASH_RANGE = "mod 4294967295"
_IS_FRAGMENT = {4: "ip frag-off & 0x3fff != 0", 6: "exthdr frag exists"}
_FRAGMENT_ID = {4: "ip id", 6: "frag id"}
_IS_TOO_BIG = {4: "icmp type destination-unreachable icmp code frag-needed", 6: "icmpv6 type packet-too-big"}
_IS_UNREACHABLE = {4: "icmp type destination-unreachable", 6: "icmpv6 type destination-unreachable"}


@dataclass(frozen=True, slots=True)
class ReturnPathConfig:
    """The content of one host's nftables tables that send backend replies back through the host that did the DNAT."""

    backends_by_frontend: Mapping[Frontend, Collection[BackendAddress]]
    """The backends of each frontend that may have connections."""
    masqueraded_backends: frozenset[IPAddress]
    container_ranges: Collection[IPNetwork]
    """The container ranges."""
    bridge: str
    bridge_mac: str
    failed_ingress_macs: frozenset[str] = frozenset()
    """The ingress hosts that have failed. Their replies go to the local bridge instead."""
    bridge_addresses: frozenset[IPInterface] = frozenset()
    published_frontends: frozenset[Frontend] = frozenset()
    """The frontends that are ports on the own addresses of this host or of another host."""
    hairpin_vips: frozenset[IPAddress] = frozenset()
    """The external IPs at which this host treats containers as external clients."""
    runtime_bridges: frozenset[str] = frozenset()
    """The bridges whose containers have IPs that are valid only on this host."""

    @property
    def vips(self) -> frozenset[IPAddress]:
        """Return the external IPs."""
        return frozenset(frontend.address for frontend in self.backends_by_frontend.keys() - self.published_frontends)


def return_path_tables(path: ReturnPathConfig) -> list[Table]:
    """Return the table that does SNAT on the ingress host, and the table that redirects replies to that host."""
    return [_snat_table(path), _reply_redirect_table(path)]


def missing_backend_set_elements(path: ReturnPathConfig, pools: Pools) -> list[NftSetElement]:
    """Return the nftables set elements for the backends in `pools` that the return path tables still lack."""
    return sorted(
        {
            NftSetElement(
                NFPROTO_BRIDGE,
                VIP_RETURN_PATH.name,
                f"{'range_' if frontend.last_port else ''}backends{frontend.address.version}",
                target.address.packed
                + PROTOCOL_NUMBERS[frontend.protocol].to_bytes(4, "little")
                + (b"" if frontend.last_port else target.port.to_bytes(2) + bytes(2)),
            )
            for frontend, pool in pools.items()
            for target in pool.all_backends.difference(path.backends_by_frontend.get(frontend, ()))
        }
    )


def _build_set(name: str, kind: str, elements: Iterable[object]) -> NftSet:
    return NftSet(name, f"type {kind};", frozenset(map(str, elements)))


def _frontends_by_backend(path: ReturnPathConfig, version: int, *, is_range: bool) -> dict[str, list[Frontend]]:
    """Return the frontends of each backend. The key is `address . protocol`, and also `. port` unless `is_range`."""
    frontends: dict[str, list[Frontend]] = {}
    for frontend, targets in path.backends_by_frontend.items():
        if frontend.address.version == version and bool(frontend.last_port) == is_range:
            for target in targets:
                key = f"{target.address} . {frontend.protocol}" + ("" if is_range else f" . {target.port}")
                frontends.setdefault(key, []).append(frontend)
    return frontends


def _backend_sets(path: ReturnPathConfig) -> Iterator[NftSet]:
    for version in IP:
        yield _build_set(
            f"backends{version}",
            f"ipv{version}_addr . inet_proto . inet_service",
            _frontends_by_backend(path, version, is_range=False),
        )
        yield _build_set(
            f"range_backends{version}",
            f"ipv{version}_addr . inet_proto",
            _frontends_by_backend(path, version, is_range=True),
        )
    merged: list[tuple[int, int]] = []
    for first, last in sorted(
        (frontend.port, frontend.last_port) for frontend in path.backends_by_frontend if frontend.last_port
    ):
        if merged and first <= merged[-1][1]:
            merged[-1] = merged[-1][0], max(last, merged[-1][1])
        else:
            merged.append((first, last))
    yield _build_set("range_ports", "inet_service; flags interval", (f"{first}-{last}" for first, last in merged))


def _backend_match_expressions(version: int, side: str) -> tuple[str, str]:
    """Return two nftables expressions that match a backend's IP and port: for single ports and for port ranges.

    `side` is `s` to match the packet's source, or `d` to match its destination.
    """
    address = f"{IP[version]} {side}addr . meta l4proto"
    return (
        f"{address} . th {side}port @backends{version}",
        f"{address} @range_backends{version} th {side}port @range_ports",
    )


def _snat_table(path: ReturnPathConfig) -> Table:
    sets = [
        *_backend_sets(path),
        *address_sets("vips", path.vips),
        *address_sets("hairpin_vips", path.hairpin_vips),
        *address_sets("masqueraded", path.masqueraded_backends),
        _build_set("runtime_bridges", "ifname", (f'"{bridge}"' for bridge in path.runtime_bridges)),
    ]
    backends = {target.address for targets in path.backends_by_frontend.values() for target in targets}
    sets += address_sets("backend_ips", backends)
    snat = host_snat(path.bridge_addresses, "masquerade")
    chains = [*snat.chains]
    postrouting = list[str]()
    for version, ip in IP.items():
        kind = f"ipv{version}_addr"
        internal = f"@internal{version}"
        sets += [
            *_reverse_nat_maps(path, version),
            _build_set(
                f"internal{version}",
                f"{kind}; flags interval",
                (network for network in path.container_ranges if network.version == version),
            ),
            _build_set(
                f"hairpin{version}",
                f"{kind} . {kind}",
                (f"{address} . {address}" for address in backends if address.version == version),
            ),
        ]
        chains.append(_reverse_nat_chain(version))
        chains.append(
            Chain(
                f"to_backend{version}",
                [
                    f"fib saddr type local {snat.statement}",
                    f"{_IS_HAIRPIN} {snat.statement}",
                    f"iifname @runtime_bridges {snat.statement}",
                    # A container's replies pass conntrack only if br_netfilter bridged the request,
                    # which then has no iif.
                    f'{ip} saddr {internal} iifname "{path.bridge}" {snat.statement}',
                    f"{ip} saddr . {ip} daddr @hairpin{version} {snat.statement}",
                    f"snat {ip} to {ip} saddr",
                ],
            )
        )
        postrouting += [
            f"ct status dnat ct original {ip} daddr @vips{version} {ip} daddr @masqueraded{version} {snat.statement}",
            f"ct status dnat ct original {ip} daddr @vips{version} goto to_backend{version}",
            *(
                f'oifname "{path.bridge}" {match} goto to_backend{version}'
                for match in _published_port_matches(path, version)
            ),
            f"ct status & dnat == 0 tcp flags & syn == 0 {ip} daddr != {internal} jump reverse_nat{version}",
            f"{_IS_MARKED} {ip} daddr {internal} snat {ip} to {ip} saddr",
        ]
    return Table(
        VIP_SNAT,
        sets,
        [
            *chains,
            base_chain(VIP_SNAT, "snat_postrouting", postrouting),
            base_chain(VIP_SNAT, "mark_hairpin", [*_hairpin_rules(path)]),
            Chain("set_mark", VIA_PUBLISHED_PORT.claim_rules("")),
            marker_chain(),
            base_chain(VIP_SNAT, "mark_snat", [*_snat_marker_rules(path)]),
            base_chain(VIP_SNAT, "set_zone", [*_zone_rules(path.bridge)]),
            *(_rp_filter_bypass_chains(path.bridge) if anonymous_set(path.container_ranges, 6) else ()),
        ],
    )


def _published_port_matches(path: ReturnPathConfig, version: int) -> Iterator[str]:
    """Yield the matches for the connections to this host's published ports. Other programs DNAT its other ports."""
    local = [
        frontend
        for frontend in path.published_frontends
        if frontend.address.version == version and not frontend.is_remote_published_port
    ]
    addresses = ", ".join(map(str, sorted({frontend.address for frontend in local})))
    for protocol, ports in sorted({(frontend.protocol, frontend.port_range_text) for frontend in local}):
        yield (
            f"ct status dnat ct original {IP[version]} daddr {{ {addresses} }} "
            f"meta l4proto {protocol} ct original proto-dst {ports}"
        )


def _hairpin_matches(path: ReturnPathConfig, version: int) -> Iterator[str]:
    """Yield the matches for the connections of containers that this host treats as those of external clients."""
    ip = IP[version]
    yield f"ct original {ip} daddr @hairpin_vips{version}"
    for match in _published_port_matches(path, version):
        yield f"{match} ct reply {ip} saddr @backend_ips{version}"  # Docker may have won the port


def _hairpin_rules(path: ReturnPathConfig) -> Iterator[str]:
    """Yield the rules that exempt hairpin connections from network isolation."""
    yield "ct status & dnat == 0 accept"
    for version, ip in IP.items():
        for match in _hairpin_matches(path, version):
            yield f'iifname "{DOCKER_GATEWAY}" {match} goto set_mark'
            yield f'iifname "{path.bridge}" ct original {ip} saddr @internal{version} {match} goto set_mark'


def _zone_rules(bridge: str) -> Iterator[str]:
    """Yield the rules that keep bridged frames from matching this host's own NAT entries."""
    yield f'{_IS_MARKED} iifname "{bridge}" ct zone set {INGRESS_ZONE}'
    for version, ip in IP.items():
        yield f"{ip} daddr @backend_ips{version} {SET_HANDOVER_ZONE}"


def _snat_marker_rules(path: ReturnPathConfig) -> Iterator[str]:
    """Yield the rules that mark the requests of SNATed clients, except those of this host's own processes."""
    bridge = path.bridge
    for version in IP:
        for match in _hairpin_matches(path, version):
            yield f"{_IS_HAIRPIN} {match} {IS_SNATED} goto {MARKER_CHAIN}"
    yield mark_forwarded_rule(bridge)
    for version, ip in IP.items():
        to_masqueraded = f'{IS_SNATED} ct status dnat {ip} daddr @masqueraded{version} oifname "{bridge}"'
        # After a handover, the source is the IP of the previous owner.
        yield f"{to_masqueraded} meta iif != 0 goto {MARKER_CHAIN}"
        # A container's request that br_netfilter has bridged has no iif.
        yield f"{to_masqueraded} ct original {ip} saddr @internal{version} goto {MARKER_CHAIN}"


def _rp_filter_bypass_chains(bridge: str) -> list[Chain]:
    """Return the chains that let the requests of a masqueraded IPv6 connection pass firewalld after a handover.

    The new owner of the VIP keeps this host's address as their source. With br_netfilter, the reverse path filter sees
    the requests to a local backend, and no ip rule can make it accept a local source. So the chain before the filter
    flips some bits of the source, and the chain after the filter flips them back.
    """
    flip = "ip6 saddr set ip6 saddr ^ 0:ffff::"
    to_backend = f'ip6 daddr @backend_ips6 iifname "{bridge}"'
    return [
        base_chain(
            VIP_SNAT, "hide_source", RP_FILTER_BYPASS.claim_rules(f"{to_backend} fib saddr type local", then=flip)
        ),
        base_chain(
            VIP_SNAT, "restore_source", [f"{RP_FILTER_BYPASS.match()} {to_backend} {flip} {RP_FILTER_BYPASS.clear()}"]
        ),
    ]


def _reverse_nat_chain(version: int) -> Chain:
    ip = IP[version]
    source = f"{ip} saddr . meta l4proto . th sport"
    return Chain(
        f"reverse_nat{version}",
        [
            f"meta l4proto tcp snat {ip} to {source} map @reverse_vips{version} : {source} map @reverse_ports{version}",
            f"th sport @range_ports snat {ip} to {ip} saddr . meta l4proto map @reverse_ranges{version}",
            *(
                f"{match} drop" for match in _backend_match_expressions(version, "s")
            ),  # the backend has several frontends, or a published port
        ],
    )


def _reverse_nat_maps(path: ReturnPathConfig, version: int) -> Iterator[NftSet]:
    """Yield the maps from a backend to its frontend, for the backends that have only one frontend, on a VIP."""
    kind = f"ipv{version}_addr"
    ports, ranges = (
        {
            backend: first
            for backend, [first, *more] in _frontends_by_backend(path, version, is_range=is_range).items()
            if not more and first not in path.published_frontends
        }
        for is_range in (False, True)
    )
    yield _build_set(
        f"reverse_vips{version}",
        f"{kind} . inet_proto . inet_service : {kind}",
        (f"{backend} : {frontend.address}" for backend, frontend in ports.items()),
    )
    yield _build_set(
        f"reverse_ports{version}",
        f"{kind} . inet_proto . inet_service : inet_service",
        (f"{backend} : {frontend.port}" for backend, frontend in ports.items()),
    )
    yield _build_set(
        f"reverse_ranges{version}",
        f"{kind} . inet_proto : {kind}",
        (f"{backend} : {frontend.address}" for backend, frontend in ranges.items()),
    )


def _reply_redirect_table(path: ReturnPathConfig) -> Table:
    sets = [*_backend_sets(path), _build_set("dead_hosts", "ether_addr", path.failed_ingress_macs)]
    chains = list[Chain]()
    sets += address_sets(
        "backend_ips", (target.address for targets in path.backends_by_frontend.values() for target in targets)
    )
    sets.append(
        NftSet(
            OVERFLOW,
            f"type inet_proto; flags dynamic,timeout; timeout {SHORT_TIMEOUT}; gc-interval 1m;",
            update_method=SetUpdateMethod.DYNAMIC,
        )
    )
    redirect = [f'{PROXY_TO_LOCAL.match()} accept comment "between the HTTP proxy and a server"']
    clear = list[str]()
    for version, ip in IP.items():
        dynamic = f"flags dynamic,timeout; size {MAX_NEXT_HOPS}; timeout"
        sets += [
            NftSet(
                f"next_hops{version}",
                f"{HASH_KEY} : ether saddr; {dynamic} {NEXT_HOP_TIMEOUT};",
                update_method=SetUpdateMethod.DYNAMIC,
            ),
            NftSet(
                f"learned{version}", f"{HASH_KEY}; {dynamic} {LEARNED_TIMEOUT};", update_method=SetUpdateMethod.DYNAMIC
            ),
            NftSet(
                f"recent_hops{version}",
                f"{HASH_KEY} : ether saddr; flags dynamic,timeout; timeout {RECENT_TIMEOUT};",
                update_method=SetUpdateMethod.DYNAMIC,
            ),
        ]
        if not (internal := anonymous_set(path.container_ranges, version)):
            continue
        chains += _next_hop_chains(version)
        for match in _backend_match_expressions(version, "d"):
            redirect.append(f"{_FROM_TUNNEL} {ip} saddr != {internal} {match} goto request{version}")
            clear.append(
                f"{ip} saddr != {internal} {match} delete @next_hops{version} "
                f"{{ {_flow_hash_expression(ip, 's', 'd')} : ether saddr }}"
            )
        redirect += [
            f"{_NOT_FROM_TUNNEL} {ip} daddr != {internal} jump outbound{version}",
            # In the connection's conntrack zone, network policy accepts the error as related.
            f"{_FROM_TUNNEL} {_IS_TOO_BIG[version]} {ip} daddr @backend_ips{version} {_MARK}",
        ]
    redirect.append(
        f"{_IS_MARKED} ether daddr @dead_hosts ether daddr set {path.bridge_mac} meta pkttype set host "
        f"{FROM_EXTERNAL.clear()}"
    )
    return Table(
        VIP_RETURN_PATH,
        sets,
        [
            *chains,
            base_chain(VIP_RETURN_PATH, "redirect_replies", redirect),
            base_chain(VIP_RETURN_PATH, "clear_next_hop", clear),
        ],
    )


def _jhash_expression(fields: str) -> str:
    return f"jhash {fields} {_HASH_RANGE} seed {SEED}"


def _flow_hash_expression(ip: str, client: str, backend: str, prefix: str = "") -> str:
    """Return the nftables expression that identifies a connection by its client and backend."""
    return _jhash_expression(f"{prefix}{ip} {client}addr . {ip} {backend}addr . th {client}port . th {backend}port")


def _next_hop_chains(version: int) -> list[Chain]:
    """Return the chains that record a request's source MAC as the next hop, and send the replies to that MAC.

    The next hop of a UDP flow or a closed TCP connection gets a short timeout. The set `learned` keeps the final ACK of
    a connection from restoring the long timeout. A SYN does restore it, because a new connection is reusing the port.
    """
    ip = IP[version]
    hops = f"@next_hops{version}"
    recent = f"@recent_hops{version}"
    learned = f"@learned{version}"
    request = _flow_hash_expression(ip, "s", "d")
    reply = _flow_hash_expression(ip, "d", "s")
    ingress = _flow_hash_expression(ip, "s", "d", "ether saddr . ")
    next_hop = f"{hops} {{ {request} : ether saddr }}"
    shorten = f"update {hops} {{ {request} timeout {SHORT_TIMEOUT} : ether saddr }}"
    shorten_reply = f"update {hops} {{ {reply} timeout {SHORT_TIMEOUT} : ether daddr }}"
    datagram = _jhash_expression(
        f"{ip} saddr . {ip} daddr . meta priority"
    )  # nft cannot concatenate the fragment id itself
    return [
        Chain(
            f"learn{version}",
            [
                # an update alone keeps the old MAC
                f"delete {next_hop} update {next_hop} add {learned} {{ {ingress} }} return",
                f"update @{OVERFLOW} {{ meta l4proto }}",
            ],
        ),
        Chain(
            f"request{version}",
            [
                f"{_MARK} {ingress} != {learned} jump learn{version}",
                f"meta l4proto udp {shorten} add {recent} "
                f"{{ {_jhash_expression(f'{ip} saddr . {ip} daddr')} : ether saddr }}",
                f"{IS_CLOSING} {shorten} update {learned} {{ {ingress} }} accept",
                f"tcp flags & syn != 0 update {next_hop}",
            ],
        ),
        Chain(
            f"fragment{version}",
            [
                f"meta priority set jhash {_FRAGMENT_ID[version]} {_HASH_RANGE} seed {SEED}",
                f"{_IS_MARKED} update {recent} {{ {datagram} : ether daddr }}",
                f"{FROM_EXTERNAL.mismatch()} ether daddr set {datagram} map {recent} {_MARK}",
                "meta priority set none",
            ],
        ),
        Chain(
            f"outbound{version}",
            [
                *(
                    f"{match} ether daddr set {reply} map {hops} {_MARK}"
                    for match in _backend_match_expressions(version, "s")
                ),
                *(f"{_IS_MARKED} {match} {shorten_reply}" for match in ("meta l4proto udp", IS_CLOSING)),
                f"{_IS_FRAGMENT[version]} goto fragment{version}",
                f"{_IS_UNREACHABLE[version]} ether daddr set {_jhash_expression(f'{ip} daddr . {ip} saddr')} map "
                f"{recent} {_MARK}",
            ],
        ),
    ]
