"""The guard reads the kernel only if a host with policies may have lost its rules."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio
import trio.testing

from weave.controllers.containers.foreign_interfaces import ForeignInterfaceTracker
from weave.features.policy.policy_guard import controller
from weave.netlink.codec import KernelReply
from weave.netlink.netfilter.nftables import (
    NFNL_SUBSYS_NFTABLES,
    NFPROTO_BRIDGE,
    NFT_MSG_DELSETELEM,
    NFT_MSG_DELTABLE,
    NFT_MSG_DESTROYTABLE,
    get_table,
)
from weave.nft.kernel import Watcher
from weave.system.reconciler import running_reconcilers


class FakeNftables:
    def __init__(self) -> None:
        self.watchers: list[Watcher] = []

    @contextmanager
    def subscribe(self, watcher: Watcher) -> Iterator[None]:
        self.watchers.append(watcher)
        yield

    async def dispatch_notifications(self) -> None:
        await trio.sleep_forever()


def change(message: int, table: str = "weave-npc") -> list[KernelReply]:
    return [KernelReply(NFNL_SUBSYS_NFTABLES << 8 | message, 0, 0, get_table(NFPROTO_BRIDGE, table).body)]


@pytest.mark.parametrize("has_policies", [False, True])
@pytest.mark.parametrize(
    ("notifications", "is_deletion"),
    [
        (None, True),
        (change(NFT_MSG_DELTABLE), True),
        (change(NFT_MSG_DESTROYTABLE), True),
        (change(NFT_MSG_DELTABLE, "filter"), False),
        (change(NFT_MSG_DELSETELEM), False),
    ],
)
async def test_only_a_deletion_on_a_host_with_policies_triggers_a_check(
    autojump_clock: trio.testing.MockClock,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    notifications: list[KernelReply] | None,
    is_deletion: bool,
    has_policies: bool,
) -> None:
    nftables = FakeNftables()
    monkeypatch.setattr(controller, "host_nftables", lambda: nftables)
    monkeypatch.setattr(controller, "has_policy_admission_table", lambda: True)
    guard = controller.PolicyFailClosedGuard(
        tmp_path / "weave.db", ForeignInterfaceTracker("weave", list, lambda: None), trio.lowlevel.checkpoint
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(guard.component.tasks[0])
        await guard.set_npc_required(is_required=has_policies)
        nftables.watchers[0](notifications)
        await trio.sleep(2 * controller.FLUSH_DEBOUNCE_S)
        assert running_reconcilers()[0].reconcile_count == 1 + (has_policies and is_deletion)
        nursery.cancel_scope.cancel()
