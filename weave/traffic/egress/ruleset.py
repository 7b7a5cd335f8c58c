"""The nftables tables that SNAT container traffic to egress IPs, and prevent leaks from other source IPs. No I/O.

    the container's host                                  the owner of the egress IP
    table bridge weave_egress                             table bridge weave_egress
      redirect_egress: mark the packet, and send it --->    redirect_egress: deliver to the local bridge, marked
        to the owner's egress MAC                         table inet weave_egress
      track_inbound: record inbound connections             snat_egress: SNAT to the egress IP
                                                            check_source: drop marked packets with another source

Each host has an egress MAC that only these tables accept. So a host without the tables drops the frames instead of
masquerading them. If no host owns the egress IP, the container's host drops the packet.

The host of a rule with `--via` has the role of the owner. It masquerades the clients to its own address. That host may
be at another site, so DNS queries to the resolvers of the container's host are exempt.

Replies to inbound connections are not redirected: the host that did the DNAT has to reverse it.

With br_netfilter, frames in transit to the owner are tracked in `TRANSIT_ZONE`. A connection that this host DNATs, such
as one to a ClusterIP of kube-proxy, is not in transit. It must stay in the default zone, or it would lose its conntrack
entry when the owner or the egress rule changes. The zone is chosen before DNAT, so `learn_dnat` records the DNATed
destinations for `set_zone`. It drops a packet that was in the wrong zone; the retransmission gets the default zone.
After a DNAT to an external server, br_netfilter addresses the frame to the local bridge. `redirect_dnat` runs after the
DNAT, and sends that frame to the owner.

The kernel routes a packet before SNAT, so the host's `ip rule from` never sees the egress IP. The owner therefore marks
the packets of such an egress IP, and `source_routing` sends the marked packets to the same routing table.

SNAT preserves the source port where possible, so that open connections survive a failover.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import collapse_addresses

from weave.model.addresses import IPAddress, IPNetwork, ip_network
from weave.model.containers.foreign_interfaces import DOCKER_GATEWAY
from weave.model.networks import outermost_subnets
from weave.model.protocols import DNS_PORT, IPPROTO_TCP
from weave.net.naming import HOST_PREFIX
from weave.netlink.netfilter.conntrack import FiveTuple, NatEntry
from weave.netlink.netfilter.nftables import NFPROTO_BRIDGE, NftSetElement
from weave.nft.hooks import (
    EGRESS,
    EGRESS_REDIRECT,
    EGRESS_REROUTE,
    HTTP_PROXY,
    REROUTE_EXEMPT_SET,
    TRANSIT_ZONE,
    TUNNELS,
    is_quotable_ifname,
    quote_ifname,
)
from weave.nft.marks import (
    CT_REROUTED,
    FROM_EXTERNAL,
    FROM_PROXY,
    INBOUND_REPLY,
    RP_FILTER_BYPASS,
    SOURCE_ROUTE,
    VIA_EGRESS_IP,
)
from weave.nft.rules import egress_probes
from weave.nft.rules.connections import IS_CLOSING, MAX_CONNECTIONS, SHORT_TIMEOUT
from weave.nft.table import IP, Chain, NftSet, SetUpdateMethod, Table, address_sets, base_chain, element_command
from weave.traffic.egress.gossip import VIA_KEYS
from weave.traffic.egress.state import SourceRoute

NOT_ROUTABLE = tuple(
    map(ip_network, ("0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3", "::/127", "fe80::/10", "ff00::/8"))
)
"""Loopback, link-local and multicast destinations, to which egress rules never apply."""
_FLOW_SETS = (("inbound", "1d"), ("short_lived", SHORT_TIMEOUT), ("outbound_udp", "5m"))
"""The name and timeout of the sets for: inbound TCP connections; closing inbound TCP connections and inbound UDP flows;
outbound UDP flows. If a set is full, replies are dropped, never sent with another source."""
_DNAT_TIMEOUT = "1d"
"""How long an unused DNATed destination is remembered. Learning the destination again costs one retransmission."""
_TCP_IPV4_HEADER_BYTES = 40
_IS_DNS = f"meta l4proto {{ tcp, udp }} th dport {DNS_PORT}"
_DNAT_PROTOCOLS = ("tcp", "udp", "sctp")
_ECHO_REPLY = {4: "icmp type echo-reply", 6: "icmpv6 type echo-reply"}
_MARK_EGRESS = VIA_EGRESS_IP.set()
_MARK_REPLY = INBOUND_REPLY.set()
_IS_UNMARKED = VIA_EGRESS_IP.mismatch()


@dataclass(frozen=True, slots=True)
class EgressTableContents:
    """The content of one host's egress tables."""

    gateway_mac_by_client: Mapping[IPAddress, str] = field(default_factory=dict)
    """The egress MAC of the owner, for each local client."""
    snat_ip_by_client: Mapping[IPAddress, IPAddress] = field(default_factory=dict)
    """The egress IP of each client, on any host, whose egress IP this host owns."""
    egress_ip_by_client: Mapping[IPAddress, IPAddress | None] = field(default_factory=dict)
    """The egress IP of every client; None if the client has no egress IP of its IP version."""
    exempt_networks: frozenset[IPNetwork] = frozenset()
    """The container subnets and host addresses. Egress rules do not apply to these destinations."""
    source_routes: Sequence[SourceRoute] = ()
    ips_exempt_from_hold: frozenset[IPAddress] | None = None
    """While a Docker client starts, only these IPs may open connections through Docker's gateway. Otherwise None."""
    masqueraded_clients: frozenset[IPAddress] = frozenset()
    """The clients, on any host, whose rule names this host with `--via`."""
    local_via_clients: frozenset[IPAddress] = frozenset()
    resolvers: frozenset[IPAddress] = frozenset()
    """This host's name servers, which `local_via_clients` query directly."""
    bypass_ips: frozenset[IPAddress] = frozenset()
    """The IPs of local containers whose outbound connections cannot reach their `--via` host, and are rejected."""
    foreign_bridges: frozenset[str] = frozenset()

    @property
    def translated_clients(self) -> frozenset[IPAddress]:
        """Return the clients whose outbound traffic leaves the network at this host."""
        return self.masqueraded_clients.union(self.snat_ip_by_client)


@dataclass(frozen=True, slots=True)
class EgressBridge:
    """The name and MAC of this host's weave bridge, and the MAC that is used for egress traffic."""

    name: str
    mac: str
    egress_mac: str


def egress_tables(state: EgressTableContents, bridge: EgressBridge) -> list[Table]:
    """Return the bridge table, which redirects packets to an egress IP's owner, and the inet table, which does SNAT."""
    bridges = filter(is_quotable_ifname, (bridge.name, *state.foreign_bridges))
    resolvers = address_sets("resolvers", state.resolvers)
    redirect_sets = [*resolvers, *address_sets("via_clients", state.local_via_clients)]
    snat_sets = [
        *resolvers,
        *address_sets("bypass", state.bypass_ips),
        _build_set("container_bridges", "type ifname;", map(quote_ifname, bridges)),
    ]
    for version in IP:
        kind = f"ipv{version}_addr"
        gateways = {ip: mac for ip, mac in state.gateway_mac_by_client.items() if ip.version == version}
        snat = [(ip, source) for ip, source in state.snat_ip_by_client.items() if ip.version == version]
        networks = [net for net in (*NOT_ROUTABLE, *state.exempt_networks) if net.version == version]
        internal = _build_set(f"internal{version}", f"type {kind}; flags interval;", collapse_addresses(networks))  # type: ignore[type-var]
        flow = f"type {kind} . {kind} . inet_proto . inet_service . inet_service; size {MAX_CONNECTIONS};"
        redirect_sets += [
            internal,
            _build_set(f"clients{version}", f"type {kind};", gateways),
            _build_set(
                f"gateways{version}", f"type {kind} : ether_addr;", (f"{ip} : {mac}" for ip, mac in gateways.items())
            ),
            *(
                NftSet(
                    f"{name}{version}",
                    f"{flow} flags dynamic,timeout; timeout {timeout};",
                    update_method=SetUpdateMethod.DYNAMIC,
                )
                for name, timeout in _FLOW_SETS
            ),
        ]
        snat_sets += [
            internal,
            _build_set(
                f"egress_ips{version}",
                f"type {kind};",
                (ip for ip in state.egress_ip_by_client.values() if ip is not None and ip.version == version),
            ),
            _build_set(f"snat_to{version}", f"type {kind} : {kind};", (f"{ip} : {source}" for ip, source in snat)),
            _build_set(f"allowed{version}", f"type {kind} . {kind};", (f"{ip} . {source}" for ip, source in snat)),
            NftSet(
                f"dnat_destinations{version}",
                f"type {kind} . inet_proto . inet_service; size {MAX_CONNECTIONS}; "
                f"flags dynamic,timeout; timeout {_DNAT_TIMEOUT};",
                update_method=SetUpdateMethod.DYNAMIC,
            ),
        ]
    return [
        Table(EGRESS_REDIRECT, redirect_sets, _egress_redirect_chains(bridge)),
        Table(
            EGRESS,
            [
                *snat_sets,
                *address_sets("masqueraded", state.masqueraded_clients),
                *_hold_sets(state),
                *egress_probes.probe_sets(),
                *_source_route_sets(state),
            ],
            [egress_probes.probe_chain(), *_snat_chains(state, bridge), *_source_route_chains(state, bridge.name)],
        ),
    ]


def _hold_sets(state: EgressTableContents) -> list[NftSet]:
    exempt = state.ips_exempt_from_hold
    return [
        _build_set("held_bridges", "type ifname;", [] if exempt is None else [f'"{DOCKER_GATEWAY}"']),
        _build_set("not_held4", "type ipv4_addr;", (address for address in exempt or () if address.version == 4)),
    ]


def reroute_table(
    interface: str,
    mtu: int,
    gateway: IPAddress,
    exempt_networks: Iterable[IPNetwork],
    resolvers: Iterable[IPAddress] = (),
) -> Table:
    """Return the table that moves a container's outbound connections from its default `gateway` to weave's `interface`.

    Only the container's own connections move. A TCP packet without SYN may be a reply that conntrack has picked up.
    The source port is kept, because a game server or a SIP server registers the port from which it sends.
    The socket has chosen its MSS for the default route, whose MTU is larger.
    DNS queries to `resolvers` keep their route: before Docker 28, Docker's resolver sends them from the container.
    """
    networks = [network for network in (*NOT_ROUTABLE, *exempt_networks, ip_network(gateway)) if network.version == 4]
    is_marked = f"ct direction original {CT_REROUTED.match()}"
    is_new = f"ct state new rt ip nexthop {gateway} ip daddr != @{REROUTE_EXEMPT_SET}"
    mark_connection = CT_REROUTED.set()
    clamp_mss = f"tcp flags & syn != 0 tcp option maxseg size set {mtu - _TCP_IPV4_HEADER_BYTES}"
    outbound = [
        *(f"ct state new ip daddr {ip} {_IS_DNS} accept" for ip in sorted(ip for ip in resolvers if ip.version == 4)),
        f"{is_new} meta l4proto != tcp {mark_connection}",
        f"{is_new} tcp flags & syn != 0 {mark_connection}",
        f"{is_marked} {_MARK_EGRESS} {clamp_mss}",
    ]
    return Table(
        EGRESS_REROUTE,
        [_build_set(REROUTE_EXEMPT_SET, "type ipv4_addr; flags interval;", outermost_subnets(networks))],
        [
            base_chain(EGRESS_REROUTE, "mark_outbound", outbound),
            base_chain(EGRESS_REROUTE, "clamp_mss", [f"{CT_REROUTED.match()} {clamp_mss}"]),
            base_chain(EGRESS_REROUTE, "snat_outbound", [f"{is_marked} oifname {quote_ifname(interface)} masquerade"]),
        ],
    )


def build_stale_conntrack_filter(
    state: EgressTableContents,
    former_ips: frozenset[IPAddress],
    external_ips: frozenset[IPAddress],
    containers: frozenset[IPAddress],
) -> Callable[[NatEntry], bool]:
    """Return the test for conntrack entries whose source is not the one that the tables would choose.

    `former_ips` are the egress IPs, and the local and the masqueraded clients of earlier tables.
    Replies from one of the `external_ips` are not egress traffic.
    Only the entries of the `containers` from which `state` was derived can be stale. After a restart, the containers
    of another host may become known later, and `state` does not list their egress IPs.
    """
    egress_ips = former_ips.union(filter(None, state.egress_ip_by_client.values()))
    exempt = (*NOT_ROUTABLE, *state.exempt_networks)
    remotely_snatted = state.gateway_mac_by_client.keys() - state.translated_clients
    has_had_via_rule = any(address in VIA_KEYS for address in former_ips)

    def is_stale(entry: NatEntry) -> bool:
        if entry.zone or entry.client_address not in containers:  # with a zone, it is in transit to another host
            return False
        client = entry.client_address
        if client in state.local_via_clients and is_query_to(state.resolvers, entry):
            return False
        has_snat = entry.snat_address != client
        is_outbound = not any(entry.server_address in network for network in exempt)
        if client in state.masqueraded_clients:
            return entry.snat_address in egress_ips if has_snat else is_outbound
        if entry.is_dnat and is_outbound and client in remotely_snatted:
            return has_snat
        if entry.snat_address == state.egress_ip_by_client.get(client) or entry.snat_address in external_ips:
            return False
        if has_snat and entry.snat_address in egress_ips:
            return True
        was_in_transit = entry.is_dnat and not has_snat and client in former_ips
        was_masqueraded = has_had_via_rule and has_snat and client in former_ips and not entry.is_tcp_with_reply
        return is_outbound and (client in state.egress_ip_by_client or was_in_transit or was_masqueraded)

    return is_stale


def is_query_to(resolvers: Collection[IPAddress], entry: NatEntry) -> bool:
    """Return whether a flow is a DNS query to one of these servers."""
    return entry.original_destination_port == DNS_PORT and entry.original_destination in resolvers


def nft_commands_to_block_clients(addresses: Iterable[IPAddress]) -> str:
    """Return the nft commands that drop these containers' outbound traffic until their egress gateway is known."""
    return "".join(element_command("add", EGRESS_REDIRECT, f"clients{ip.version}", [str(ip)]) for ip in addresses)


def inbound_set_element(connection: FiveTuple) -> NftSetElement:
    """Return the set element that marks a container's packets with this tuple as replies on an inbound connection."""
    source, destination, protocol, *ports = connection
    name = "inbound" if protocol == IPPROTO_TCP else "short_lived"
    key = (
        source + destination + protocol.to_bytes(4, "little") + b"".join(port.to_bytes(2) + bytes(2) for port in ports)
    )
    return NftSetElement(NFPROTO_BRIDGE, EGRESS_REDIRECT.name, f"{name}{4 if len(source) == 4 else 6}", key)


def _build_set(name: str, definition: str, elements: Iterable[object]) -> NftSet:
    return NftSet(name, definition, frozenset(map(str, elements)))


def _expand_for_ip_versions(*rules: str) -> list[str]:
    """Expand each rule template for IPv4 and IPv6: `{ip}` becomes `ip` or `ip6`, and `{v}` becomes 4 or 6."""
    return [rule.format(ip=ip, v=version) for rule in rules for version, ip in IP.items()]


def _egress_redirect_chains(bridge: EgressBridge) -> list[Chain]:
    chains = list[Chain]()
    ports = f'"{HOST_PREFIX}*"'
    for version, ip in IP.items():
        sent = f"{ip} saddr . {ip} daddr . meta l4proto . th sport . th dport"
        received = f"{ip} daddr . {ip} saddr . meta l4proto . th dport . th sport"
        chains.append(
            Chain(
                f"from_container{version}",
                [
                    f"{ip} daddr @internal{version} return",
                    f"{ip} saddr != @clients{version} return",
                    f"{ip} daddr @resolvers{version} {ip} saddr @via_clients{version} {_IS_DNS} return",
                    f"{_ECHO_REPLY[version]} {_MARK_REPLY} return",
                    _short_timeout_on_close_rule(sent, version),
                    *(
                        f"{sent} @{name}{version} update @{name}{version} {{ {sent} }} {_MARK_REPLY} return"
                        for name in ("inbound", "short_lived")
                    ),
                    f"meta l4proto udp update @outbound_udp{version} {{ {sent} }}",
                    _MARK_EGRESS,
                    f"ether daddr set {ip} saddr map @gateways{version}",
                ],
            )
        )
        chains.append(
            Chain(
                f"to_container{version}",
                [
                    f"{ip} saddr @internal{version} return",
                    f"{ip} daddr != @clients{version} return",
                    _short_timeout_on_close_rule(received, version),
                    f"tcp flags & (syn | ack) == syn update @inbound{version} {{ {received} }}",
                    f"meta l4proto udp {received} != @outbound_udp{version} "
                    f"update @short_lived{version} {{ {received} }}",
                ],
            )
        )
    return [
        *chains,
        base_chain(
            EGRESS_REDIRECT,
            "redirect_egress",
            [
                f'iifname {ports} {FROM_PROXY.match()} accept comment "goes to the HTTP proxy first"',
                *_expand_for_ip_versions(
                    *(
                        f"iifname {port} ether type {{ip}} jump from_container{{v}}"
                        for port in (ports, f'"{HTTP_PROXY}"')
                    ),
                    f"meta iifgroup {TUNNELS} {{ip}} saddr != @internal{{v}} {_MARK_EGRESS}",
                ),
                f"meta iifgroup {TUNNELS} ip saddr != @internal4 ip daddr @clients4 {RP_FILTER_BYPASS.set()}",
                f"ether daddr {bridge.egress_mac} ether daddr set {bridge.mac} meta pkttype set host {_MARK_EGRESS}",
            ],
        ),
        base_chain(
            EGRESS_REDIRECT,
            "redirect_dnat",
            [
                f"{_IS_UNMARKED} accept",
                f"ether daddr != {bridge.mac} accept",
                *_expand_for_ip_versions(
                    *(
                        f"iifname {port} {{ip}} daddr != @internal{{v}} ether daddr set {{ip}} saddr map @gateways{{v}}"
                        for port in (ports, f'"{HTTP_PROXY}"')
                    )
                ),
                f'ether daddr {bridge.egress_mac} ether daddr set {bridge.mac} comment "this host is the owner"',
            ],
        ),
        base_chain(
            EGRESS_REDIRECT,
            "track_inbound",
            [f"oifname != {ports} accept", *_expand_for_ip_versions("ether type {ip} jump to_container{v}")],
        ),
    ]


def _short_timeout_on_close_rule(flow: str, version: int) -> str:
    """Return the rule that shortens a tracked inbound connection's timeout after a TCP FIN or RST."""
    return (
        f"{IS_CLOSING} {flow} @inbound{version} update @short_lived{version} {{ {flow} }} "
        f"delete @inbound{version} {{ {flow} }}"
    )


def _source_route_sets(state: EgressTableContents) -> list[NftSet]:
    return [
        _build_set(
            _client_set_name(route),
            f"type ipv{route.ip_version}_addr;",
            (client for client, egress_ip in state.snat_ip_by_client.items() if egress_ip in route.nic_by_egress_ip),
        )
        for route in state.source_routes
    ]


def _client_set_name(route: SourceRoute) -> str:
    return f"routed{route.ip_version}_{route.table}"


def _source_route_chains(state: EgressTableContents, bridge: str) -> list[Chain]:
    """Return the chains that mark outbound packets and ICMP errors for routing, and replies for `rp_filter`."""
    rules: dict[str, list[str]] = {"mark_outbound": [], "mark_inbound": [], "mark_output": [], "clear_mark": []}
    for route in state.source_routes:
        ip = IP[route.ip_version]
        has_egress_ip = f"ct reply {ip} daddr {{ {', '.join(map(str, sorted(route.nic_by_egress_ip)))} }}"
        rules["mark_outbound"].append(
            f"{VIA_EGRESS_IP.match()} {ip} saddr @{_client_set_name(route)} "
            f"{ip} daddr != @internal{route.ip_version} {SOURCE_ROUTE.set(route.fwmark)}"
        )
        rules["mark_inbound"] += SOURCE_ROUTE.claim_rules(f"ct direction reply {has_egress_ip}", route.fwmark)
        rules["mark_output"] += SOURCE_ROUTE.claim_rules(f"ct direction original {has_egress_ip}", route.fwmark)
        # A tunnel would route its own packet by the mark.
        rules["clear_mark"].append(f'{SOURCE_ROUTE.match(route.fwmark)} oifname "{bridge}" {SOURCE_ROUTE.clear()}')
    return [base_chain(EGRESS, chain, body) for chain, body in rules.items() if state.source_routes]


def _learn_dnat_rules() -> list[str]:
    """Return the rules that record DNATed destinations. If the set is full, `update` fails and nothing is dropped."""
    in_transit = f"ct original zone {TRANSIT_ZONE}"
    rules = ["ct direction reply accept", "ct status & dnat == 0 accept"]
    for version, ip in IP.items():
        key = f"ct original {ip} daddr . meta l4proto . ct original proto-dst"
        learn = f"update @dnat_destinations{version} {{ {key} }}"
        rules += [
            f'meta l4proto udp ct original proto-dst 53 {learn} accept comment "a resolver retries only after seconds"',
            *(f"meta l4proto {protocol} {learn} {in_transit} counter drop" for protocol in _DNAT_PROTOCOLS),
        ]
    return rules


def _reject_bypass_rules() -> list[str]:
    """Return the rules that reject outbound connections from `bypass_ips`, so that clients try the other IP family."""
    rules = ["oifname @container_bridges accept", "ct direction reply accept", "ct status dnat accept"]
    for version, ip in IP.items():
        is_bypass = f"{ip} saddr @bypass{version} {ip} daddr != @internal{version}"
        rules += [
            f"{ip} daddr @resolvers{version} {_IS_DNS} accept",
            f"{is_bypass} tcp flags & (syn | ack) == syn counter reject with tcp reset",
            f"{is_bypass} meta l4proto != tcp counter reject",
        ]
    return rules


def _snat_chains(state: EgressTableContents, bridge: EgressBridge) -> list[Chain]:
    name = f'"{bridge.name}"'
    skip_foreign = f"iifname != {name} accept"
    to_internal = "{ip} daddr @internal{v} accept"
    return [
        base_chain(EGRESS, chain, rules)
        for chain, rules in {
            "set_zone": [
                f"{_IS_UNMARKED} accept",
                f"{FROM_EXTERNAL.match()} accept",
                *_expand_for_ip_versions("{ip} daddr . meta l4proto . th dport @dnat_destinations{v} accept"),
                f"iifname {name} ether daddr != {bridge.mac} ct original zone set {TRANSIT_ZONE}",
            ],
            "learn_dnat": [f"{_IS_UNMARKED} accept", skip_foreign, *_learn_dnat_rules()],
            "snat_egress": [
                f"{_IS_UNMARKED} accept",
                *_expand_for_ip_versions(f"oifname {name} ct status dnat {to_internal}"),
                *(f'oifname {name} snat {ip} to {ip} saddr comment "in transit"' for ip in IP.values()),
                skip_foreign,
                # The client's host decides which destinations are exempt. A server may need the source port kept.
                *_expand_for_ip_versions("{ip} saddr @masqueraded{v} masquerade"),
                *_expand_for_ip_versions(to_internal, "snat {ip} to {ip} saddr map @snat_to{v}"),
            ],
            "check_source": [
                f"tcp flags & (syn | ack) == syn oifname != {name} jump {egress_probes.CHAIN}",
                f"{_IS_UNMARKED} {INBOUND_REPLY.mismatch()} accept",
                skip_foreign,
                f'oifname {{ "lo", {name} }} accept',
                f"{INBOUND_REPLY.match()} ct direction reply accept",
                *_expand_for_ip_versions(to_internal, "ct original {ip} saddr . {ip} saddr @allowed{v} accept"),
                *_expand_for_ip_versions("ct original {ip} saddr @masqueraded{v} fib saddr type local accept"),
                'counter drop comment "source is not the egress IP"',
            ],
            "drop_misrouted": [
                *(
                    f'iifname != {name} {ip} daddr @egress_ips{version} drop comment "not a reply"'
                    for version, ip in IP.items()
                ),
                "iifname @held_bridges ct state new ip saddr != @not_held4 ip daddr != @internal4 counter drop "
                'comment "a starting container is not rerouted yet"',
                *(_reject_bypass_rules() if state.bypass_ips else ()),
            ],
        }.items()
    ]
