"""The objects of a scope follow the desired state in a container, and all other objects stay unchanged."""

from collections.abc import Iterator
from dataclasses import replace
from math import inf
from pathlib import Path

import pytest

from weave.api.control import ContainerAttachment
from weave.api.traffic.services import ServicePort
from weave.controllers.containers.namespaces import ContainerNamespace, ManagedNamespaces
from weave.errors import LocalError
from weave.model.addresses import IPInterface, ip_network, parse_ip_interface
from weave.net.containers.namespace_state import NamespaceRoute, NamespaceScope, NamespaceState
from weave.netlink.constants import RT_TABLE_MAIN
from weave.traffic.egress.reroute import ContainerRerouter
from weave.traffic.egress.ruleset import EgressTableContents
from weave.traffic.services.replies.controller import ReplyRouteController

from .hosts import LAB, Place, underlay

pytestmark = LAB
MAC = "02:00:00:00:00:01"
ADDRESSES = (parse_ip_interface("10.32.0.5/24"), parse_ip_interface("fd00::5/64"))
BRIDGE = (parse_ip_interface("10.40.0.1/12"), parse_ip_interface("fd00::1/64"))
SETUP = f"""
ip link add ethwe0 address {MAC} type veth peer name eth0
for link in lo eth0 ethwe0; do ip link set $link up; done
ip address add {ADDRESSES[0]} dev ethwe0; ip address add {ADDRESSES[1]} dev ethwe0 nodad
ip address add 172.18.0.2/16 dev eth0; ip route add default via 172.18.0.1
ip route add 10.99.0.0/16 dev eth0 table 51820; ip route add 10.98.0.0/16 dev eth0 metric 6785
ip rule add pref 6785 lookup 51820; ip rule add pref 6789 lookup 51820
"""
"""A Docker container, in which a VPN client happens to use weave's priorities and metric."""


@pytest.fixture
def container() -> Iterator[Place]:
    with underlay() as net:
        place = net.place()
        place.run("sh", "-ec", SETUP)
        yield place


def attachment_of(place: Place) -> ContainerAttachment:
    return ContainerAttachment("app", "ethwe0", MAC, ADDRESSES, 1376, place.path)


def read_state(place: Place) -> str:
    """Omit what the kernel changes asynchronously: its own routes, and the carrier."""
    listed = place.run("sh", "-ec", "ip rule; ip -6 rule; ip route show table all; nft -a list ruleset")
    lines = (line for line in listed.splitlines() if "proto kernel" not in line and "table local" not in line)
    return "\n".join(lines).replace(" linkdown", "")


async def bridge_ip() -> IPInterface:
    return BRIDGE[0]


async def route_to_cluster(netns: ContainerNamespace) -> NamespaceState:
    route = NamespaceRoute(RT_TABLE_MAIN, ip_network("10.48.0.0/12"), netns.require_link(netns.attachments[0]).index)
    return NamespaceState(routes=[route], cache_s=inf)


async def test_a_namespace_is_unchanged_by_a_new_container_id_and_path(container: Place, tmp_path: Path) -> None:
    (sandbox := tmp_path / "sandbox").symlink_to(container.path)
    original, rerouter = read_state(container), ContainerRerouter(bridge_ip)
    await rerouter.sync([replace(attachment_of(container), container="docker-1", netns=sandbox)], EgressTableContents())
    rerouted = read_state(container)
    await rerouter.sync([attachment_of(container)], EgressTableContents())
    assert read_state(container) == rerouted != original
    assert rerouter.rerouted_containers == {"app"}
    sandbox.unlink()
    await rerouter.sync([], EgressTableContents())
    assert read_state(container) == original


async def test_drift_is_corrected(container: Place) -> None:
    rerouter = ContainerRerouter(bridge_ip)
    await rerouter.sync([attachment_of(container)], EgressTableContents())
    rerouted = read_state(container)
    container.run(
        "sh",
        "-ec",
        "ip route flush table 6785; ip rule add pref 6785 fwmark 0x1000/0x1000 iif lo table 6785 protocol 119",
    )
    await rerouter.sync([attachment_of(container)], EgressTableContents())
    assert read_state(container) == rerouted
    await rerouter.sync(
        [attachment_of(container)], EgressTableContents(exempt_networks=frozenset([ip_network("198.51.100.0/24")]))
    )
    assert "198.51.100.0/24" in read_state(container)


async def test_a_restarted_container_is_not_rerouted_before_it_has_a_default_route(container: Place) -> None:
    rerouter = ContainerRerouter(bridge_ip)
    await rerouter.sync([attachment_of(container)], EgressTableContents())
    container.run("ip", "route", "del", "default")
    rerouter.adopt([attachment_of(container)])
    await rerouter.sync([attachment_of(container)], EgressTableContents())
    assert not rerouter.has_default_route("app")


async def test_a_restarted_router_keeps_and_removes_the_objects_of_one_scope(container: Place) -> None:
    attachment = attachment_of(container)
    await ContainerRerouter(bridge_ip).sync([attachment], EgressTableContents())
    states = [read_state(container)]
    for addresses in (ADDRESSES, ADDRESSES, ADDRESSES[1:], ()):
        replies = ReplyRouteController([], lambda: BRIDGE, lambda: [attachment])
        await replies.adopt()
        replies.mark_synced()
        replies.set_backends(
            [(attachment, address.ip, [ServicePort(protocol="udp", port=53, target_port=53)]) for address in addresses]
        )
        await replies.reconciler.reconcile_now()
        states.append(read_state(container))
    original, published, restarted, ipv6_only, removed = states
    assert (restarted, removed) == (published, original)
    assert "default via fd00::1 dev ethwe0 table 7001" in published
    assert "default via fd00::1 dev ethwe0 table 7000" in ipv6_only


async def test_a_cached_namespace_is_repaired_after_an_invalidation(container: Place) -> None:
    namespaces = ManagedNamespaces(NamespaceScope(main_table_metric=6785))
    original = read_state(container)
    await namespaces.sync([attachment_of(container)], route_to_cluster)
    container.run("ip", "route", "del", "10.48.0.0/12")
    await namespaces.sync([attachment_of(container)], route_to_cluster)
    assert read_state(container) == original
    namespaces.invalidate_cache()
    await namespaces.sync([attachment_of(container)], route_to_cluster)
    assert "10.48.0.0/12 dev ethwe0" in read_state(container)


async def test_a_missing_namespace_or_interface_is_not_a_failure(container: Place, tmp_path: Path) -> None:
    stopped = replace(attachment_of(container), container="stopped", netns=tmp_path / "missing")
    starting = replace(attachment_of(container), container="starting", mac="02:00:00:00:00:02")
    errors = await ManagedNamespaces(NamespaceScope(main_table_metric=6785)).sync([stopped, starting], route_to_cluster)
    assert {name: type(error) for name, error in errors.items()} == {"stopped": LocalError, "starting": LocalError}
