"""A single host. tests/sim/test_notify.py has the tests with several hosts."""

from itertools import pairwise

import pytest
import trio
from trio.testing import MockClock

from tests.sim.notify import Site
from tests.unit.codes.assertions import assert_replayed
from weave.api.diagnosis.severity import WARNING


async def test_a_lone_sender_retries_with_backoff_and_has_a_finding(
    nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    site = Site(1, 1, nursery)
    [host] = site.hosts
    await site.start()
    await site.add_receiver()
    host.has_uplink = False
    host.set_database(has_crashed=True)
    await site.run(1100)
    intervals = [later - earlier for earlier, later in pairwise(site.failed_at)]
    assert intervals == pytest.approx([20, 40, 80, 160, 300, 300], abs=3)
    assert_replayed("notification-failed", WARNING, host.registry.components[-1].warnings())
    host.has_uplink = True
    [message] = await site.run(300)
    assert message.lines[0].startswith(f"BROKEN on {host.ip}")
    assert host.registry.components[-1].warnings() == []
