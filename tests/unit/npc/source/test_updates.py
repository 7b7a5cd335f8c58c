"""Updates from policy sources, and the state that they add up to."""

import itertools
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from tests.unit.npc.source.updates import pod, policy, upsert
from weave.kube import reflector, resource
from weave.npc.policy.model import NamespacedName
from weave.npc.policy.parsing.fields import ManifestError
from weave.npc.policy.parsing.manifests import build_snapshot, parse_manifest
from weave.npc.source.directory import DirectorySource
from weave.npc.source.kubernetes import KINDS, WatchHealthTracker
from weave.npc.source.store import (
    ObjectKey,
    ObjectRemoved,
    PolicyStore,
    SourceHealth,
    SourceSynced,
    parse_changed_object,
    read_object_key,
)

WEB = ObjectKey("Pod", "x", "web")


def test_holdings_keep_what_did_not_change() -> None:
    store = PolicyStore()
    assert store.apply([upsert(pod()), upsert(policy())])
    before = store.snapshot
    assert not store.apply([upsert(pod())])
    assert store.snapshot is before
    assert store.apply([upsert(pod(app="new"))])
    assert store.snapshot.policies is before.policies
    assert store.snapshot.pods[NamespacedName("x", "web")].labels == {"app": "new"}
    assert before.pods[NamespacedName("x", "web")].labels == {}


def test_removed_object_leaves_the_store() -> None:
    store = PolicyStore()
    store.apply([upsert(pod()), upsert(policy())])
    assert store.apply([ObjectRemoved(WEB)])
    assert not store.apply([ObjectRemoved(WEB)])
    assert not store.snapshot.pods
    assert list(store.raw_manifests) == [ObjectKey("NetworkPolicy", "x", "deny")]


def test_invalid_object_is_removed_and_reported() -> None:
    store = PolicyStore()
    store.apply([upsert(pod())])
    assert store.apply([parse_changed_object(WEB, {**pod(), "status": {"podIPs": [{"ip": "no address"}]}})])
    assert not store.snapshot.pods
    assert [identity for identity, _ in store.problems()] == [WEB]
    store.apply([upsert(pod())])
    assert not list(store.problems())


def test_policy_errors_are_reported() -> None:
    store = PolicyStore()
    store.apply([upsert(policy(spec={"podSelector": {}, "ingress": [{"from": [{"what": {}}]}]}))])
    [(identity, problem)] = store.problems()
    assert str(identity) == "NetworkPolicy x/deny"
    assert problem


def test_synced_matters_once_and_state_never() -> None:
    store = PolicyStore()
    assert store.apply([SourceSynced()])
    assert not store.apply([SourceSynced(), SourceHealth(is_healthy=False, message="away")])
    assert store.source_health.message == "away"


@pytest.mark.parametrize(
    "value",
    [
        {},
        {"kind": "Pod"},
        {"kind": 1, "metadata": {"name": "a"}},
        {"kind": "Pod", "metadata": {"name": ""}},
        {"kind": "NetworkPolicy", "metadata": {"name": "a", "namespace": 2024}},
        {"kind": "Pod", "metadata": {"name": "a", "namespace": "x\n"}},
    ],
)
def test_what_has_no_name_has_no_identity(value: Mapping[str, Any]) -> None:
    with pytest.raises(ManifestError):
        read_object_key(value)


def test_namespace_defaults_to_default() -> None:
    assert read_object_key({"kind": "Pod", "metadata": {"name": "a"}}) == ObjectKey("Pod", "default", "a")
    assert read_object_key({"kind": "Node", "metadata": {"name": "a", "namespace": "x"}}) == ObjectKey("Node", "", "a")


@pytest.mark.parametrize("namespace", ["Shop", "my_team", "", None])
def test_policy_is_in_the_namespace_in_which_others_read_it(namespace: str | None) -> None:
    manifest = {**policy(), "metadata": {"namespace": namespace, "name": "Deny"}}
    store = PolicyStore()
    store.apply([upsert(manifest)])
    assert store.snapshot == build_snapshot([parse_manifest(manifest)])


# A directory


CLOCK = itertools.count(step=2)


def settle(source: DirectorySource) -> list[Any]:
    """Return the changes of two polls that are further apart than the debounce."""
    return [*source.poll(next(CLOCK)), *source.poll(next(CLOCK))]


def names(changes: list[Any]) -> list[str]:
    return [
        f"{type(change).__name__} {getattr(change, 'key', '')}".strip()
        for change in changes
        if not isinstance(change, SourceHealth)
    ]


def test_directory_syncs_once_then_reports_changes(tmp_path: Path) -> None:
    source = DirectorySource(tmp_path)
    (tmp_path / "one.json").write_text(json.dumps(policy("one")))
    assert names(settle(source)) == ["ObjectChanged NetworkPolicy x/one", "SourceSynced"]
    assert settle(source) == []
    (tmp_path / "below").mkdir()
    (tmp_path / "below" / "two.yaml").write_text(f"{json.dumps(policy('two'))}\n---\n{json.dumps(policy('three'))}\n")
    assert names(settle(source)) == ["ObjectChanged NetworkPolicy x/two", "ObjectChanged NetworkPolicy x/three"]
    (tmp_path / "one.json").unlink()
    assert names(settle(source)) == ["ObjectRemoved NetworkPolicy x/one"]


def test_directory_does_not_sync_while_a_file_is_unreadable(tmp_path: Path) -> None:
    source = DirectorySource(tmp_path)
    (tmp_path / "one.json").write_text(json.dumps(policy("one")))
    (tmp_path / "two.json").write_text('{"kind": "NetworkPolicy"')
    [state] = settle(source)
    assert isinstance(state, SourceHealth)
    assert "two.json" in state.message
    (tmp_path / "two.json").write_text(json.dumps(policy("two")))
    assert names(settle(source))[-1] == "SourceSynced"


def test_broken_file_keeps_its_previous_objects(tmp_path: Path) -> None:
    source = DirectorySource(tmp_path)
    (tmp_path / "one.json").write_text(json.dumps(policy("one")))
    settle(source)
    (tmp_path / "one.json").write_text("broken, and longer than before" * 100)
    [state] = settle(source)
    assert isinstance(state, SourceHealth)
    assert not state.is_healthy


def test_file_with_an_invalid_namespace_keeps_its_previous_objects(tmp_path: Path) -> None:
    source = DirectorySource(tmp_path)
    (tmp_path / "one.json").write_text(json.dumps(policy("one")))
    settle(source)
    (tmp_path / "one.json").write_text(json.dumps({**policy("one"), "metadata": {"name": "one", "namespace": 2024}}))
    [state] = settle(source)
    assert isinstance(state, SourceHealth)
    assert "metadata.namespace" in state.message


@pytest.mark.parametrize(
    "mistyped", [{"kind": "Networkpolicy"}, {"apiVersion": "extensions/v1beta1"}, {"apiVersion": None}]
)
def test_a_mistyped_policy_stays_what_it_was_and_is_a_problem(tmp_path: Path, mistyped: Mapping[str, Any]) -> None:
    source, store = DirectorySource(tmp_path), PolicyStore()
    (tmp_path / "one.json").write_text(json.dumps(policy("one")))
    store.apply(settle(source))
    before = store.snapshot
    (tmp_path / "one.json").write_text(json.dumps({**policy("one"), **mistyped}))
    store.apply(settle(source))
    assert store.snapshot is before
    assert not store.source_health.is_healthy
    assert [str(identity) for identity, _ in store.problems()] == ["file one.json"]
    (tmp_path / "one.json").write_text(json.dumps(policy("one")))
    store.apply(settle(source))
    assert not list(store.problems())


@pytest.mark.parametrize("kind", ["Namespace", "Node"])
def test_labels_that_break_stay_what_they_were(tmp_path: Path, kind: str) -> None:
    source, store = DirectorySource(tmp_path), PolicyStore()
    for team in ("red", 5):
        (tmp_path / "one.json").write_text(
            json.dumps({"apiVersion": "v1", "kind": kind, "metadata": {"name": "shop", "labels": {"team": team}}})
        )
        store.apply(settle(source))
    [value] = [*store.snapshot.namespaces.values(), *store.snapshot.nodes.values()]
    assert value.labels["team"] == "red"
    assert not store.source_health.is_healthy
    assert [str(identity) for identity, _ in store.problems()] == [f"{kind} shop"]


def test_a_file_that_is_no_policy_closes_nothing(tmp_path: Path) -> None:
    (tmp_path / "one.json").write_text(json.dumps(policy("one")))
    (tmp_path / "values.yaml").write_text("{{ broken")
    (tmp_path / "job.yaml").write_text("{apiVersion: batch/v1, kind: Job, metadata: {generateName: a-}}")
    store = PolicyStore()
    store.apply(settle(DirectorySource(tmp_path)))
    assert (store.is_synced, store.source_health.is_healthy, len(store.snapshot.policies)) == (True, True, 1)


def test_a_directory_that_is_away_changes_nothing(tmp_path: Path) -> None:
    source = DirectorySource(tmp_path / "later")
    [state] = settle(source)
    assert isinstance(state, SourceHealth)
    assert "is not a directory" in state.message
    (tmp_path / "later").mkdir()
    assert names(settle(source)) == ["SourceSynced"]


# Kubernetes


def test_a_cluster_is_synced_once_every_kind_is() -> None:
    progress = WatchHealthTracker({kind.plural for kind in KINDS})
    reported = [change for kind in KINDS for change in progress.to_source_changes(kind, [reflector.InitialListDone()])]
    assert reported == [SourceSynced()]
    assert progress.to_source_changes(KINDS[0], [reflector.InitialListDone()]) == []


def test_items_of_a_list_become_whole_manifests() -> None:
    progress = WatchHealthTracker(set())
    value = {key: part for key, part in pod().items() if key not in ("apiVersion", "kind")}
    [reported] = progress.to_source_changes(resource.PODS, [reflector.ObjectUpserted("x/web", value)])
    assert reported == parse_changed_object(WEB, {"apiVersion": "v1", "kind": "Pod", **value})
    [gone] = progress.to_source_changes(resource.NODES, [reflector.ObjectDeleted("n1")])
    assert gone == ObjectRemoved(ObjectKey("Node", "", "n1"))


def test_source_is_unhealthy_while_any_watch_fails() -> None:
    progress = WatchHealthTracker(set())
    [bad] = progress.to_source_changes(resource.PODS, [reflector.WatchHealth(is_healthy=False, message="refused")])
    assert bad == SourceHealth(is_healthy=False, message="pods: refused")
    [still] = progress.to_source_changes(resource.NODES, [reflector.WatchHealth(is_healthy=True, message="fine")])
    assert not still.is_healthy  # type: ignore[union-attr]
    [good] = progress.to_source_changes(resource.PODS, [reflector.WatchHealth(is_healthy=True, message="fine")])
    assert good.is_healthy  # type: ignore[union-attr]


def test_a_forbidden_kind_blocks_the_sync() -> None:
    progress = WatchHealthTracker({resource.SERVICES.plural})
    forbidden = reflector.WatchHealth(is_healthy=False, message="403", is_forbidden=True)
    [state] = progress.to_source_changes(resource.SERVICES, [forbidden])
    assert isinstance(state, SourceHealth)
    assert (state.is_healthy, state.can_list_services) == (False, False)
    assert progress.to_source_changes(resource.SERVICES, [reflector.WatchHealth(is_healthy=True, message="fine")]) == [
        SourceHealth(is_healthy=True, message="watching the API server")
    ]


def test_a_denial_lasts_until_the_watch_recovers() -> None:
    progress = WatchHealthTracker(set())
    denied = reflector.WatchHealth(is_healthy=False, message="401", is_denied=True)
    assert progress.to_source_changes(resource.PODS, [denied]) == [SourceHealth(False, "pods: 401", denial="401")]
    assert progress.to_source_changes(resource.PODS, [reflector.WatchHealth(is_healthy=False, message="refused")]) == [
        SourceHealth(False, "pods: refused")
    ]


def test_missing_crd_is_reported_but_healthy() -> None:
    progress = WatchHealthTracker(set())
    absent = reflector.WatchHealth(
        is_healthy=True, message="clusternetworkpolicies are not installed", is_kind_absent=True
    )
    [reported] = progress.to_source_changes(resource.CLUSTER_NETWORK_POLICIES, [absent])
    assert reported == SourceHealth(
        is_healthy=True, message="watching the API server; clusternetworkpolicies are not installed"
    )
    [later] = progress.to_source_changes(
        resource.CLUSTER_NETWORK_POLICIES, [reflector.WatchHealth(is_healthy=True, message="fine")]
    )
    assert later == SourceHealth(is_healthy=True, message="watching the API server")
