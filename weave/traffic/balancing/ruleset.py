"""The nftables rules that DNAT connections from a frontend to a backend. No I/O.

    table            location and traffic
    weave_services   in each container and on the host: connections that the namespace itself opens, and those that a
                     container forwards, such as a VPN gateway
    weave_inbound    on the host: routed clients of service IPs
    weave_outside    on the host: external IPs
    weave_host_ports on the host: the ports that it publishes on its own addresses; it rejects nothing

    set or map                contents (key : value)
    vips4, vips6              the addresses of all frontends; a connection that gets no backend is rejected
    slots4, slots6            address . protocol . port . slot : backend address
    ports4, ports6            address . protocol . port : backend port
    slot_ports4, slot_ports6  address . protocol . port . slot : backend port, if the backends' ports differ
    range_*                   slot : backend address, for one port range
    ids4, ids6, ids_range_*   the keys of `slots` or `range_*` : backend ID, only for sticky pools
    listeners4, listeners6    address . protocol . port of the local sockets that win a published port
    affinity                  hash of client, frontend address and affinity group : backend ID; the rules fill this map

The chain `balance` tries a slot number for each pool size and selection method (see `slots`), until a map matches. The
number is passed in the packet's priority, because nft before 1.0.3 cannot concatenate a hash or a random number. nft
0.9.8 also cannot declare a map whose key and value are both concatenations, hence the separate maps for ports.

If a backend refuses a connection and the pool has other backends, the backend's TCP RST is dropped. Conntrack has
already deleted its entry because of the RST, so the retransmitted SYN is balanced again, among the backends that have
not refused the connection. The client is refused when no such backend is left, or after `RETRY_TIMEOUT`.

A sticky pool has one more slot for each backend that keeps its clients, whose number is the backend ID. The map
`affinity` remembers the ID that a client's first connection got from the hash. If that ID has no slot any more, the
client's next connection deletes the entry and is hashed again. So the router never edits the entries. The key is a
hash, because nft 1.0.6 aborts on a dynamic map with IPv6 addresses as keys.

Only port ranges, source restrictions, frontends that a container leaves to its host, and a table's first sticky pool
add rules. Other changes only update elements (see `frontend_table`).
"""

from collections.abc import Collection, Iterator, Mapping

from weave.model.addresses import ip_address
from weave.nft.hooks import HANDOVER_ZONE, HOST_PORTS, INBOUND, SERVICES, VIP_DNAT, TableName
from weave.nft.marks import CT_MAY_RETRY, LAN_PROBE
from weave.nft.table import HASH_KEY, IP, Chain, NftSet, SetUpdateMethod, Table, anonymous_set, base_chain
from weave.traffic.balancing.pools import Frontend
from weave.traffic.balancing.slots import (
    GROUP_MASK,
    ONLY,
    PINNED,
    SIZES,
    SPREAD,
    STICKY,
    STICKY_ONLY,
    HashSlotAssignment,
)

SEED = 0x5747
"""The seed of all hashes. It must be the same on all hosts and in all releases."""
RETRY_TIMEOUT = "10s"
"""How long the refusals of a connection are hidden from the client at most. A sticky client waits for the health check,
which normally fails within 2.5 s."""
REFUSED_TIMEOUT = "30s"
"""How long a refused connection is remembered: longer than the client's SYN backoff at the end of `RETRY_TIMEOUT`."""
RETRY_ROUNDS = 5
"""A retry draws up to the square of this number of random slots, to find a backend that has not refused."""
INCOMING_TIMEOUT = "3s"
"""How long a host waits for the last conntrack entries of a VIP that moves to it. It drops their packets until then."""
AFFINITY_TIMEOUT = "3h"
"""How long after its last new connection a client keeps its backend. This is the default of Kubernetes."""
MAX_AFFINITY_ENTRIES = 1 << 16
"""The clients that one table remembers; further clients are placed by the hash alone. The kernel preallocates buckets
for the low 16 bits of this number, so a multiple of 65,536 takes memory only for the entries in use."""
RANGE_PREFIX = "range_"
SET_HANDOVER_ZONE = f'meta iifkind "bridge" ct state != untracked fib saddr type local ct zone set {HANDOVER_ZONE}'
"""After a handover, another host sends with the source that this host's SNAT chose. With br_netfilter, these frames
would collide with this host's own conntrack entry, and get another port. A zone would undo the `notrack` of the HTTP
proxy's packets, which also have this host's IP."""
AFFINITY = NftSet(
    "affinity",
    f"{HASH_KEY} : meta priority; flags dynamic,timeout; size {MAX_AFFINITY_ENTRIES}; timeout {AFFINITY_TIMEOUT};",
    update_method=SetUpdateMethod.DYNAMIC,
)

Assignments = Mapping[Frontend, HashSlotAssignment]


def needs_dedicated_rules(frontend: Frontend, assignment: HashSlotAssignment) -> bool:
    """Return whether a frontend needs dedicated nftables rules, rather than only map elements."""
    return bool(frontend.last_port) or assignment.source_ranges is not None or assignment.is_left_to_host


def port_range_map_name(frontend: Frontend) -> str:
    """Return the name of the nftables map that holds the backends of a frontend with a port range."""
    return f"{RANGE_PREFIX}{frontend.address.packed.hex()}_{frontend.protocol}_{frontend.port}_{frontend.last_port}"


def backend_id_map_name(frontend: Frontend) -> str:
    """Return the name of the nftables map that holds the backend ID for each slot of a sticky frontend."""
    return f"ids_{port_range_map_name(frontend)}" if frontend.last_port else f"ids{frontend.address.version}"


def build_table(
    name: TableName,
    frontends: Assignments,
    *,
    is_filled: bool = True,
    can_rewrite_headers: bool = True,
    is_in_container: bool = False,
    listeners: Collection[Frontend] = (),
) -> Table:
    """Return the nftables table that load-balances the frontends in `frontends`.

    If `is_filled` is false, the table has its rules, but no elements. Without `can_rewrite_headers`, the retry of a
    refused connection may pick the same backend again.
    """
    special = {
        frontend: assignment
        for frontend, assignment in frontends.items()
        if needs_dedicated_rules(frontend, assignment)
    }
    special = {frontend: special[frontend] for frontend in sorted(special, key=port_range_map_name)}
    has_affinity = any(assignment.is_sticky for assignment in frontends.values())
    elements: dict[str, list[str]] = {}
    for frontend, assignment in frontends.items() if is_filled else ():
        for set_name, text in _format_set_elements(frontend, assignment):
            elements.setdefault(set_name, []).append(text)
    sets = [
        NftSet(set_name, f"type {kind};", frozenset(elements.get(set_name, ())), SetUpdateMethod.NETLINK)
        for set_name, kind in (*_nft_set_types(special), *(_backend_id_map_types(special) if has_affinity else ()))
    ]
    sets += [*_refused_connection_sets(), *([AFFINITY] if has_affinity else [])]
    sets += _listener_sets(listeners) if name == HOST_PORTS else ()
    waiting = []
    if name in (INBOUND, VIP_DNAT):
        waiting = _expand_for_ip_versions("{ip} daddr @incoming{v} tcp flags & syn == 0 drop")
        sets += [
            NftSet(
                f"incoming{version}",
                f"type ipv{version}_addr; flags timeout; timeout {INCOMING_TIMEOUT}; gc-interval 1m;",
                update_method=SetUpdateMethod.DYNAMIC,
            )
            for version in IP
        ]
    left_to_host = [
        f"{_frontend_match(key)} accept" for key, assignment in special.items() if assignment.is_left_to_host
    ]
    base_chains = _BASE_CHAINS[name] | (_FORWARDING_CHAINS if is_in_container else {})
    chains = [
        Chain("translate", [*_dnat_rules(special)]),
        Chain("translate_unless_refused", [*(_SKIP_REFUSED if can_rewrite_headers else []), "goto translate"]),
        *(_affinity_chains(special, is_local=name == SERVICES) if has_affinity else ()),
        *_RETRY_CHAINS,
        Chain("balance_again", [*["jump retry_round"] * RETRY_ROUNDS, *([_BALANCE_STICKY] if has_affinity else [])]),
        Chain(
            "balance",
            [
                _SKIP_PROBE,
                *waiting,
                *_source_range_rules(special),
                *_backend_selection_rules(is_local=name == SERVICES, has_affinity=has_affinity),
            ],
        ),
        *([Chain("no_backend", [_SKIP_PROBE, *left_to_host, *_NO_BACKEND[name]])] if name in _NO_BACKEND else ()),
    ]
    return Table(name, sets, [*chains, *(base_chain(name, *chain) for chain in base_chains.items())])


def _listener_sets(listeners: Collection[Frontend]) -> Iterator[NftSet]:
    for version in IP:
        keys = (f"{ip} . {protocol} . {port}" for ip, protocol, port, _ in listeners if ip.version == version)
        yield NftSet(f"listeners{version}", f"type ipv{version}_addr . inet_proto . inet_service;", frozenset(keys))


def _refused_connection_sets() -> Iterator[NftSet]:
    """Yield the dynamic sets that track the connections which a backend has refused."""
    for version in IP:
        client = f"ipv{version}_addr . inet_service"
        yield from [
            NftSet(
                f"{set_name}{version}",
                f"type {kind}; flags dynamic,timeout; timeout {timeout}; gc-interval 1m;",
                update_method=SetUpdateMethod.DYNAMIC,
            )
            for set_name, kind, timeout in (
                ("retrying", client, RETRY_TIMEOUT),
                ("refused", client, REFUSED_TIMEOUT),
                ("refused_by", f"{client} . ipv{version}_addr", RETRY_TIMEOUT),
            )
        ]


def _expand_for_ip_versions(*rules: str) -> list[str]:
    return [rule.format(ip=ip, v=version) for version, ip in IP.items() for rule in rules]


_SKIP_PROBE = f"{LAN_PROBE.match()} accept"
_IS_BALANCED = "ct status dnat ct original {ip} daddr @vips{v}"
_DNAT = _expand_for_ip_versions("{ip} daddr @vips{v} jump balance")
_RETRY = "tcp flags & (rst | ack) == rst | ack tcp sequence 0 jump retry_refused"  # the reset that answers a SYN
_REJECT = _expand_for_ip_versions("{ip} daddr @vips{v} goto no_backend")
# A rule can compare the result of a map lookup only after it has written the result to the packet.
_SKIP_REFUSED = _expand_for_ip_versions(
    "{ip} daddr set {ip} daddr . meta l4proto . th dport . meta priority map @slots{v} "
    "{ip} saddr . th sport . {ip} daddr @refused_by{v} {ip} daddr set ct original {ip} daddr return",
    "{ip} daddr set ct original {ip} daddr",
)
_CLIENT = f"jhash {{ip}} saddr . {{ip}} daddr . meta priority & {GROUP_MASK:#x} mod 4294967295 seed {SEED}"
_AFFINITY_ENTRY = "@affinity {{ " + _CLIENT + " : meta priority }}"
_USE_AFFINITY_ENTRY = f"meta priority set {_CLIENT} map @affinity"
_AFFINITY_CHAIN = Chain(
    "translate_with_affinity",
    [
        # An update renews an entry, but keeps its value. If the map is full, the ID from the hash stays in effect.
        *_expand_for_ip_versions(f"update {_AFFINITY_ENTRY} {_USE_AFFINITY_ENTRY}"),
        "jump translate",
        *_expand_for_ip_versions(f"delete {_AFFINITY_ENTRY}"),
    ],
)
_ALLOW_RETRY = CT_MAY_RETRY.set()
_BALANCE_STICKY = "jump balance_sticky"
"""Each path has this rule twice. The second rule places a client whose stale entry the first rule has deleted."""
_RETRY_CHAINS = [
    Chain(
        "retry_refused",
        [
            f"{CT_MAY_RETRY.mismatch()} return",
            *_expand_for_ip_versions(
                _IS_BALANCED + " {ip} daddr . th dport != @refused{v} add @refused{v} {{ {ip} daddr . th dport }} "
                "add @retrying{v} {{ {ip} daddr . th dport }}",
                _IS_BALANCED + " {ip} daddr . th dport @retrying{v} "
                "add @refused_by{v} {{ {ip} daddr . th dport . ct reply {ip} saddr }} drop",
            ),
        ],
    ),
    Chain(
        "retry_slot",
        [
            f"meta priority set numgen random mod {size} offset {SPREAD[size]} jump translate_unless_refused"
            for size in SIZES
        ],
    ),
    Chain("retry_round", ["jump retry_slot"] * RETRY_ROUNDS),
]
_RESET = "meta l4proto tcp reject with tcp reset"
_NO_BACKEND = {
    SERVICES: [_RESET, "reject"],
    INBOUND: [_RESET, "reject"],
    VIP_DNAT: [
        "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept",
        "ct state invalid drop",  # an ACK for data that another host forwarded
        _RESET,
        "meta l4proto udp reject",
        "drop",
    ],
}
_FORWARDING_CHAINS = {"dnat_prerouting": _DNAT, "filter_forward": [_RETRY, *_REJECT]}
_BASE_CHAINS = {
    SERVICES: {
        "dnat_output": _DNAT,
        "filter_output": ["ct state established,related accept", *_REJECT],
        "filter_input": [_RETRY],
        # The route to an external IP may use another interface, whose address the client then has as source.
        "snat_postrouting": _expand_for_ip_versions(
            _IS_BALANCED + ' oifname != "lo" fib saddr type local fib saddr . oif type != local masquerade'
        ),
    },
    INBOUND: {**_FORWARDING_CHAINS, "set_zone": [SET_HANDOVER_ZONE]},
    HOST_PORTS: {
        "dnat_prerouting": [
            "meta l4proto != { tcp, udp } accept",
            # The match fails unless a local socket would receive the packet. So it needs no running router.
            *(f'socket transparent {flag} accept comment "a local socket wins"' for flag in (0, 1)),
            *_DNAT,
        ],
        "dnat_output": [
            "meta l4proto != { tcp, udp } accept",
            # At this hook, `socket` matches the client's socket. So the router lists the listeners.
            *_expand_for_ip_versions("{ip} daddr . meta l4proto . th dport @listeners{v} accept"),
            *_DNAT,
        ],
        "filter_input": [_RETRY],
        "filter_forward": [_RETRY],
    },
    VIP_DNAT: {
        "dnat_prerouting": _DNAT,
        "dnat_output": _DNAT,
        "filter_input": [_RETRY, *_REJECT],
        "filter_forward": [_RETRY, *_REJECT],
        "filter_output": [
            # The ICMP errors that `external_ips.relay` copies to other hosts are untracked, and addressed to the VIP.
            "ct state untracked meta l4proto { icmp, ipv6-icmp } accept",
            # A host that has taken a VIP as its own address must be able to connect, in order to report that address.
            "ct direction reply accept",
            # kube-proxy may DNAT to an API server at a VIP. The agent needs that connection to remove the VIP.
            "ct status dnat accept",
            *_REJECT,
        ],
    },
}


def _nft_set_types(special: Assignments) -> Iterator[tuple[str, str]]:
    for version in IP:
        address = f"ipv{version}_addr"
        frontend = f"{address} . inet_proto . inet_service"
        yield f"vips{version}", address
        yield f"slots{version}", f"{frontend} . classid : {address}"
        yield f"ports{version}", f"{frontend} : inet_service"
        yield f"slot_ports{version}", f"{frontend} . classid : inet_service"
    yield from (
        (port_range_map_name(frontend), f"classid : ipv{frontend.address.version}_addr")
        for frontend in special
        if frontend.last_port
    )


def _backend_id_map_types(special: Assignments) -> Iterator[tuple[str, str]]:
    for version in IP:
        yield f"ids{version}", f"ipv{version}_addr . inet_proto . inet_service . classid : classid"
    yield from ((backend_id_map_name(frontend), "classid : classid") for frontend in special if frontend.last_port)


def _frontend_match(frontend: Frontend) -> str:
    return (
        f"{IP[frontend.address.version]} daddr {frontend.address} {frontend.protocol} dport {frontend.port_range_text}"
    )


def _source_range_rules(special: Assignments) -> Iterator[str]:
    for frontend, assignment in special.items():
        if assignment.source_ranges is not None:
            allowed = anonymous_set(assignment.source_ranges, frontend.address.version)
            source = f" {IP[frontend.address.version]} saddr != {allowed}" if allowed else ""
            yield f"{_frontend_match(frontend)}{source} drop"


def _backend_selection_rules(*, is_local: bool, has_affinity: bool) -> Iterator[str]:
    """Yield the nftables rules that select a slot in a frontend's hash table of backends.

    For a forwarded connection, the rules hash the packet's source, so that all hosts select the same backend.
    """
    yield f"meta priority set {_format_hash_slot_as_classid(ONLY)} jump translate"
    yield _BALANCE_STICKY if has_affinity else _ALLOW_RETRY
    yield from _expand_for_ip_versions("{ip} saddr . tcp sport @retrying{v} goto balance_again")
    if is_local:
        yield from (
            f"meta priority set numgen random mod {size} offset {first} jump translate"
            for size, first in SPREAD.items()
        )
    else:
        yield from _jhash_backend_selection_rules("{ip} saddr . th sport", SPREAD, "translate")
    if has_affinity:
        yield _BALANCE_STICKY


def _affinity_chains(special: Assignments, *, is_local: bool) -> list[Chain]:
    return [
        _AFFINITY_CHAIN,
        Chain("find_backend_id", [*_backend_id_rules(special)]),
        Chain("balance_sticky", [*_sticky_selection_rules(is_local=is_local)]),
    ]


def _sticky_selection_rules(*, is_local: bool) -> Iterator[str]:
    """Yield the rules that select a slot of a sticky pool, and that allow a retry if a pool has several backends."""
    yield f"meta priority set {_format_hash_slot_as_classid(STICKY_ONLY)} jump find_backend_id"
    yield _ALLOW_RETRY
    if is_local:
        yield f"meta priority set {_format_hash_slot_as_classid(PINNED)} jump find_backend_id"
    else:
        yield from _jhash_backend_selection_rules("{ip} saddr", STICKY, "find_backend_id")


def _backend_id_rules(special: Assignments) -> Iterator[str]:
    found = f"goto {_AFFINITY_CHAIN.name}"
    yield from _expand_for_ip_versions(
        "meta priority set {ip} daddr . meta l4proto . th dport . meta priority map @ids{v} " + found
    )
    yield from (
        f"{_frontend_match(port_range)} meta priority set meta priority map @{backend_id_map_name(port_range)} {found}"
        for port_range in special
        if port_range.last_port
    )


def _jhash_backend_selection_rules(fields: str, first_slots: Mapping[int, int], chain: str) -> list[str]:
    return _expand_for_ip_versions(
        *(
            f"meta priority set jhash {fields} mod {size} seed {SEED} offset {first} jump {chain}"
            for size, first in first_slots.items()
        )
    )


def _dnat_rules(special: Assignments) -> Iterator[str]:
    frontend = "{ip} daddr . meta l4proto . th dport"
    dnat = f"meta l4proto {{{{ tcp, udp }}}} dnat {{ip}} to {frontend} . meta priority map @slots{{v}}"
    yield from _expand_for_ip_versions(
        f"{dnat} : {frontend} map @ports{{v}}", f"{dnat} : {frontend} . meta priority map @slot_ports{{v}}"
    )
    yield from (
        f"{_frontend_match(port_range)} dnat {IP[port_range.address.version]} "
        f"to meta priority map @{port_range_map_name(port_range)}"
        for port_range in special
        if port_range.last_port
    )


def _format_set_elements(frontend: Frontend, assignment: HashSlotAssignment) -> Iterator[tuple[str, str]]:
    version = frontend.address.version
    key = f"{frontend.address} . {frontend.protocol} . {frontend.port}"
    backends = assignment.backend_by_number
    addresses = {slot: str(ip_address(slot[:-2])) for slot in {*backends.values()}}
    ports = {int.from_bytes(slot[-2:]) for slot in addresses}
    yield f"vips{version}", str(frontend.address)
    if len(ports) == 1 and not frontend.last_port:
        yield f"ports{version}", f"{key} : {min(ports)}"
    for number, backend_id in assignment.backend_id_by_slot.items():
        element = f"{_format_hash_slot_as_classid(number)} : {_format_hash_slot_as_classid(backend_id)}"
        yield backend_id_map_name(frontend), element if frontend.last_port else f"{key} . {element}"
    for number, slot in backends.items():
        if frontend.last_port:
            yield port_range_map_name(frontend), f"{_format_hash_slot_as_classid(number)} : {addresses[slot]}"
            continue
        yield f"slots{version}", f"{key} . {_format_hash_slot_as_classid(number)} : {addresses[slot]}"
        if len(ports) > 1:
            yield (
                f"slot_ports{version}",
                f"{key} . {_format_hash_slot_as_classid(number)} : {int.from_bytes(slot[-2:])}",
            )


def _format_hash_slot_as_classid(number: int) -> str:
    """Format a backend slot number as a `meta priority` value, in nft's tc class id syntax."""
    return f'"{number >> 16:x}:{number & 0xFFFF:x}"'
