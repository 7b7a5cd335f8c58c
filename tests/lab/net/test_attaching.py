"""A container gets its interface, all of it or nothing, and loses it without a trace."""

import errno
import json
import os
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager
from dataclasses import replace
from ipaddress import ip_address, ip_network
from pathlib import Path

import pytest
import trio
import trio.testing

from tests.lab.addresses import list_pending_addresses
from weave.errors import EnvironmentFailure, LocalError
from weave.model.addresses import parse_ip_interface
from weave.net import limits
from weave.net.containers import veth
from weave.net.datapath import Datapath
from weave.net.model import AssignedAddresses, Attachment, Route
from weave.netlink.connection import Netlink, NetlinkFailure

from .hosts import DEADLINE_S, LAB, Host, Place, Underlay, eventually, request, underlay

pytestmark = LAB
TAKEN = Route(ip_network("192.0.2.0/24"))
"""A route that the container has by another interface."""


@pytest.fixture
def net() -> Iterator[Underlay]:
    with underlay() as made:
        yield made


@asynccontextmanager
async def host_datapath(net: Underlay) -> AsyncIterator[tuple[Datapath, Host]]:
    host = net.host(1)
    async with Datapath.open(host.config, netns=host.place.descriptor) as path:
        yield path, host


def names(place: Place) -> list[str]:
    return sorted(item["ifname"] for item in json.loads(place.run("ip", "-j", "link")))


def link(place: Place, name: str) -> dict[str, object]:
    found: list[dict[str, object]] = json.loads(place.run("ip", "-j", "-d", "link", "show", "dev", name))
    return found[0]


def addresses(place: Place, name: str) -> list[str]:
    info = json.loads(place.run("ip", "-j", "addr", "show", "dev", name))[0]["addr_info"]
    return [f"{item['local']}/{item['prefixlen']}" for item in info if item["scope"] == "global"]


def setting(place: Place, name: str) -> str:
    return place.run("cat", f"/proc/sys/net/{name}").strip()


async def test_interface_comes_up_as_requested(net: Underlay) -> None:
    async with host_datapath(net) as (path, host):
        inside = net.place()
        done = await path.attach(
            request(
                inside,
                "c1",
                "10.32.0.1/12",
                "fd00::1/64",
                interface="eth0",
                mtu=1400,
                mac="02:11:22:33:44:55",
                gateway=ip_address("10.32.0.254"),
            )
        )
        assert (done.mac, done.mtu, done.addresses) == (
            "02:11:22:33:44:55",
            1400,
            request(inside, "c1", "10.32.0.1/12", "fd00::1/64").addresses,
        )

        async def is_up() -> bool:
            return link(inside, "eth0")["operstate"] == link(host.place, done.host_interface)["operstate"] == "UP"

        await eventually(is_up)
        far, near = link(inside, "eth0"), link(host.place, done.host_interface)
        assert (far["address"], far["mtu"]) == ("02:11:22:33:44:55", 1400)
        assert addresses(inside, "eth0") == ["10.32.0.1/12", "fd00::1/64"]
        assert (near["ifalias"], near["master"]) == ("c1 eth0", "weave")
        port = near["linkinfo"]["info_slave_data"]  # type: ignore[index]
        assert (port["hairpin"], port["learning"]) == (True, True)
        routes = {(item["dst"], item.get("gateway")) for item in json.loads(inside.run("ip", "-j", "route"))}
        assert routes >= {("default", "10.32.0.254"), ("224.0.0.0/4", None)}
        assert await inside.reaches("127.0.0.1"), "lo is up"


async def test_a_container_ignores_router_advertisements_and_expires_neighbours_quickly(net: Underlay) -> None:
    async with host_datapath(net) as (path, host):
        inside = net.place()
        inside.run("sh", "-c", "echo 1 > /proc/sys/net/ipv6/conf/default/disable_ipv6")
        await path.attach(request(inside, "c1", "10.32.0.1/12", "fd00::1/64", interface="eth0"))
        assert addresses(inside, "eth0") == ["10.32.0.1/12", "fd00::1/64"], "IPv6 is switched on where it is needed"
        assert setting(inside, "ipv6/conf/eth0/accept_ra") == setting(host.place, "ipv6/conf/weave/accept_ra") == "0"
        assert setting(inside, "ipv4/neigh/eth0/base_reachable_time_ms") == "5000"
        assert setting(inside, "ipv4/neigh/eth0/ucast_solicit") == "1"


async def test_attach_is_idempotent(net: Underlay) -> None:
    async with host_datapath(net) as (path, host):
        desired = request(net.place(), "c1", "10.32.0.1/12", gateway=ip_address("10.32.0.254"))
        first = await path.attach(desired)
        before = link(host.place, first.host_interface)["ifindex"]
        assert await path.attach(desired) == first
        assert link(host.place, first.host_interface)["ifindex"] == before


async def test_additional_addresses_are_added_and_removed(net: Underlay) -> None:
    async with host_datapath(net) as (path, _):
        inside = net.place()
        await path.attach(request(inside, "c1", "10.32.0.1/12"))
        both = await path.attach(request(inside, "c1", "10.32.0.2/12"))
        assert addresses(inside, "ethwe") == ["10.32.0.1/12", "10.32.0.2/12"] == list(map(str, both.addresses))
        await path.remove_addresses("c1", "ethwe", inside.path, both.addresses[:1])
        await path.remove_addresses("c1", "ethwe", inside.path, both.addresses[:1])
        assert addresses(inside, "ethwe") == ["10.32.0.2/12"]
        assert [list(map(str, found.addresses)) for found in await path.attachments()] == [["10.32.0.2/12"]]


def test_addresses_configured_by_the_container_are_not_adopted(net: Underlay) -> None:
    """Not on another request, not on a resync, and not by the next router process, which has the record."""

    async def main() -> None:
        host, inside, victim = net.host(1), net.place(), net.place()
        async with Datapath.open(host.config, netns=host.place.descriptor) as path:
            await path.attach(request(victim, "c2", "10.32.0.2/12"))
            first = await path.attach(request(inside, "c1", "10.32.0.1/12"))
            inside.run("ip", "link", "set", "ethwe", "address", "02:00:00:00:00:99")
            inside.run("ip", "addr", "add", "10.32.0.2/12", "dev", "ethwe")
            assert await path.attach(request(inside, "c1", "10.32.0.1/12")) == first
            await path.reconcile()
            before = sources(host), neighbours(host)
        grants = {("c1", "ethwe"): AssignedAddresses(first.mac, first.addresses)}
        async with Datapath.open(host.config, netns=host.place.descriptor, grants=grants) as path:
            assert (await path.attachments())[0] == first
            await path.reconcile()
            assert (sources(host), neighbours(host)) == before

    trio.run(main)


def sources(host: Host) -> str:
    """Return what containers may send from."""
    return host.place.run("nft", "-s", "list", "table", "bridge", "weave_ports")


def neighbours(host: Host) -> list[str]:
    """Return the addresses that the bridge answers for."""
    return sorted(host.place.run("ip", "neigh", "show", "dev", "weave", "proto", "119").splitlines())


async def test_an_address_is_removed_after_the_container_namespace_is_rediscovered(net: Underlay) -> None:
    async with host_datapath(net) as (path, _):
        inside = net.place()
        done = await path.attach(request(inside, "c1", "10.32.0.1/12", "10.32.0.2/12"))
        with inside.running("sleep", "60"):
            await path.remove_addresses("c1", "ethwe", None, done.addresses[1:])
        assert addresses(inside, "ethwe") == ["10.32.0.1/12"]
        await path.remove_addresses("nobody", "ethwe", None, done.addresses)


async def test_a_container_has_several_interfaces(net: Underlay) -> None:
    async with host_datapath(net) as (path, _):
        inside = net.place()
        one = await path.attach(request(inside, "c1", "10.32.0.1/12", interface="eth0"))
        two = await path.attach(request(inside, "c1", "10.33.0.1/16", interface="eth1"))
        assert one.mac != two.mac
        await path.detach("c1", "eth0")
        assert names(inside) == ["eth1", "lo"]
        assert [found.interface for found in await path.attachments()] == ["eth1"]


async def test_the_host_namespace_is_refused(net: Underlay) -> None:
    async with host_datapath(net) as (path, host):
        with pytest.raises(LocalError, match="host's own network namespace"):
            await path.attach(request(host.place, "c1", "10.32.0.1/12"))


@pytest.mark.parametrize("what", ["/proc/self/ns/mnt", "/etc/passwd", "/proc/99999999/ns/net", "fifo"])
async def test_a_path_that_is_not_a_network_namespace_is_refused(net: Underlay, what: str, tmp_path: Path) -> None:
    async with host_datapath(net) as (path, host):
        where = Path(what) if what != "fifo" else tmp_path / "fifo"
        if what == "fifo":
            os.mkfifo(where)
        with pytest.raises(LocalError, match="network namespace"):
            await path.attach(replace(request(host.place, "c1", "10.32.0.1/12"), netns=where))


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"interface": "a/b"}, "not a valid interface name"),
        ({"container": "a b"}, "not a valid container id"),
        ({"mac": "01:00:00:00:00:01"}, "not a valid MAC"),
        ({"mtu": 9000}, "MTU of 9000"),
        ({"mtu": 100}, "MTU of 100"),
    ],
)
async def test_an_invalid_request_is_refused_immediately(net: Underlay, change: dict[str, object], words: str) -> None:
    async with host_datapath(net) as (path, host):
        with pytest.raises(LocalError, match=words):
            await path.attach(replace(request(net.place(), "c1", "10.32.0.1/12"), **change))  # type: ignore[arg-type]
        assert names(host.place) == ["lo", "u0", "vxlan-6784", "weave"]


async def test_a_duplicate_interface_name_is_refused_and_leaks_nothing(net: Underlay) -> None:
    async with host_datapath(net) as (path, host):
        inside = net.place()
        inside.run("ip", "link", "add", "eth0", "type", "bridge")
        with pytest.raises(LocalError, match="another interface of that name"):
            await path.attach(request(inside, "c1", "10.32.0.1/12", interface="eth0"))
        assert names(host.place) == ["lo", "u0", "vxlan-6784", "weave"]
        assert names(inside) == ["eth0", "lo"]


async def test_a_partial_attach_is_rolled_back(net: Underlay) -> None:
    async with host_datapath(net) as (path, host):
        inside = net.place()
        inside.run("ip", "link", "add", "other", "up", "type", "bridge")
        inside.run("ip", "route", "add", "192.0.2.0/24", "dev", "other")
        desired = request(inside, "c1", "10.32.0.1/12", routes=(TAKEN,))
        with pytest.raises(EnvironmentFailure, match=r"add a route to 192.0.2.0/24: it already exists"):
            await path.attach(desired)
        assert names(host.place) == ["lo", "u0", "vxlan-6784", "weave"]
        assert names(inside) == ["lo", "other"]
        assert await path.attachments() == []


async def test_a_failed_add_keeps_the_existing_configuration(net: Underlay) -> None:
    async with host_datapath(net) as (path, _):
        inside = net.place()
        await path.attach(request(inside, "c1", "10.32.0.1/12"))
        inside.run("ip", "link", "add", "other", "up", "type", "bridge")
        inside.run("ip", "route", "add", "192.0.2.0/24", "dev", "other")
        with pytest.raises(EnvironmentFailure, match="it already exists"):
            await path.attach(request(inside, "c1", "10.32.0.2/12", routes=(TAKEN,)))
        assert addresses(inside, "ethwe") == ["10.32.0.1/12"]


async def test_restarted_container_gets_a_new_veth_pair(net: Underlay) -> None:
    async with host_datapath(net) as (path, _):
        old, new = net.place(), net.place()
        await path.attach(request(old, "c1", "10.32.0.1/12"))
        await path.attach(request(new, "c1", "10.32.0.1/12"))
        assert (names(old), names(new)) == (["lo"], ["ethwe", "lo"])


async def test_a_renamed_interface_follows_the_mtu_of_the_segment(net: Underlay) -> None:
    async with host_datapath(net) as (path, _):
        inside = net.place()
        await path.attach(request(inside, "c1", "10.32.0.1/12"))
        inside.run("ip", "link", "set", "ethwe", "down")
        inside.run("ip", "link", "set", "ethwe", "name", "net0")
        inside.run("ip", "link", "add", "ethwe", "type", "bridge")
        with inside.running("sleep", "60"):  # by its process the namespace is found
            for mtu in (1200, 1400):
                await path.set_mtu(mtu)
                assert (link(inside, "net0")["mtu"], link(inside, "ethwe")["mtu"]) == (mtu, 1500)


async def test_a_concurrent_reconcile_does_not_undo_a_lower_mtu(net: Underlay) -> None:
    async with host_datapath(net) as (path, _):
        inside, late = net.place(), net.place()
        await path.attach(request(inside, "c1", "10.32.0.1/12"))
        with inside.running("sleep", "60"):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(path.set_mtu, 1300)
                await path.reconcile(listing=False)
        await path.attach(request(late, "c2", "10.32.0.2/12"))
        assert (link(inside, "ethwe")["mtu"], link(late, "ethwe")["mtu"]) == (1300, 1300)


async def test_detaching_a_missing_interface_succeeds(net: Underlay) -> None:
    async with host_datapath(net) as (path, host):
        inside = net.place()
        done = await path.attach(request(inside, "c1", "10.32.0.1/12"))
        host.place.run("ip", "link", "delete", done.host_interface)
        assert await path.attachments() == []
        await path.detach("c1", "ethwe")
        await path.detach("c1", "ethwe")
        await path.detach("never heard of", "")


async def test_scan_during_detach_does_not_restore_the_container(
    net: Underlay, monkeypatch: pytest.MonkeyPatch
) -> None:
    remove, has_listed = veth.remove, threading.Event()

    def remove_late(name: str, netlink: Netlink) -> bool:
        assert has_listed.wait(DEADLINE_S)
        return remove(name, netlink)

    async with host_datapath(net) as (path, _):
        before = path.counters()["neighbours"]
        await path.attach(request(net.place(), "c1", "10.32.0.1/12"))
        assert path.counters()["neighbours"] == before + 1
        monkeypatch.setattr(veth, "remove", remove_late)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(path.detach, "c1", "ethwe")
            await trio.testing.wait_all_tasks_blocked()
            assert len(await path.attachments()) == 1
            has_listed.set()
        assert path.counters()["neighbours"] == before


@pytest.mark.parametrize("is_detaching", [False, True])
async def test_concurrent_attaches_use_threads_only_during_a_detach(
    net: Underlay, monkeypatch: pytest.MonkeyPatch, is_detaching: bool
) -> None:
    attach, remove, has_attached = veth.attach, veth.remove, threading.Event()
    used_thread: list[bool] = []
    event_loop = threading.get_ident()

    def record_thread(spec: veth.VethPairSpec, netlink: Netlink, deferred: ExitStack) -> tuple[int, Attachment]:
        used_thread.append(threading.get_ident() != event_loop)
        return attach(spec, netlink, deferred)

    def remove_late(name: str, netlink: Netlink) -> bool:
        assert has_attached.wait(DEADLINE_S)
        return remove(name, netlink)

    monkeypatch.setattr(veth, "attach", record_thread)
    monkeypatch.setattr(veth, "remove", remove_late)
    async with host_datapath(net) as (path, _), trio.open_nursery() as nursery:
        if is_detaching:
            nursery.start_soon(path.detach, "c0", "ethwe")
            await trio.testing.wait_all_tasks_blocked()
        async with trio.open_nursery() as attaches:
            for number in (1, 2, 3):
                attaches.start_soon(path.attach, request(net.place(), f"c{number}", f"10.32.0.{number}/12"))
        has_attached.set()
        assert len(await path.attachments()) == 3
    assert used_thread == [is_detaching] * 3


async def test_a_container_stays_registered_if_its_detach_fails(net: Underlay, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> bool:
        raise NetlinkFailure("remove it", errno.EBUSY)

    async with host_datapath(net) as (path, _):
        before = path.counters()["neighbours"]
        await path.attach(request(net.place(), "c1", "10.32.0.1/12"))
        monkeypatch.setattr(veth, "remove", refuse)
        with pytest.raises(NetlinkFailure):
            await path.detach("c1", "ethwe")
        await path.attach(request(net.place(), "c2", "10.32.0.2/12"))
        assert path.counters()["neighbours"] == before + 2


async def test_a_hundred_attach_and_detach_cycles_leak_nothing(net: Underlay) -> None:
    async with host_datapath(net) as (path, host):
        inside = net.place()
        before = len(os.listdir("/proc/self/fd")), names(host.place), path.counters()["neighbours"]

        async def cycle(number: int) -> None:
            container, interface = f"c{number}", f"eth{number}"
            await path.attach(request(inside, container, f"10.32.1.{number}/12", interface=interface))
            await path.detach(container, interface)

        async with trio.open_nursery() as nursery:
            for number in range(1, 101):
                nursery.start_soon(cycle, number)
        assert names(inside) == ["lo"]
        assert (names(host.place), path.counters()["neighbours"]) == before[1:]

        async def are_few_files_open() -> bool:
            return len(os.listdir("/proc/self/fd")) <= before[0] + limits.KERNEL_JOBS

        await eventually(are_few_files_open)


@pytest.mark.parametrize("delay", [0, 0.0003, 0.001, 0.002, 0.005])
async def test_a_cancelled_attach_is_atomic(net: Underlay, delay: float) -> None:
    async with host_datapath(net) as (path, host):
        done = None
        with trio.move_on_after(delay):
            done = await path.attach(request(net.place(), "c1", "10.32.0.1/12"))
        assert len(await path.attachments()) == (done is not None)
        assert len(names(host.place)) == 4 + (done is not None)


def add_tentative_address(place: Place, device: str, address: str, dad_ms: int) -> None:
    """Delay an address's local route with duplicate address detection, as contention for the rtnl lock does."""
    place.run(
        "sh",
        "-ec",
        f"""sysctl -w net.ipv6.conf.all.accept_dad=1 net.ipv6.neigh.{device}.retrans_time_ms={dad_ms}
        sysctl -w net.ipv6.conf.{device}.router_solicitation_delay=0
        ip address add {address} dev {device}""",
    )


async def test_attach_and_expose_wait_for_local_routes(net: Underlay, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LOCAL_ROUTE_DEADLINE_S", DEADLINE_S)
    async with host_datapath(net) as (path, host):
        await path.attach(request(inside := net.place(), "c1", "fd00::1/64"))
        add_tentative_address(inside, "ethwe", "fd00::2/64", 500)
        await path.attach(request(inside, "c1", "fd00::2/64"))
        assert not list_pending_addresses(inside.run)

        add_tentative_address(host.place, "weave", "fd00::3/64", 500)
        await path.expose(parse_ip_interface("fd00::3/64"))
        assert not list_pending_addresses(host.place.run)


async def test_attach_warns_of_a_missing_local_route(net: Underlay, caplog: pytest.LogCaptureFixture) -> None:
    async with host_datapath(net) as (path, _):
        await path.attach(request(inside := net.place(), "c1", "fd00::1/64"))
        add_tentative_address(inside, "ethwe", "fd00::2/64", 60_000)
        await path.attach(request(inside, "c1", "fd00::2/64"))
        assert list_pending_addresses(inside.run) == {"fd00::2"}
        assert "cannot confirm the local routes" in caplog.text
