"""The phases of a replacement that starts first, its failures, and the handover of IPs."""

from dataclasses import replace

import pytest
import trio

from tests.unit.runtimes.docker.replacement_host import LABELS, PERMANENT_IP, docker_host, finish
from weave.api.errors import Conflict
from weave.api.replacements import Order, Phase
from weave.errors import EnvironmentFailure
from weave.model.addresses import parse_address, parse_ip_interface
from weave.net.model import Endpoint
from weave.runtimes.docker.replacement.state import Replacement

STOPPING = Replacement(
    old="old", new="new", phase=Phase.STOPPING, ports=frozenset({80}), name="web", addresses=(PERMANENT_IP,)
)


async def test_updates_pass_on_the_name_the_permanent_ip_and_one_former_ip(monkeypatch, autojump_clock) -> None:
    async with docker_host(monkeypatch) as host:
        for number in (6, 7, 8):
            await host.start(f"c{number}", f"web-{number}", f"10.32.0.{number}/24")
            assert await host.replace("web", f"web-{number}") == ""
        assert host.names == {"c8": "web"}
        assert host.list_ips("c8") == [{"10.32.0.5/24", "10.32.0.7/24", "10.32.0.8/24"}]
        assert host.networks.previous_addresses.list_previous_ips("web") == [parse_address("10.32.0.8"), PERMANENT_IP]


@pytest.mark.parametrize(
    ("primary_ips", "expected"),
    [
        (["10.32.0.6/24", "10.32.0.71/26"], [{"10.32.0.5/24", "10.32.0.6/24"}, {"10.32.0.70/26", "10.32.0.71/26"}]),
        (["10.32.0.6/24"], [{"10.32.0.5/24", "10.32.0.6/24"}]),
    ],
    ids=["same networks", "left the isolated network"],
)
async def test_an_ip_stays_in_its_network_although_the_common_subnet_contains_it(
    primary_ips: list[str], expected: list[set[str]], monkeypatch, autojump_clock
) -> None:
    async with docker_host(monkeypatch) as host:
        await host.start("old", "web", "10.32.0.5/24", "10.32.0.70/26")
        await host.start("new", "web-2", *primary_ips)
        assert await host.replace("old", "new") == ""
        assert host.list_ips("new") == expected


async def test_an_ip_from_another_host_passes_through_later_updates(monkeypatch, autojump_clock) -> None:
    async with docker_host(monkeypatch) as host:
        for _ in range(2):
            async with host.router() as controller:
                await controller.inherit_ips("web", [*map(parse_address, ("10.32.0.40", "10.32.0.70"))])
        assert host.list_ips("old") == [{"10.32.0.5/24", "10.32.0.40/24"}]
        for number in (6, 7):
            await host.start(f"c{number}", f"web-{number}", f"10.32.0.{number}/24")
            assert await host.replace("web", f"web-{number}") == ""
        assert host.list_ips("c7") == [{"10.32.0.40/24", "10.32.0.6/24", "10.32.0.7/24"}]


async def test_an_ip_that_is_in_use_is_not_inherited(monkeypatch, autojump_clock) -> None:
    async with docker_host(monkeypatch) as host:
        await host.start("other", "other", "10.32.0.40/24")
        async with host.router() as controller:
            with pytest.raises(Conflict):
                await controller.inherit_ips("web", [parse_address("10.32.0.40")])
            assert not controller.claims.pending
        store = host.networks.previous_addresses
        assert (store.list_previous_ips("web"), store.list_inherited_ips()) == ([PERMANENT_IP], set())


async def test_a_router_that_restarts_before_the_rename_keeps_the_permanent_ip(monkeypatch, autojump_clock) -> None:
    async with docker_host(monkeypatch) as host:
        await host.start("new", "web-2", "10.32.0.6/24")
        await host.call("POST", "containers", "old", "stop")
        await host.call("DELETE", "containers", "old")
        store = host.networks.previous_addresses
        async with host.router(STOPPING) as controller:
            await store.release_previous_ips("web")  # the driver's first resync finds no container of this name
            assert await finish(controller) == ""
        assert (host.names, store.list_inherited_ips()) == ({"new": "web"}, {PERMANENT_IP})


async def test_an_abort_after_a_router_restart_deletes_the_table_in_the_old_container(
    monkeypatch, autojump_clock
) -> None:
    async with docker_host(monkeypatch) as host:
        await host.start("new", "web-2", "10.32.0.6/24")
        await host.resume(replace(STOPPING, phase=Phase.ABORTING))
        assert host.scripts == ["table inet weave_drain\ndelete table inet weave_drain\n"]


async def test_a_new_container_is_stopped_also_if_nft_fails(monkeypatch, autojump_clock) -> None:
    async with docker_host(monkeypatch) as host:
        await host.start("new", "web-2", "10.32.0.6/24")
        host.is_nft_broken = True
        assert await host.replace("old", "new") == "nft has failed"
        assert host.states == {"old": "running", "new": "exited"}


@pytest.mark.parametrize("old_state", ["running", "exited"])
async def test_the_old_container_runs_if_the_new_container_is_gone(old_state: str, monkeypatch, autojump_clock) -> None:
    async with docker_host(monkeypatch) as host:
        if old_state == "exited":
            await host.stop("old")
        assert await host.resume(STOPPING) == "the new container is removed"
        assert host.states == {"old": "running"}


async def test_the_router_starts_the_new_container(monkeypatch, autojump_clock) -> None:
    async with docker_host(monkeypatch) as host:
        host.create("new", "web-2")
        assert await host.replace("old", "new", order=Order.START_FIRST) == ""
        assert (host.names, host.list_ips("new")) == ({"new": "web"}, [{"10.32.0.5/24", "10.32.0.6/24"}])


async def test_a_claim_outlasts_a_partition_and_the_router(monkeypatch, autojump_clock) -> None:
    address = parse_ip_interface("10.32.0.40/24")
    async with docker_host(monkeypatch) as host:
        host.remote_endpoints = [Endpoint("mac", (address,), "predecessor", "ethwe0", None, LABELS)]
        async with host.router() as controller:
            with pytest.raises(EnvironmentFailure, match="has not released"):
                await controller.inherit_ips("web", [address.ip])
        async with host.router() as controller:
            await trio.sleep(200)
            assert controller.claims.pending == {"web": (address.ip,)}
            host.remote_endpoints = []
            await controller.claims.wait("web")
        assert host.list_ips("old") == [{"10.32.0.5/24", "10.32.0.40/24"}]
