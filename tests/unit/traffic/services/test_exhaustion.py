"""A router that runs out of descriptors does not blame a backend."""

from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from tests.unit.descriptors import free_descriptors
from weave.api.control import ContainerAttachment
from weave.api.traffic.services import HealthCheck, ServicePort, ServiceSpec
from weave.model.addresses import parse_address, parse_ip_interface
from weave.system.daemon.resources import OutOfResources
from weave.traffic.services.backends import local_backends
from weave.traffic.services.gossip import BackendState, Service
from weave.traffic.vip.kernel.container_route import routes_through_weave

WEB = ContainerAttachment(
    "web", "lo", "00:00:00:00:00:00", (parse_ip_interface("127.0.0.1/8"),), 1500, Path("/proc/self/ns/net")
)
SHOP = Service(
    ServiceSpec("shop", (ServicePort(80, 80),), "web", HealthCheck("tcp", 80)), (parse_ip_interface("127.0.0.2/8"),)
)


async def succeed(*_: object) -> str:
    return ""


async def test_a_backend_stays_up_while_its_health_check_cannot_run(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    backends = local_backends.LocalBackendTracker()
    backends.select_backends(["shop"], {"shop": SHOP}, [WEB], lambda _: ["web"])
    with monkeypatch.context() as patch:
        patch.setattr(local_backends, "run_health_check", succeed)
        await backends.run_due_health_checks(None, lambda: None)
    with free_descriptors(0):
        for _ in range(5):
            await trio.sleep_until(backends.next_check_at)
            await backends.run_due_health_checks(None, lambda: None)
    assert [backend.state for backend in backends.take_changed_backends(lambda *_: False, {})["shop"]] == [
        BackendState.UP
    ]
    assert caplog.messages == ["health check postponed"]


async def test_a_route_lookup_that_cannot_run_has_no_result() -> None:
    with free_descriptors(0), pytest.raises(OutOfResources):
        await routes_through_weave(WEB, parse_address("127.0.0.2"))
