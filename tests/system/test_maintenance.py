"""No planned event resets an open connection."""

from pathlib import Path

import pytest

from tests.lab.releases import LAST_RELEASE, weave_release
from tests.lab.world import LAB
from tests.system import invariants
from tests.system.deployment import deployment
from tests.system.maintenance import Maintenance
from tests.system.matrix import Setup

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.timeout(900), pytest.mark.needs("bird")]


@pytest.mark.parametrize(
    "setup",
    [
        pytest.param(Setup(egress=True, strict_rp_filter=True), id="rp_filter"),
        pytest.param(
            Setup(egress=True, br_netfilter=True, forward_drop=True), id="br_netfilter", marks=pytest.mark.variant
        ),
    ],
)
def test_open_connections_survive_planned_events(setup: Setup, tmp_path: Path) -> None:
    with deployment(setup, weave_release(LAST_RELEASE, tmp_path)) as site:
        maintenance = Maintenance(site)
        maintenance.prepare()
        maintenance.open_connections()
        for name, event in maintenance.events.items():
            event()
            broken = maintenance.broken_connections()
            assert not broken, "\n".join([f"after the event: {name}", *broken])
        assert list(invariants.tracebacks(site.lab)) == []
