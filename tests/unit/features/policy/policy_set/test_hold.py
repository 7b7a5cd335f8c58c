"""Only a host that has missed a change is held, and only until it enforces the change."""

from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from store import MemoryStore
from tests.unit.codes.assertions import assert_replayed
from tests.unit.features.policy.policy_set.replicas import REMOTE, make_replica
from tests.unit.mesh.loopback import make_service
from tests.unit.nft.fake_kernel import FakeKernel
from weave.api.diagnosis.severity import BROKEN
from weave.api.policy_set import ENFORCE_TIMEOUT_S
from weave.controllers.synced import InitialGossipSync
from weave.features.policy.policy_set.gossip import ReplicaSummary, decode_summary
from weave.features.policy.policy_set.hold.controller import PolicyHoldController
from weave.features.policy.policy_set.hold.state import (
    HeldAddress,
    Lag,
    PeerStatus,
    can_confirm,
    update_held,
    update_lags,
)
from weave.features.policy.policy_set.hold.storage import TABLE, LagStorage
from weave.features.policy.policy_set.state import Author, PolicySet, apply_change
from weave.model.addresses import ip_address, ip_interface
from weave.net.model import Endpoint

OLD = apply_change(PolicySet(), {"db": "old"}, Author(1, "h1"), 0)
NEW = apply_change(OLD, {"db": "new"}, Author(1, "h1"), 0)
DB = ip_address("10.40.0.1")
MISSED = Lag(OLD, has_missed_change=True, held=frozenset({HeldAddress(DB, is_ingress=True)}))


def status(policies: PolicySet, *, enforced: bool = True, away: bool = False, complete: bool = True) -> PeerStatus:
    return PeerStatus(ReplicaSummary(policies.version, policies.digest, complete, is_enforced=enforced), away)


@pytest.mark.parametrize(
    ("lag", "peer", "previous", "is_overdue", "expected"),
    [
        pytest.param(None, status(OLD), OLD, False, Lag(OLD), id="ordinary edit"),
        pytest.param(None, status(NEW, enforced=False, away=True), NEW, True, None, id="restart"),
        pytest.param(None, status(PolicySet(), complete=False), NEW, True, None, id="new host"),
        pytest.param(None, status(PolicySet()), NEW, False, Lag(PolicySet(), True), id="joins with containers"),
        pytest.param(None, PeerStatus(None, True), OLD, False, Lag(OLD, True), id="forgotten by the mesh"),
        pytest.param(Lag(OLD), status(OLD, away=True), NEW, False, Lag(OLD, True), id="partition"),
        pytest.param(Lag(OLD), status(OLD), NEW, True, Lag(OLD, True), id="undetected partition"),
        pytest.param(MISSED, status(NEW, enforced=False), NEW, False, MISSED, id="received"),
        pytest.param(MISSED, status(NEW), NEW, False, None, id="enforced"),
    ],
)
def test_lag(lag: Lag | None, peer: PeerStatus, previous: PolicySet, is_overdue: bool, expected: Lag | None) -> None:
    lags = update_lags({REMOTE: lag} if lag else {}, {REMOTE: peer}, previous, NEW, is_overdue=is_overdue)
    assert lags.get(REMOTE) == expected


@pytest.mark.parametrize("feature", [None, False, [1, b"", True, True, False, 7]])
def test_kubernetes_nodes_and_wiped_hosts_are_not_held(feature: object) -> None:
    assert not can_confirm(decode_summary(feature))


def test_an_ip_stays_held_until_another_container_has_it() -> None:
    assert (update_held(MISSED, set(), set()), update_held(MISSED, set(), {DB}).held) == (MISSED, set())


async def test_a_hold_outlasts_a_restart_and_leaves_no_rows() -> None:
    await LagStorage(store := MemoryStore()).save({REMOTE: MISSED})
    restarted = LagStorage(store)
    assert await restarted.load() == {REMOTE: MISSED}
    await restarted.save({})
    assert not await store.read(TABLE)


class NpcThatSelectsDb:
    async def query(self, _path: str, _body: object) -> object:
        return {"ingress": ["db"], "egress": []}


async def test_a_lasting_hold_is_broken_until_a_rollback(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    kernel = FakeKernel()
    monkeypatch.setattr("weave.nft.managed.host_nftables", lambda: kernel)
    replica = make_replica(tmp_path, mesh := make_service("h1"))
    npc: Any = NpcThatSelectsDb()
    hold = PolicyHoldController(
        mesh,
        replica,
        npc,
        LagStorage(MemoryStore()),
        InitialGossipSync(REMOTE, expects_peers=False),
        members=lambda: {REMOTE: "h2"},
        remote_endpoints=lambda: [Endpoint("", (ip_interface(f"{DB}/12"),), "db", "ethwe", REMOTE)],
        local_addresses=list,
    )
    await replica.change({"db": "{}"})
    replica.record_enforced_version(1)
    await hold.before_forwarding()
    assert (len(list(hold.component.check.explain_unreachable(None, DB, ""))), list(hold.component.warnings())) == (
        1,
        [],
    )
    await trio.sleep(ENFORCE_TIMEOUT_S)
    assert_replayed("policy-change-missed", BROKEN, hold.component.warnings())
    await replica.change({"db": None})
    await hold.apply()
    assert not list(hold.component.warnings())
