"""A backend of an external IP needs SNAT soon after its default route has left weave."""

from dataclasses import replace

import pytest
import trio
from trio.testing import MockClock

from tests.unit.features.traffic.services.test_exhaustion import SHOP, WEB, succeed
from weave.api.services import HealthCheck
from weave.features.traffic.services.backends import local_backends
from weave.model.addresses import parse_address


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
    assert backends.take_changed_backends(lambda *_: False)["shop"][0].needs_masquerade
