"""Inspect the underlay: ARP replies, tc filters, qdiscs and IPsec policies. Blocking."""

import json
import re
import socket
import sys
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from ipaddress import IPv4Address
from struct import Struct

from weave.api.diagnosis.findings import Host
from weave.diagnosis.facts import ArpReplies, GatewayArpReplies, TcAndXfrmState
from weave.diagnosis.gather.frames import receive_frames
from weave.diagnosis.gather.kernel import device_mtus, is_neighbour_unresolved, query_route, read_links
from weave.errors import EnvironmentFailure
from weave.model.addresses import IPAddress, ip_address, ip_network, mac_bytes
from weave.net.host import inspection
from weave.netlink.connection import Netlink
from weave.netlink.qdiscs import Qdisc, dump_qdiscs, read_qdisc
from weave.netlink.tunnels.xfrm import REQID
from weave.system.readings import run_command
from weave.system.shared_readings import read_once

WAIT_S = 0.4
"""The timeout for ARP replies, which normally arrive within milliseconds."""
ETH_P_ARP = 0x0806
BROADCAST, ANY = b"\xff" * 6, bytes(4)
_ARP = Struct(">6s6sH HHBBH 6s4s6s4s")
_ARP_REQUEST, _ARP_REPLY = 1, 2
DEFAULT_QDISCS = frozenset(
    {"bfifo", "cake", "clsact", "fq", "fq_codel", "ingress", "mq", "noop", "noqueue", "pfifo", "pfifo_fast"}
)
"""The default qdiscs, and the qdiscs that exist only to carry filters."""
_FILTER_QDISCS = frozenset({"clsact", "ingress"})
FILTER_TIMEOUT_S = 8.0
"""The timeout of the process that lists tc filters. It needs half a second of CPU time to load pyroute2."""
_TBF_BURST = re.compile(r'"kind":"tbf".*?"burst":(\d+)')
_DIRECTION = re.compile(r"^\s+dir (in|out|fwd)\b(?: action (\w+))?")


def local_underlay_macs(hosts: Collection[IPAddress]) -> tuple[str, ...]:
    """Return the MACs of the local interfaces that have a route to another host or share its subnet.

    With two NICs on one LAN, Linux answers ARP for each local address on both NICs. That is no address conflict.
    """
    with Netlink() as netlink:
        devices = {query_route(netlink, host).device for host in hosts}
        addresses = inspection.list_addresses(netlink)
    links = read_links()
    on_link = {
        local.ifindex
        for local in addresses
        if local.cidr.version == 4 and any(host in local.cidr.network for host in hosts)
    }
    devices |= {link.name for link in links if link.index in on_link}
    return tuple(sorted(link.mac for link in links if link.name in devices and link.mac and not link.is_loopback))


def nic_macs() -> tuple[str, ...]:
    """Return the MACs of the interfaces that can answer ARP requests: those with a carrier, except bridge ports."""
    return tuple(
        link.mac for link in read_links() if link.mac and link.has_carrier and not link.master and not link.is_loopback
    )


def arp_scan(hosts: Mapping[Host, IPAddress], me: Host, unused: IPAddress) -> dict[Host, ArpReplies]:
    """Return the MACs that answer ARP requests for each on-link host's address, and for this host's address.

    Only proxy ARP answers for the address `unused`, unless that address is on-link.
    """
    replies_by_host: dict[Host, ArpReplies] = {}
    with Netlink() as netlink:
        addresses = inspection.list_addresses(netlink)
    links = {link.index: link for link in read_links()}
    for local in addresses:
        if local.cidr.version != 4 or local.ifindex not in links:
            continue
        on_link = {
            name: address
            for name, address in hosts.items()
            if isinstance(address, IPv4Address) and address in local.cidr.network and address != local.cidr.ip
        }
        link = links[local.ifindex]
        if on_link and link.has_carrier and not link.is_loopback:
            targets = {*on_link.values(), local.cidr.ip, unused}
            replies = _resolve_macs_by_arp(link.name, mac_bytes(link.mac), local.cidr.ip, targets)
            proxies = () if unused in local.cidr.network else replies[unused]
            replies_by_host |= {
                name: ArpReplies(address, replies[address], proxies) for name, address in on_link.items()
            }
            others = replies.get(local.cidr.ip, ())
            replies_by_host[me] = ArpReplies(local.cidr.ip, (link.mac, *others), proxies)
    return replies_by_host


def resolve_gateway_macs(destinations: Collection[IPAddress]) -> GatewayArpReplies | None:
    """Resolve the IPv4 gateway through which this host routes all `destinations`; None if there is no such gateway."""
    with Netlink() as netlink:
        routes = [query_route(netlink, destination) for destination in destinations]
    links = {link.name: link for link in read_links()}
    if len({route.gateway for route in routes}) != 1:
        return None
    gateway, source, link = routes[0].gateway, routes[0].source, links.get(routes[0].device)
    if gateway is None or source is None or link is None or not link.mac or 6 in (gateway.version, source.version):
        return None
    macs = _resolve_macs_by_arp(link.name, mac_bytes(link.mac), source, [gateway])[gateway]
    return GatewayArpReplies(gateway, macs, is_neighbour_unresolved(gateway))


def _resolve_macs_by_arp(
    device: str, mac: bytes, local: IPAddress, targets: Collection[IPAddress]
) -> dict[IPAddress, tuple[str, ...]]:
    replies: dict[IPAddress, set[str]] = {address: set() for address in targets}
    with suppress(OSError), socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0) as sock:
        sock.bind((device, ETH_P_ARP))
        for address in targets:
            sender = ANY if address == local else local.packed  # an ARP probe (RFC 5227)
            sock.send(
                _ARP.pack(
                    BROADCAST, mac, ETH_P_ARP, 1, 0x0800, 6, 4, _ARP_REQUEST, mac, sender, bytes(6), address.packed
                ).ljust(60, b"\0")
            )
        for frame, _device, _kind in receive_frames(sock, WAIT_S):
            if len(frame) >= _ARP.size:
                *_, kind, sender_mac, sender_address, _, _ = _ARP.unpack_from(frame)
                address = ip_address(sender_address)
                if kind == _ARP_REPLY and address in replies and sender_mac != mac:
                    replies[address].add(sender_mac.hex(":"))
    return {address: tuple(sorted(macs)) for address, macs in replies.items()}


def read_tc_and_xfrm_state(
    hosts: Collection[IPAddress], devices: Collection[str] = (), addresses: Collection[IPAddress] = ()
) -> TcAndXfrmState:
    """Return the tc filters, qdiscs and IPsec policies on the routes to `hosts`, on `devices` and for `addresses`."""
    with Netlink() as netlink:
        devices = [*sorted({query_route(netlink, host).device for host in hosts} - {"", "lo"}), *devices]
    names = {link.index: link.name for link in read_links() if link.name in devices}
    qdiscs = [qdisc for qdisc in _read_qdiscs() if qdisc.ifindex in names]
    filters = _read_tc_filters(
        *dict.fromkeys((index, names[index]) for index, kind in qdiscs if kind in _FILTER_QDISCS)
    )
    shapers = tuple((names[index], kind) for index, kind in qdiscs if kind not in DEFAULT_QDISCS)
    policies = tuple(parse_xfrm_policies(_list_xfrm_policies(), [*hosts, *addresses]))
    return TcAndXfrmState(
        filters, shapers, policies, _read_tbf_bursts_below_mtu(device for device, kind in shapers if kind == "tbf")
    )


@read_once
def _read_qdiscs() -> list[Qdisc]:
    with Netlink() as netlink:
        return [*map(read_qdisc, netlink.dump(dump_qdiscs(), "list the qdiscs"))]


@read_once
def _list_xfrm_policies() -> str:
    return run_command("ip", "xfrm", "policy", must_finish=True)


@read_once
def _read_tc_filters(*ifindexes_and_names: tuple[int, str]) -> tuple[tuple[str, str], ...]:
    """Return the device and direction of each tc filter. A child process in this thread's namespace reads them."""
    if not (names_by_ifindex := dict(ifindexes_and_names)):
        return ()
    command = [sys.executable, "-P", "-m", "weave.netlink.iproute", *map(str, names_by_ifindex)]
    output = run_command(*command, timeout_s=FILTER_TIMEOUT_S, must_finish=True)
    try:
        return tuple((names_by_ifindex[index], direction) for index, direction in json.loads(output))
    except (KeyError, TypeError, ValueError) as exc:
        raise EnvironmentFailure(f"cannot list the tc filters; to see why, run `{' '.join(command)}`") from exc


def _read_tbf_bursts_below_mtu(devices: Iterable[str]) -> dict[str, int]:
    """Return the burst of each device whose root qdisc is a tbf with a burst below the MTU."""
    matches = {
        device: _TBF_BURST.search(run_command("tc", "-j", "qdisc", "show", "dev", device, "root")) for device in devices
    }
    bursts = {device: int(match[1]) for device, match in matches.items() if match}
    return {device: burst for device, burst in bursts.items() if burst < device_mtus().get(device, 0)}


def parse_xfrm_policies(text: str, hosts: Collection[IPAddress]) -> Iterable[tuple[str, str, str]]:
    """Yield selector, direction and action of each third-party XFRM policy that matches a host. No I/O."""
    for policy in re.split(r"^(?=src )", text, flags=re.MULTILINE):
        selector, _, rest = policy.partition("\n")
        direction = _DIRECTION.match(rest)
        tokens = selector.split()
        if direction is None or len(tokens) < 4 or f"reqid {REQID} " in rest:
            continue
        networks = [ip_network(tokens[at], strict=False) for at in (1, 3)]
        if any(end.prefixlen and host.version == end.version and host in end for end in networks for host in hosts):
            yield " ".join(tokens), direction[1], direction[2] or "allow"
