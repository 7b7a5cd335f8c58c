"""No planned event resets an open connection."""

import pytest

from tests.lab.world import LAB
from tests.system import invariants
from tests.system.deployment import deployment
from tests.system.maintenance import Maintenance
from tests.system.matrix import Setup

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.variant, pytest.mark.needs("bird")]


@pytest.mark.parametrize(
    "setup",
    [Setup(egress=True, br_netfilter=True, forward_drop=True), Setup(egress=True, strict_rp_filter=True)],
    ids=["br_netfilter", "rp_filter"],
)
def test_open_connections_survive_planned_events(setup: Setup) -> None:
    with deployment(setup) as site:
        maintenance = Maintenance(site)
        maintenance.prepare()
        maintenance.open_connections()
        for name, event in maintenance.events.items():
            event()
            broken = maintenance.broken_connections()
            assert not broken, "\n".join([f"after the event: {name}", *broken])
        assert list(invariants.tracebacks(site.lab)) == []
