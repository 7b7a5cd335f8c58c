"""`weave-npc` runs exactly while the host has a policy, and no container is attached before its rules exist."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from tests.unit.codes.assertions import assert_replayed
from tests.unit.features.policy.policy_set.supervised_host import Host
from weave.api.diagnosis.severity import BROKEN
from weave.api.errors import RouterNotReady
from weave.features.policy.policy_set import supervisor
from weave.features.policy.policy_set.gossip import ReplicaSummary, decode_summary
from weave.features.policy.policy_set.supervisor import LINGER_S
from weave.model.containers.policy_labels import encode_policy_labels

PLAIN: Any = SimpleNamespace(container="plain", labels={})
LABELLED: Any = SimpleNamespace(container="labelled", labels=encode_policy_labels({"weave.allow": "web"}))


@pytest.fixture
async def host(tmp_path: Path, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch) -> Host:
    made = Host(tmp_path)
    monkeypatch.setattr(supervisor, "has_policy_admission_table", made.is_running)
    await nursery.start(made.supervisor.component.tasks[0])
    return made


async def test_a_label_runs_the_controller_for_as_long_as_its_container(host: Host, autojump_clock: MockClock) -> None:
    await host.attach(PLAIN)
    assert not host.has_npc
    await host.attach(LABELLED)
    assert host.has_npc
    host.has_npc = False  # a crash
    await trio.sleep(2 * LINGER_S)
    assert host.has_npc
    host.attachments.remove(LABELLED)
    await trio.sleep(2 * LINGER_S)
    assert not host.has_npc


async def test_a_policy_that_returns_during_the_removal_is_enforced(host: Host, autojump_clock: MockClock) -> None:
    await host.attach(LABELLED)
    host.attachments.remove(LABELLED)
    host.policy_returns_during_removal = True
    await trio.sleep(2 * LINGER_S)
    assert host.npc_has_policies
    assert host.has_npc


async def test_a_broken_controller_refuses_containers_until_a_wipe(host: Host, autojump_clock: MockClock) -> None:
    host.is_broken = True
    await host.replica.change({"a": "x"})
    with pytest.raises(RouterNotReady, match="has not loaded its rules"):
        await host.attach(PLAIN)
    assert [finding.code for finding in host.supervisor.component.warnings()] == ["policy-set-not-enforced"]
    assert_replayed("policy-set-not-enforced", BROKEN, host.supervisor.component.warnings())
    await host.supervisor.set_wiped(is_wiped=True)
    await host.attach(PLAIN)
    assert [finding.code for finding in host.supervisor.component.warnings()] == ["policy-wiped"]
    assert_replayed("policy-wiped", BROKEN, host.supervisor.component.warnings())


async def test_a_wipe_ends_with_the_next_change_of_the_set(host: Host, autojump_clock: MockClock) -> None:
    await host.replica.change({"a": "x"})
    await host.supervisor.set_wiped(is_wiped=True)
    await trio.sleep(2 * LINGER_S)
    assert not host.has_npc
    await host.replica.change({"a": "y"})
    await trio.sleep(1)
    assert host.has_npc


async def test_a_wipe_is_advertised_until_it_ends(host: Host, autojump_clock: MockClock) -> None:
    await host.attach(LABELLED)
    for is_wiped in (True, False):
        await host.supervisor.set_wiped(is_wiped=is_wiped)
        await trio.sleep(1)
        assert host.replica.list_wiped_hosts() == (["h1"] if is_wiped else [])
        summary = ReplicaSummary(1, b"digest", is_complete=True, is_wiped=is_wiped)
        assert decode_summary(summary.encode()) == summary


async def test_a_stopping_router_starts_no_controller(host: Host, autojump_clock: MockClock) -> None:
    await host.attach(LABELLED)
    await host.supervisor.component.on_graceful_shutdown()
    host.has_npc = False
    host.supervisor.check_npc()
    await trio.sleep(LINGER_S)
    assert not host.has_npc


async def test_a_resume_returns_when_the_rules_are_loaded(host: Host, autojump_clock: MockClock) -> None:
    await host.attach(LABELLED)
    await host.supervisor.set_wiped(is_wiped=True)
    await host.supervisor.set_wiped(is_wiped=False)
    assert host.has_npc
    await host.supervisor.set_wiped(is_wiped=True)
    host.is_broken = True
    with pytest.raises(RouterNotReady, match="has not loaded its rules"):
        await host.supervisor.set_wiped(is_wiped=False)
