"""A backend of an external IP needs SNAT soon after its default route has left weave."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

from tests.unit.traffic.services.test_exhaustion import SHOP, WEB, succeed
from weave.api.traffic.services import HealthCheck
from weave.controllers.networks.registry import DOCKER_PREFIX
from weave.model.addresses import parse_address
from weave.model.containers.runtime_containers import HeldContainer
from weave.traffic.services.backends import local_backends
from weave.traffic.services.gossip import Backend, BackendState
from weave.traffic.services.replies.controller import ReplyRouteController, select_backends


@pytest.mark.parametrize("check", [HealthCheck("tcp", 80), HealthCheck("none")], ids=str)
async def test_a_changed_default_route_is_detected_within_seconds(
    check: HealthCheck, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def routes_through_weave(*_: object) -> bool:
        return trio.current_time() < 1

    monkeypatch.setattr(local_backends, "run_health_check", succeed)
    monkeypatch.setattr(local_backends, "routes_through_weave", routes_through_weave)
    shop = replace(SHOP, spec=replace(SHOP.spec, health_check=check), external_ips=(parse_address("192.0.2.50"),))
    backends = local_backends.LocalBackendTracker()
    backends.select_backends(["shop"], {"shop": shop}, [WEB], lambda _: ["web"])
    while backends.next_check_at < 8:
        await trio.sleep_until(backends.next_check_at)
        await backends.run_due_health_checks(None, lambda: None)
    assert backends.take_changed_backends(lambda *_: False, {})["shop"][0].needs_masquerade


@pytest.mark.parametrize(
    ("is_adopted", "kind", "needs_snat"),
    [(False, "veth", False), (False, "wireguard", True), (True, "veth", True)],
    ids=["routes not added yet", "VPN client", "upgrade before the sync"],
)
async def test_a_docker_backend_needs_snat_only_if_it_cannot_use_reply_routes(
    is_adopted: bool, kind: str, needs_snat: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def find_output_device(*_: object) -> object:
        return SimpleNamespace(name="other0", kind=kind)

    monkeypatch.setattr(local_backends, "run_health_check", succeed)
    monkeypatch.setattr(local_backends, "find_output_device", find_output_device)
    web, shop = replace(WEB, network=f"{DOCKER_PREFIX}1"), replace(SHOP, external_ips=(parse_address("192.0.2.50"),))
    replies = ReplyRouteController([], tuple, lambda: [web] if is_adopted else [])
    await replies.adopt()
    backends = local_backends.LocalBackendTracker(replies.state_of)
    backends.select_backends(["shop"], {"shop": shop}, [web], lambda _: ["web"])
    replies.set_backends(select_backends(backends.list_backends()))
    await backends.run_due_health_checks(None, lambda: None)
    assert backends.take_changed_backends(lambda *_: False, {})["shop"][0].needs_masquerade == needs_snat


def test_a_held_backend_stays_a_last_resort_until_its_successor_is_up() -> None:
    own, diverted, down = map(parse_address, ("10.32.0.5", "10.32.0.6", "10.32.0.7"))
    held = [HeldContainer({own: diverted, down: down}, frozenset())]
    waiting, draining = Backend(diverted, BackendState.UP, is_paused=True), Backend(own, BackendState.DRAINING)
    published = (Backend(own, BackendState.UP), Backend(down, BackendState.DOWN))
    for attached, expected in (
        ([draining], (draining, waiting)),
        ([], (waiting,)),
        ([Backend(diverted, BackendState.STARTING)], (waiting,)),
        ([Backend(diverted, BackendState.UP)], (Backend(diverted, BackendState.UP),)),
    ):
        published = local_backends.retain_held_backends(attached, published, held)
        assert published == expected
    assert local_backends.retain_held_backends([], [waiting], []) == ()
