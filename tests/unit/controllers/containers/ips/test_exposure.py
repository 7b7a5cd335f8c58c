"""The host is exposed wholly or not at all, and hiding one address leaves what others need."""

from itertools import count
from pathlib import Path

import pytest
import trio
import trio.testing
from trio.testing import MockClock

from store.memory import MemoryStore
from tests.unit.controllers.host import FakeHost, FakeKernel, attachment_copies, cut_short, fake_host, fake_router
from weave.api.address_request import DEFAULT_REQUEST, parse_address_requests
from weave.api.errors import Conflict
from weave.controllers.containers.ips.exposure import GatewayPurpose
from weave.errors import EnvironmentFailure, LocalError
from weave.model.addresses import IPInterface, parse_ip_interface
from weave.model.names import PeerName
from weave.net.model import Endpoint

OWN = parse_ip_interface("10.32.0.1/24")
"""The bridge's own address."""
NEW = parse_address_requests(["10.32.0.50/24", "10.32.1.60/24"])
SOON_S = 1.0
THERE = PeerName("02:00:00:00:00:02")


async def expose(
    made: FakeHost, *addresses: str, fqdn: str | None = None, masquerade: bool = True
) -> list[IPInterface]:
    return await made.exposure.expose(
        parse_address_requests(addresses) or (DEFAULT_REQUEST,), fqdn, masquerade=masquerade
    )


@pytest.mark.parametrize("fqdn", ["no name at all.weave.local", "h1.example.com", "", "."])
async def test_a_name_that_cannot_be_is_refused_before_anything_is_done(fqdn: str, autojump_clock: MockClock) -> None:
    async with fake_host() as made:
        before = await made.state()
        for addresses in ((), ("10.32.0.50/24",)):
            with pytest.raises(LocalError):
                await expose(made, *addresses, fqdn=fqdn)
            assert await made.state() == before


async def test_what_the_kernel_refuses_is_undone_wholly(autojump_clock: MockClock) -> None:
    async with fake_host() as made:
        await expose(made, "10.32.0.50/24", masquerade=False)
        before = await made.state()
        made.kernel.refuses = parse_ip_interface("10.32.0.60/24")
        with pytest.raises(EnvironmentFailure, match="cannot have"):
            await expose(made, "net:default", "10.32.0.50/24", "10.32.1.7/24", "10.32.0.60/24", fqdn="h1")
        assert await made.state() == before


async def test_exposing_that_is_cancelled_at_any_step_is_undone(autojump_clock: MockClock) -> None:
    async with fake_host() as made:
        received: list[list[IPInterface]] = []
        made.exposure.on_bridge_addresses_published.subscribe(lambda addresses: received.append(sorted(addresses)))
        before = await made.state()
        for steps in count():
            began = trio.current_time()
            if not await cut_short(lambda: made.exposure.expose(NEW, "h1.weave.local", masquerade=True), steps):
                break
            assert await made.state() == before, steps
            assert trio.current_time() < began + SOON_S, steps
            assert received[-1:] in ([], [[OWN]]), steps
        assert steps > 5
        assert received[-1] == sorted(made.kernel.bridge)


async def test_an_address_that_containers_now_depend_on_is_kept(autojump_clock: MockClock) -> None:
    """The host waits for a second address; the first is made the bridge's own before the wait is given up."""
    async with fake_host(has_bridge=False) as made:
        for number in range(128, 255):
            await made.service.claim("full", parse_ip_interface(f"10.32.0.{number}/24"))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(expose, made, "net:default", "net:10.32.0.128/25")
            await trio.testing.wait_all_tasks_blocked()
            assert await made.address_manager.ensure_bridge_ip() == OWN
            nursery.cancel_scope.cancel()
        assert made.kernel.bridge == {OWN}
        assert made.service.lookup("weave:expose") == [OWN]


async def test_a_subnet_is_masqueraded_until_the_last_that_wants_it_is_hidden(autojump_clock: MockClock) -> None:
    async with fake_host() as made:
        before = await made.state()
        await expose(made, "10.32.0.50/24", "10.32.0.60/24", fqdn="h1.weave.local")
        await expose(made)
        await made.exposure.unexpose(parse_address_requests(["10.32.0.50/24"]))
        assert made.kernel.masqueraded == {OWN.network}
        await made.exposure.unexpose(parse_address_requests(["10.32.0.60/24"]))
        assert made.kernel.masqueraded == {OWN.network}
        await made.exposure.unexpose(())
        assert await made.state() == before


async def test_the_same_address_with_another_length_is_refused(autojump_clock: MockClock) -> None:
    async with fake_host() as made:
        await expose(made, "192.0.2.7/24")
        before = await made.state()
        for again in ("192.0.2.7/16", "10.32.0.1/16"):
            with pytest.raises(Conflict, match="the same address with another prefix length"):
                await expose(made, again)
        assert await made.state() == before


async def test_after_a_lost_state_the_bridge_keeps_what_can_be_claimed_of_the_range(autojump_clock: MockClock) -> None:
    async with fake_host(has_bridge=False) as made:
        await made.service.claim("blue", parse_ip_interface("10.32.0.7/24"))
        made.remote.append(Endpoint("02:00:00:00:00:99", (parse_ip_interface("10.32.0.8/24"),), "far", "ethwe", THERE))
        made.kernel.bridge = {OWN, *map(parse_ip_interface, ("10.32.0.7/24", "10.32.0.8/24", "192.0.2.9/24"))}
        made.kernel.own, made.kernel.lent = None, {OWN}
        await made.exposure.restore_addresses()
        await made.exposure.claim_orphaned_addresses()
        assert made.kernel.bridge == {OWN, parse_ip_interface("192.0.2.9/24")}
        assert made.kernel.masqueraded == set()
        assert [item.addresses for item in made.endpoint_publisher.local_endpoints()] == [(OWN,)]
        assert made.service.lookup("weave:expose") == [OWN]
        assert await made.address_manager.ensure_bridge_ip() == OWN
        assert made.service.lookup("blue") == [parse_ip_interface("10.32.0.7/24")]


async def test_an_address_that_a_person_gave_the_bridge_is_left_alone(autojump_clock: MockClock) -> None:
    async with fake_host() as made:
        by_hand = parse_ip_interface("10.32.0.99/24")
        made.kernel.bridge.add(by_hand)
        made.kernel.own = None
        await made.exposure.restore_addresses()
        await made.exposure.claim_orphaned_addresses()
        assert (made.kernel.bridge, made.kernel.own) == ({OWN, by_hand}, {OWN})
        assert [item.addresses for item in made.endpoint_publisher.local_endpoints()] == [(OWN,)]
        assert made.service.lookup("weave:expose") == [OWN]


async def test_a_vip_gateway_opens_nothing_and_leaves_nothing(autojump_clock: MockClock) -> None:
    subnet = parse_ip_interface("10.32.0.129/25").network
    async with fake_host() as made:
        before = await made.state()
        await made.exposure.ensure_gateway(GatewayPurpose.VIP, subnet)
        assert made.exposure.bridge_subnets >= {subnet}
        assert not made.exposure.is_exposed
        assert not made.exposure.is_masquerading
        await made.exposure.remove_vip_gateway(subnet)
        assert await made.state() == before


@pytest.mark.parametrize("hides_first", [False, True])
async def test_an_ip_stays_while_it_is_exposed_or_a_vip_gateway(hides_first: bool, autojump_clock: MockClock) -> None:
    subnet = parse_ip_interface("10.32.0.129/25").network
    async with fake_host() as made:
        await expose(made, f"net:{subnet}")
        await made.exposure.ensure_gateway(GatewayPurpose.VIP, subnet)
        steps = [lambda: made.exposure.unexpose(()), lambda: made.exposure.remove_vip_gateway(subnet)]
        await steps[not hides_first]()
        assert subnet in made.exposure.bridge_subnets
        await steps[hides_first]()
        assert subnet not in made.exposure.bridge_subnets


@pytest.mark.parametrize("has_become_primary", [False, True])
async def test_a_restart_does_not_change_whether_the_ip_of_a_removed_gateway_stays(
    has_become_primary: bool, tmp_path: Path, autojump_clock: MockClock
) -> None:
    state = MemoryStore(), FakeKernel(), attachment_copies(tmp_path / "weave.sock")
    async with fake_router(*state, has_bridge=False) as made:
        await made.exposure.ensure_gateway(GatewayPurpose.VIP, OWN.network)
        if has_become_primary:
            await made.address_manager.ensure_bridge_ip()
    async with fake_router(*state, has_bridge=False) as made:
        await made.exposure.restore_addresses()
        await made.exposure.remove_vip_gateway(OWN.network)
        assert bool(made.exposure.bridge_subnets) is has_become_primary
