"""The NAT in a Docker container, with both IP families. The container is also the backend of a service.

host (.1, and the client) ── eth0  container  ethwe0 ── peer (.1)
"""

import socket
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from ipaddress import ip_address, ip_interface, ip_network

import pytest
import trio

from tests.lab.addresses import wait_for_ipv6_addresses
from weave.api.control import ContainerAttachment
from weave.api.traffic.services import ServicePort
from weave.controllers.containers.namespaces import ContainerNamespace, ManagedNamespaces
from weave.model.containers.foreign_interfaces import DOCKER_GATEWAY, ForeignInterface
from weave.net.containers.namespace_state import NamespaceScope, NamespaceState
from weave.net.host.namespace import run_in_netns
from weave.nft.hooks import PRIMARY_IP
from weave.runtimes.docker.primary_ip.controller import build_namespace_state
from weave.runtimes.docker.primary_ip.state import plan_nat
from weave.traffic.services.replies.controller import ReplyRouteController

from .hosts import DEADLINE_S, LAB, Place, Underlay, underlay

pytestmark = LAB
WEAVE_MAC, GATEWAY_MAC = "02:00:00:00:00:01", "02:00:00:00:00:02"
PORT = 3000
PREFIXES = {4: ("10.42.7.", "172.18.0.", "192.0.2.9", 24), 6: ("fd00:42::", "fd00:18::", "2001:db8::9", 64)}


@dataclass(frozen=True, slots=True)
class Site:
    net: Underlay
    host: Place
    container: Place
    peer: Place
    weave: str
    """The prefix of the weave subnet. The primary IP ends in 2, the previous IP in 3, and another network's in 4."""
    gateway: str
    client: str
    length: int

    def bind(self, place: Place, address: str, port: int = 0, kind: int = socket.SOCK_DGRAM) -> socket.socket:
        family = socket.AF_INET6 if ":" in self.client else socket.AF_INET
        sock = self.net.stack.enter_context(run_in_netns(place.descriptor, lambda: socket.socket(family, kind)))
        sock.settimeout(DEADLINE_S)
        sock.bind((address, port))
        return sock

    def call_published_port(self, kind: int = socket.SOCK_DGRAM) -> socket.socket:
        client = self.bind(self.host, self.client, kind=kind)
        client.connect((f"{self.gateway}2", PORT))
        return client

    async def apply(self, internal_networks: Sequence[str] = (), docker_bridge: str = DOCKER_GATEWAY) -> None:
        bridge, primary, previous, other = (ip_interface(f"{self.weave}{last}/{self.length}") for last in (1, 2, 3, 4))
        attachment = ContainerAttachment(
            "app", "ethwe0", WEAVE_MAC, (primary, previous), 1376, self.container.path, network_name="app"
        )
        host_ip, own_ip = (ip_address(f"{self.gateway}{last}") for last in (1, 2))
        gateway = ForeignInterface("app", "eth0", GATEWAY_MAC, (own_ip,), 1, docker_bridge, (host_ip,))
        nat = plan_nat(
            [attachment, replace(attachment, interface="ethweb0", addresses=(other,))], [gateway], [previous.ip], ()
        )

        async def desired(netns: ContainerNamespace) -> NamespaceState:
            return await build_namespace_state(nat, netns, masquerades_vpn_clients=True)

        await ManagedNamespaces(NamespaceScope(tables=[PRIMARY_IP])).apply([attachment], desired)
        replies = ReplyRouteController([ip_network("10.32.0.0/12")], lambda: [bridge], tuple, lambda: internal_networks)
        replies.set_backends([(attachment, primary.ip, [ServicePort(PORT, PORT), ServicePort(PORT, PORT, "udp")])])
        replies.mark_synced()
        await replies.reconciler.reconcile_now()


@pytest.fixture(params=PREFIXES)
def site(request: pytest.FixtureRequest) -> Iterator[Site]:
    weave, gateway, client, length = PREFIXES[request.param]
    with underlay() as net:
        host, container, peer = places = net.place(), net.place(), net.place()
        for place in places:
            place.run("sh", "-ec", "ip link set lo up; sysctl -w net.ipv6.conf.default.accept_dad=0")
        scripts = {
            container: f"""sysctl -w net.ipv4.conf.all.rp_filter=1 net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
                ip link add eth0 up address {GATEWAY_MAC} type veth peer name port netns {host.path}
                ip link add ethwe0 up address {WEAVE_MAC} type veth peer name port netns {peer.path}
                for last in 2 3; do ip address add {weave}$last/{length} dev ethwe0 nodad; done
                ip address add {weave}4 dev lo nodad
                ip address add {gateway}2/{length} dev eth0 nodad; ip route add default via {gateway}1
                nft 'table inet docker {{ chain input {{ type filter hook input priority 0; ct state new; }}; }}'""",
            host: f"""ip link set port up; ip address add {gateway}1/{length} dev port nodad
                ip address add {client} dev port nodad; ip route add default via {gateway}2""",
            peer: f"""ip link set port up; ip address add {weave}1/{length} dev port nodad
                ip route add default via {weave}2""",
        }
        for place, script in scripts.items():
            place.run("sh", "-ec", script)
        for place in places:
            wait_for_ipv6_addresses(place.run)
        yield Site(net, host, container, peer, weave, gateway, client, length)


def exchange(client: socket.socket, server: socket.socket) -> str:
    """Send a datagram in each direction, and return the source that the server has seen."""
    client.send(b"query")
    source = server.recvfrom(9)[1]
    server.sendto(b"reply", source)
    assert client.recv(9) == b"reply"
    return str(source[0])


def assert_refused(client: socket.socket) -> None:
    client.send(b"query")
    with pytest.raises(ConnectionRefusedError):
        client.recv(9)


def test_a_published_port_reaches_the_primary_ip_unless_a_server_has_the_port(site: Site) -> None:
    trio.run(site.apply)
    with pytest.raises(ConnectionRefusedError):
        site.call_published_port(socket.SOCK_STREAM)
    for address in (f"{site.weave}4", f"{site.weave}2", f"{site.gateway}2"):
        server = site.bind(site.container, address, PORT, socket.SOCK_STREAM)
        server.listen()
        site.call_published_port(socket.SOCK_STREAM)
        connection, source = server.accept()
        connection.close()
        assert source[0] == site.client


def test_a_udp_flow_that_precedes_a_wildcard_server_gets_its_replies(site: Site) -> None:
    trio.run(site.apply)
    assert_refused(client := site.call_published_port())
    assert exchange(client, site.bind(site.container, "", PORT)) == site.client


def test_udp_flows_that_precede_the_table_reach_the_primary_ip(site: Site) -> None:
    server, neighbour = site.bind(site.container, f"{site.weave}2", PORT), site.bind(site.peer, "")
    neighbour.connect((f"{site.weave}3", PORT))
    assert_refused(neighbour)
    assert_refused(client := site.call_published_port())
    trio.run(site.apply)
    assert [exchange(client, server), exchange(neighbour, server)] == [site.client, f"{site.weave}1"]


def test_a_wildcard_udp_server_answers_at_the_primary_ip_and_at_the_previous_ip(site: Site) -> None:
    trio.run(site.apply)
    server = site.bind(site.container, "", 53)
    for last in (2, 3):
        neighbour = site.bind(site.peer, "")
        neighbour.connect((f"{site.weave}{last}", 53))
        exchange(neighbour, server)


def test_packets_from_another_network_are_not_masqueraded(site: Site) -> None:
    trio.run(site.apply)
    client = site.bind(site.host, site.client)
    client.connect((f"{site.weave}1", PORT))
    assert exchange(client, site.bind(site.peer, "", PORT)) == site.client


@pytest.mark.exhaustive
@pytest.mark.needs("iptables")
@pytest.mark.parametrize("tool", ["nft", "iptables-nft"])
def test_a_tunnel_is_masqueraded_only_while_the_container_masquerades_it_towards_eth0(site: Site, tool: str) -> None:
    site.container.run("sh", "-ec", f"ip link add tun0 up type veth peer name far netns {site.host.path}")
    site.container.run("ip", "route", "add", site.client, "dev", "tun0")
    site.container.run("ip", "address", "add", f"{site.gateway}9", "dev", "tun0", "nodad")
    site.host.run("sh", "-ec", f"ip link set far up; ip route add {site.gateway}9 dev far")
    site.host.run("ip", "route", "add", f"{site.weave}1", "via", f"{site.gateway}9", "dev", "far")
    site.host.run("ip", "address", "add", site.client, "dev", "far", "nodad")
    for place in (site.container, site.host):
        wait_for_ipv6_addresses(place.run)
    family, iptables = ("ip6", "ip6tables-nft") if ":" in site.client else ("ip", "iptables-nft")
    add, remove = {
        "nft": (
            f"""nft 'table inet own {{ chain out {{ type nat hook postrouting priority 100
                {family} saddr {site.client} oifname eth0 masquerade; }}; }}'""",
            "nft delete table inet own",
        ),
        "iptables-nft": (
            f"{iptables} -t nat -A POSTROUTING -s {site.client} -o eth0 -m comment --comment vpn -j MASQUERADE",
            f"{iptables} -t nat -F POSTROUTING",
        ),
    }[tool]
    server, remote = site.bind(site.peer, "", PORT), site.bind(site.host, site.client)
    remote.connect((f"{site.weave}1", PORT))
    for change, is_masqueraded in (("true", False), (add, True), (remove, False)):  # one flow throughout
        site.container.run("sh", "-ec", change)
        trio.run(site.apply)
        if is_masqueraded:
            assert exchange(remote, server).startswith(site.weave)
        else:  # the source guard would drop the datagram, so there is no reply
            remote.send(b"query")
            assert server.recvfrom(9)[1][0] == site.client


@pytest.mark.parametrize("is_wildcard", [False, True])
def test_a_backend_in_an_internal_network_only_replies(site: Site, is_wildcard: bool) -> None:
    site.container.run("ip", "route", "del", "default", "via", f"{site.gateway}1")
    site.peer.run("ip", "address", "add", site.client, "dev", "port", "nodad")
    wait_for_ipv6_addresses(site.peer.run)
    trio.run(site.apply, ["app"])
    server = site.bind(site.container, "" if is_wildcard else f"{site.weave}2", PORT)
    client = site.bind(site.peer, site.client)
    with pytest.raises(PermissionError):
        server.sendto(b"query", client.getsockname())
    for neighbour in (1, 9):
        server.sendto(b"query", (f"{site.weave}{neighbour}", PORT))
    client.connect((f"{site.weave}2", PORT))
    assert exchange(client, server) == site.client


def test_the_containers_of_a_bridge_network_do_not_reach_the_primary_ip(site: Site) -> None:
    site.host.run("ip", "address", "add", f"{site.gateway}7", "dev", "port", "nodad")
    wait_for_ipv6_addresses(site.host.run)
    trio.run(site.apply, (), "docker0")
    server = site.bind(site.container, f"{site.weave}2", PORT)
    assert_refused(replace(site, client=f"{site.gateway}7").call_published_port())
    for client in (site.client, f"{site.gateway}1"):
        assert exchange(replace(site, client=client).call_published_port(), server) == client
