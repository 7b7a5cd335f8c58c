"""The table `inet weave_primary` in a Docker container. No I/O.

    published port ── eth0 ──┐
    previous IP ──── ethwe0 ─┴─ DNAT, unless a socket has the port ──> server on the primary IP
    VPN client ───── wg0 ────── masquerade ── ethwe0 ────────────────> other containers

The table needs no running router. The container's own NAT rules come first.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence

from weave.model.addresses import IPAddress, IPNetwork, ip_network
from weave.netlink.netfilter.conntrack import NatEntry
from weave.nft.hooks import PRIMARY_IP
from weave.nft.marks import VIA_PUBLISHED_PORT
from weave.nft.table import IP, MASQUERADE, Chain, Table, anonymous_set, base_chain, commented_rule
from weave.runtimes.docker.primary_ip.state import ContainerNat

_ACCEPT_IF_LISTENING = [commented_rule(f"socket transparent {flag} accept", "a socket has the port") for flag in (0, 1)]


def primary_ip_table(
    nat: ContainerNat,
    primary_ifindex: int,
    vpn_sources_by_tunnel: Mapping[str, Sequence[IPNetwork]],
    bridge_subnets: Collection[IPNetwork] = (),
    *,
    can_rewrite_headers: bool = True,
) -> Table:
    """Return the table of one container.

    The other containers in `bridge_subnets` get no DNAT, because they are not in the network of the primary IP.
    """
    masquerade = [
        f'iifname "{tunnel}" {ip} saddr {addresses} meta oif {primary_ifindex} {MASQUERADE}'
        for tunnel, sources in sorted(vpn_sources_by_tunnel.items())
        for version, ip in IP.items()
        if (addresses := anonymous_set(sources, version))
    ]
    searches = dict(_server_search_chains(nat)) if can_rewrite_headers else {}
    rules = {
        "dnat_prerouting": [*_neighbour_rules(nat, bridge_subnets), *_dnat_rules(nat, searches)]
        if nat.dnat_targets
        else [],
        "reject_unbound": [*_reject_rules(nat)] if nat.dnat_targets else [],
        "mark_replies": [*_mark_rules(nat)],
        "snat_vpn_clients": masquerade,
    }
    chains = [base_chain(PRIMARY_IP, name, rules[name]) for name in rules if rules[name]]
    return Table(PRIMARY_IP, [], [*searches.values(), *chains])


def has_missed_dnat(nat: ContainerNat, entry: NatEntry) -> bool:
    """Return whether a flow has found no server, because it began before the table was loaded."""
    return entry.original_destination in nat.dnat_targets and not (entry.is_dnat or entry.has_seen_reply)


def _server_search_chains(nat: ContainerNat) -> Iterator[tuple[IPAddress, Chain]]:
    """Yield the chains that try the IP of each network. The socket match takes its address from the packet's header."""
    for address in nat.primary_by_gateway_ip:
        ip = IP[address.version]
        restore = f"{ip} daddr set {address}"
        rules = [
            f"{ip} daddr set {primary} socket transparent 0 {restore} dnat {ip} to {primary}"
            for primary in nat.all_primary_ips
            if primary.version == address.version
        ]
        if len(rules) > 1:
            yield address, Chain(f"find_server_{address.packed.hex()}", [*rules, restore])


def _neighbour_rules(nat: ContainerNat, subnets: Collection[IPNetwork]) -> Iterator[str]:
    host_ips = [address for gateway in nat.gateways for address in gateway.bridge_addresses]
    for subnet in subnets:
        ip = IP[subnet.version]
        exempt = "".join(f"{ip} saddr != {address} " for address in host_ips if address in subnet)
        yield commented_rule(f"{ip} saddr {subnet} {exempt}accept", "from a container of a bridge network")


def _dnat_rules(nat: ContainerNat, searches: Mapping[IPAddress, Chain]) -> Iterator[str]:
    yield "meta l4proto != { tcp, udp } accept"
    for address, primary in nat.primary_by_previous_ip.items():  # such a server replies from the primary IP
        ip = IP[address.version]
        yield f"{ip} daddr {address} meta l4proto udp socket wildcard 1 dnat {ip} to {primary}"
    yield from _ACCEPT_IF_LISTENING
    yield from (f"{IP[address.version]} daddr {address} jump {chain.name}" for address, chain in searches.items())
    for address, primary in nat.dnat_targets.items():
        ip = IP[address.version]
        yield f"{ip} daddr {address} dnat {ip} to {primary}"


def _reject_rules(nat: ContainerNat) -> Iterator[str]:
    """Reject a datagram that has no server before conntrack confirms its DNAT.

    Otherwise a steady flow would keep the DNAT, which a server that later binds the wildcard address cannot answer.
    """
    yield "meta l4proto != udp accept"
    yield "ct status & dnat == 0 accept"
    yield from _ACCEPT_IF_LISTENING
    for address, primary in nat.dnat_targets.items():
        ip = IP[address.version]
        yield f"{ip} daddr {primary} ct original {ip} daddr {address} reject"


def _mark_rules(nat: ContainerNat) -> Iterator[str]:
    """Exempt the replies of Docker's published ports from the reply routes of services, which match the primary IP."""
    for address in nat.primary_by_gateway_ip:
        ip = IP[address.version]
        sources = anonymous_set(map(ip_network, nat.all_primary_ips), address.version)
        yield f"{ip} saddr {sources} ct direction reply ct original {ip} daddr {address} {VIA_PUBLISHED_PORT.set()}"
