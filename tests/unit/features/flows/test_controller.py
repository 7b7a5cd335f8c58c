"""A router with `--no-flows` counts nothing."""

import pytest
import trio
from trio.testing import MockClock

from tests.unit.mesh.loopback import make_service
from tests.unit.nft.fake_kernel import FakeKernel
from weave.features.flows.controller import FlowController
from weave.features.flows.probes import ProbeLog
from weave.nft import managed
from weave.nft.table import TableSchema


@pytest.mark.parametrize(("table", "deletions"), [(TableSchema(), 1), (None, 0)])
async def test_no_flows_deletes_the_table_of_the_previous_router(
    monkeypatch: pytest.MonkeyPatch,
    nursery: trio.Nursery,
    autojump_clock: MockClock,
    table: TableSchema | None,
    deletions: int,
) -> None:
    kernel = FakeKernel()
    kernel.actual = table
    monkeypatch.setattr(managed, "host_nftables", lambda: kernel)
    await nursery.start(FlowController(make_service("me"), "h1", None, "weave.local", tuple, ProbeLog()).run)
    assert "".join(kernel.log).count("delete table bridge weave_flows") == deletions
