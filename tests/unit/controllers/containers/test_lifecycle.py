"""A container joins wholly or not at all, whenever its runtime gives up; what it begins to leave it can leave again."""

from dataclasses import replace
from functools import partial
from ipaddress import ip_address
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

from tests.unit.controllers.host import ME, MTU, FakeHost, cut_short, fake_host, spec
from weave.api.address_request import parse_address_requests
from weave.api.control import AttachSpec, DetachSpec
from weave.api.errors import Conflict
from weave.controllers.containers.lifecycle import GC_DEBOUNCE_S, GC_RESYNC_S
from weave.controllers.containers.records import read_assigned_addresses
from weave.errors import EnvironmentFailure, LocalError
from weave.model.addresses import parse_ip_interface
from weave.model.names import PeerName
from weave.net.model import AssignedAddresses, Endpoint
from weave.router.control import RouterControl

SOON_S = 1.0
THERE = PeerName("02:00:00:00:00:02")


async def test_an_attach_cancelled_at_any_step_leaves_nothing(autojump_clock: MockClock) -> None:
    async with fake_host() as made:
        before = await made.state()
        for steps in count():
            began = trio.current_time()
            if not await cut_short(lambda: made.containers.attach(spec(fqdns=["web.weave.local"])), steps):
                break
            assert await made.state() == before, steps
            assert trio.current_time() < began + SOON_S, steps
        assert steps > 5
        assert [item.container for item in made.containers.attachments()] == ["blue"]


async def test_an_interface_has_one_attachment_while_its_container_id_changes() -> None:
    """A controller that reads both attachments gets no further notification when the first one goes."""
    async with fake_host() as made, trio.open_nursery() as nursery:
        await made.containers.attach(spec("provisional"))
        nursery.start_soon(made.containers.change_container_id, "provisional", "ethwe", "blue", {})
        readings = set()
        while made.containers.attachments()[-1].container != "blue":
            await trio.lowlevel.checkpoint()
            readings.add(tuple(attachment.container for attachment in made.containers.attachments()))
        assert readings == {("provisional",), ("blue",)}


async def test_a_detach_in_progress_is_no_lost_interface() -> None:
    async with fake_host() as made:
        await made.containers.attach(replace(spec(), netns=Path("/proc/self/ns/net")))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(made.containers.detach, DetachSpec("blue"))
            while made.containers.attachments():
                assert list(made.containers.findings()) == []
                await trio.lowlevel.checkpoint()


async def test_an_attach_cancelled_while_the_controller_is_awaited_leaves_nothing(autojump_clock: MockClock) -> None:
    async with fake_host() as made:
        before = await made.state()
        made.kernel.admits = False
        with trio.move_on_after(SOON_S):
            await made.containers.attach(spec(fqdns=["web.weave.local"]))
        assert await made.state() == before


async def test_a_further_address_cancelled_at_any_step_leaves_the_container_as_it_was(
    autojump_clock: MockClock,
) -> None:
    async with fake_host() as made:
        await made.containers.attach(spec(fqdns=["web.weave.local"]))
        before = await made.state()
        more = spec("blue", "10.32.0.99/24", fqdns=["web.weave.local", "www.weave.local"])
        for steps in count():
            began = trio.current_time()
            if not await cut_short(lambda: made.containers.attach(more), steps):
                break
            assert await made.state() == before, steps
            assert trio.current_time() < began + SOON_S, steps
        assert [str(item) for item in made.kernel.inside["blue", "ethwe"]] == ["10.32.0.2/24", "10.32.0.99/24"]


async def test_a_further_address_cancelled_while_the_controller_is_awaited_leaves_the_container_as_it_was(
    autojump_clock: MockClock,
) -> None:
    async with fake_host() as made:
        await made.containers.attach(spec(fqdns=["web.weave.local"]))
        before = await made.state()
        made.kernel.admits = False
        with trio.move_on_after(SOON_S):
            await made.containers.attach(spec("blue", "10.32.0.99/24", fqdns=["www.weave.local"]))
        assert await made.state() == before


@pytest.mark.slow
async def test_what_waits_for_an_address_when_it_is_given_up_waits_no_longer(autojump_clock: MockClock) -> None:
    """Two address requests of one container, of which the second was never awaited."""
    async with fake_host() as made:
        for number in range(2, 255):
            await made.service.claim("full", parse_ip_interface(f"10.32.0.{number}/24"))
        began = trio.current_time()
        with trio.move_on_after(SOON_S):
            await made.containers.attach(spec("blue", "net:10.32.0.0/25", "net:10.32.0.128/25"))
        assert trio.current_time() == began + SOON_S
        assert made.service.view().pending_allocates == ()


async def test_a_detach_cancelled_at_any_step_is_done_or_can_be_asked_for_again(autojump_clock: MockClock) -> None:
    async with fake_host() as made:
        before = await made.state()
        for steps in count():
            await made.containers.attach(spec(fqdns=["web.weave.local"]))
            attached = await made.state()
            is_cut = await cut_short(lambda: made.containers.detach(DetachSpec("blue", "ethwe")), steps)
            assert await made.state() in (attached, before), steps
            await made.containers.detach(DetachSpec("blue", "ethwe"))
            assert await made.state() == before, steps
            if not is_cut:
                break


async def test_a_cancelled_address_removal_completes_or_can_be_retried(autojump_clock: MockClock) -> None:
    async with fake_host() as made:
        await made.containers.attach(spec(fqdns=["web.weave.local"]))
        before = await made.state()
        gone = DetachSpec("blue", "ethwe", parse_address_requests(["10.32.0.99/24"]))
        for steps in count():
            await made.containers.attach(spec("blue", "10.32.0.99/24"))
            attached = await made.state()
            is_cut = await cut_short(lambda: made.containers.detach(gone), steps)
            assert await made.state() in (attached, before), steps
            await made.containers.detach(gone)
            assert await made.state() == before, steps
            if not is_cut:
                break


@pytest.mark.parametrize("requests", [("10.32.0.7/16",), ("10.32.0.8/24", "10.32.0.8/16")])
async def test_an_address_with_two_prefix_lengths_is_refused(
    requests: tuple[str, ...], autojump_clock: MockClock
) -> None:
    async with fake_host() as made:
        await made.containers.attach(spec("blue", "10.32.0.7/24"))
        before = await made.state()
        with pytest.raises(Conflict, match="the same address with another prefix length"):
            await made.containers.attach(spec("blue", *requests))
        assert await made.state() == before


async def test_an_address_kept_with_another_prefix_length_is_not_released(autojump_clock: MockClock) -> None:
    """An earlier version let a container have both."""
    async with fake_host() as made:
        both = tuple(map(parse_ip_interface, ("10.32.0.7/24", "10.32.0.7/16")))
        made.kernel.inside["blue", "ethwe"] = both
        await made.containers.recovery.reconcile_after_restart()
        await made.containers.recovery.claim_orphaned_addresses()
        await made.containers.detach(DetachSpec("blue", "ethwe", parse_address_requests(["net:10.32.0.0/24"])))
        assert made.kernel.inside["blue", "ethwe"] == both[1:]
        assert len(made.service.lookup("blue")) == 1
        await made.containers.detach(DetachSpec("blue"))
        assert made.service.lookup("blue") == []


async def test_a_detach_that_failed_is_repeated(autojump_clock: MockClock) -> None:
    async with fake_host() as made:
        before = await made.state()
        await made.containers.attach(spec(fqdns=["web.weave.local"]))
        attached = await made.state()
        made.kernel.is_broken = True
        for _ in range(2):
            with pytest.raises(EnvironmentFailure, match="would not have it"):
                await made.containers.detach(DetachSpec("blue"))
            assert await made.state() == attached
        made.kernel.is_broken = False
        assert list(map(str, await made.containers.detach(DetachSpec("blue")))) == ["10.32.0.2/24"]
        assert await made.state() == before


async def test_detach_removes_an_unrecorded_veth(autojump_clock: MockClock) -> None:
    """Undoing an attachment may fail too."""
    async with fake_host() as made:
        before = await made.state()
        made.kernel.inside["blue", "eth0"] = (parse_ip_interface("10.32.0.7/24"),)
        await made.service.claim("blue/eth0", parse_ip_interface("10.32.0.7/24"))
        assert await made.containers.detach(DetachSpec("blue", "eth0")) == []
        assert await made.state() == before


async def test_a_container_that_ended_while_the_kernel_fails_is_forgotten_later(autojump_clock: MockClock) -> None:
    async with fake_host() as made:
        before = await made.state()
        await made.containers.attach(spec(fqdns=["web.weave.local"]))
        made.kernel.inside.clear()
        made.kernel.is_broken = True
        await made.containers.recovery.reconcile_after_restart()
        async with trio.open_nursery() as nursery:
            await nursery.start(made.containers.garbage_collector.run)
            await trio.sleep(GC_DEBOUNCE_S * 2)
            assert made.containers.attachments() != []
            made.kernel.is_broken = False
            await trio.sleep(GC_RESYNC_S * 2)
            assert await made.state() == before
            nursery.cancel_scope.cancel()


async def test_a_container_that_a_list_lacks_keeps_its_address_while_its_device_is_there(
    autojump_clock: MockClock,
) -> None:
    async with fake_host() as made, trio.open_nursery() as nursery:
        attached = await made.containers.attach(spec())
        key = attached.container, attached.interface
        made.kernel.unlisted.add(key)
        await nursery.start(made.containers.garbage_collector.run)
        await trio.sleep(GC_RESYNC_S * 3)
        assert made.containers.attachments() == [attached]
        del made.kernel.inside[key]
        await trio.sleep(GC_RESYNC_S * 2)
        assert made.containers.attachments() == []
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("mac", ["02:00:00:00:00:77", "02:00:00:00:00:99", ME])
async def test_a_mac_that_is_taken_is_refused_and_stays_whose_it_is(mac: str, autojump_clock: MockClock) -> None:
    async with fake_host() as made:
        await made.containers.attach(spec("first", mac="02:00:00:00:00:77"))
        made.remote.append(Endpoint("02:00:00:00:00:99", (), "far", "ethwe", THERE))
        before = await made.state()
        with pytest.raises(Conflict, match=f"{mac} is the MAC of"):
            await made.containers.attach(spec("blue", mac=mac))
        await made.containers.detach(DetachSpec("blue"))
        assert await made.state() == before
        await made.containers.attach(spec("first", mac="02:00:00:00:00:77"))
        assert await made.state() == before


async def test_of_two_that_come_with_one_mac_one_is_refused(autojump_clock: MockClock) -> None:
    async with fake_host() as made:
        refused: list[str] = []

        async def attach(container: str) -> None:
            try:
                await made.containers.attach(spec(container, mac="02:00:00:00:00:77"))
            except Conflict:
                refused.append(container)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(attach, "one")
            nursery.start_soon(attach, "other")
        [attached] = made.containers.attachments()
        assert {attached.container, *refused} == {"one", "other"}
        assert sorted(made.kernel.inside) == [(attached.container, "ethwe")]
        assert {attached.container} < {item.container for item in made.endpoint_publisher.local_endpoints()}


@pytest.mark.parametrize("taken", ["10.32.0.8/24", "192.0.2.8/24"])
async def test_an_address_in_use_on_another_host_is_refused(taken: str, autojump_clock: MockClock) -> None:
    async with fake_host() as made:
        await made.containers.attach(spec("first", taken))
        made.remote.append(Endpoint("02:00:00:00:00:99", (parse_ip_interface(taken),), "far", "ethwe", THERE))
        await made.containers.attach(spec("first", taken))
        await made.containers.detach(DetachSpec("first"))
        before = await made.state()
        for job in (
            partial(made.containers.attach, spec("blue", taken)),
            partial(made.exposure.expose, parse_address_requests([taken]), None, masquerade=True),
            partial(made.address_manager.claim, "blue", parse_ip_interface(taken)),
        ):
            with pytest.raises(Conflict, match=f"{taken[:-3]} is in use by far on {THERE}"):
                await job()
        assert await made.state() == before
        await made.containers.attach(spec("far", taken))


async def test_a_container_in_no_record_keeps_its_addresses_but_for_those_of_others(autojump_clock: MockClock) -> None:
    """The state file is older than it, or was lost; a container can give itself any address."""
    async with fake_host() as made:
        await made.service.claim("victim", parse_ip_interface("10.32.0.7/24"))
        made.remote.append(Endpoint("02:00:00:00:00:99", (parse_ip_interface("192.0.2.8/24"),), "far", "ethwe", THERE))
        made.kernel.inside["blue", "ethwe"] = tuple(
            map(parse_ip_interface, ("10.32.0.5/24", "10.32.0.7/24", "192.0.2.8/24", "192.0.2.9/24"))
        )
        await made.containers.recovery.reconcile_after_restart()
        assert "10.32.0.7" not in str(made.endpoint_publisher.local_endpoints())
        await made.containers.recovery.claim_orphaned_addresses()
        kept = tuple(map(parse_ip_interface, ("10.32.0.5/24", "192.0.2.9/24")))
        assert made.kernel.inside["blue", "ethwe"] == kept
        assert [item.addresses for item in made.containers.attachments()] == [kept]
        assert [item.addresses for item in made.endpoint_publisher.local_endpoints() if item.container == "blue"] == [
            kept
        ]
        assert made.service.lookup("blue") == list(kept)
        assert await read_assigned_addresses(made.store, made.copies) == {
            ("blue", "ethwe"): AssignedAddresses(made.containers.attachments()[0].mac, kept)
        }


async def test_the_names_of_a_container_live_as_long_as_its_last_interface(autojump_clock: MockClock) -> None:
    async with fake_host() as made:
        await made.name_registrar.add("unattached", "db.weave.local", ip_address("192.0.2.9"))
        before = await made.state()
        await made.containers.attach(spec(fqdns=["web.weave.local"]))
        await made.containers.attach(spec(interface="eth0", fqdns=["www.weave.local"]))
        await made.name_registrar.add("blue", "db.weave.local", ip_address("192.0.2.9"))
        await made.containers.detach(DetachSpec("blue", "eth0"))
        assert names(made, "blue") == ["db.weave.local.", "web.weave.local."]
        await made.containers.detach(DetachSpec("blue"))
        assert await made.state() == before


async def test_names_survive_an_interface_that_ended_while_no_router_ran(autojump_clock: MockClock) -> None:
    async with fake_host() as made:
        for interface in ("eth0", "eth1", "eth2"):
            await made.containers.attach(spec(interface=interface, fqdns=[f"{interface}.weave.local"]))
        await made.name_registrar.add("blue", "db.weave.local", ip_address("192.0.2.9"))
        del made.kernel.inside["blue", "eth0"], made.kernel.inside["blue", "eth2"]
        await made.containers.recovery.reconcile_after_restart()
        assert names(made, "blue") == ["db.weave.local.", "eth1.weave.local."]
        made.kernel.inside.clear()
        await made.containers.recovery.reconcile_after_restart()
        assert names(made, "blue") == []


async def test_a_name_that_was_removed_does_not_come_back(autojump_clock: MockClock) -> None:
    async with fake_host() as made:
        control = RouterControl(SimpleNamespace(core=made), on_stop=None)
        await made.containers.attach(spec(fqdns=["web.weave.local", "www.weave.local"]))
        await control.remove_dns_name("blue", "WEB.weave.local.", None)
        await made.containers.attach(spec("blue", "10.32.0.99/24", default_fqdn="blue.weave.local"))
        assert names(made, "blue") == ["www.weave.local."] * 2
        await control.remove_dns_name("blue", None, ip_address("10.32.0.99"))
        await made.containers.attach(spec(default_fqdn="blue.weave.local"))
        assert names(made, "blue") == ["www.weave.local."]
        await control.remove_dns_name(None, None, None)
        await made.containers.recovery.reconcile_after_restart()
        await made.containers.attach(spec(default_fqdn="blue.weave.local"))
        assert names(made, "blue") == []


@pytest.mark.parametrize(
    ("fqdns", "expected"), [([], ["blue.weave.local."]), (["web.weave.local"], ["web.weave.local."])]
)
async def test_its_own_name_is_that_of_a_new_container_without_another(
    fqdns: list[str], expected: list[str], autojump_clock: MockClock
) -> None:
    async with fake_host() as made:
        await made.containers.attach(spec(fqdns=fqdns, default_fqdn="blue.weave.local"))
        await made.containers.attach(spec(default_fqdn="blue.weave.local"))
        assert names(made, "blue") == expected


@pytest.mark.parametrize("changed", [spec(mac="02:00:00:00:00:78"), spec(mtu=1200)])
async def test_what_an_attached_container_cannot_become_is_refused(
    changed: AttachSpec, autojump_clock: MockClock
) -> None:
    async with fake_host() as made:
        await made.containers.attach(spec(mac="02:00:00:00:00:77"))
        before = await made.state()
        with pytest.raises(Conflict, match="detach it first"):
            await made.containers.attach(changed)
        await made.containers.attach(spec(mac="02:00:00:00:00:77", mtu=MTU))
        assert await made.state() == before


def names(made: FakeHost, container: str) -> list[str]:
    return [entry.fqdn for entry in made.record_store.entries() if entry.container == container]


async def test_nothing_is_given_away_while_another_machine_has_our_key(autojump_clock: MockClock) -> None:
    async with fake_host() as made:
        core = SimpleNamespace(is_local_peer_cloned=lambda: True)
        components = SimpleNamespace(local_peer=ME, mesh=SimpleNamespace(core=core), ipam=made.address_manager.ipam)
        control = RouterControl(SimpleNamespace(core=components), on_stop=None)
        with pytest.raises(Conflict, match=r"another machine runs with the key .*--force"):
            await control.hand_over_ranges()
        assert made.service.view().owners[0].peer == ME
        core.is_local_peer_cloned = lambda: False
        await control.hand_over_ranges()


@pytest.mark.parametrize(("ident", "instead"), [("weave:expose", "weave hide"), ("weave:extern", "weave dns rm")])
async def test_what_is_no_container_is_not_treated_as_one(ident: str, instead: str, autojump_clock: MockClock) -> None:
    async with fake_host() as made:
        components = SimpleNamespace(address_manager=made.address_manager)
        control = RouterControl(SimpleNamespace(core=components), on_stop=None)
        before = await made.state()
        assert made.service.owned() == {"weave:expose": list(made.kernel.bridge)}
        for job in (
            partial(made.containers.attach, spec(ident)),
            partial(made.containers.detach, DetachSpec(ident)),
            partial(control.release, ident, None),
            partial(control.release, ident, next(iter(made.kernel.bridge)).ip),
        ):
            with pytest.raises(LocalError, match=f"{ident} is not a container.*{instead}"):
                await job()
        assert await made.state() == before


@pytest.mark.parametrize("address", ["10.32.0.0/24", "10.32.0.255/24", "192.0.2.255/24"])
async def test_an_address_that_neighbours_take_for_broadcast_is_refused(
    address: str, autojump_clock: MockClock
) -> None:
    async with fake_host() as made:
        before = await made.state()
        with pytest.raises(LocalError, match="broadcast address"):
            await made.containers.attach(spec("blue", address))
        assert await made.state() == before
        await made.containers.attach(spec("blue", "192.0.2.255/31"))
