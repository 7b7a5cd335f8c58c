"""The labels of pods travel from the agent's documents to other clusters, together with the pods' endpoints."""

import json
from ipaddress import ip_interface

import pytest

from store import MemoryStore
from tests.unit.features.clusters.cluster_hosts import EAST, WEST, Host, started
from tests.unit.mesh.loopback import until
from weave.controllers.containers.gossip.endpoints import decode_endpoint, encode_endpoint
from weave.errors import DiskFull
from weave.features.clusters import pod_labels
from weave.features.clusters.pod_labels import decode_pod_labels, with_pod_labels
from weave.mesh.limits import MAX_VALUE_BYTES
from weave.model.containers.labels import (
    MAX_LABELS,
    POD_NAME,
    POD_NAMESPACE,
    POD_UID,
    UNKNOWN_LABELS,
    PodLabels,
    read_pod_labels,
)
from weave.model.names import PeerName
from weave.net.model import Endpoint
from weave.runtimes.secondary.pods import TABLE, PodNetworkSelectionStore

DB = {"pod": {"app": "db"}, "namespace": {"team": "a"}}
JOB = {"pod": {"app": "job"}, "namespace": {"team": "a"}}
POD = {POD_NAMESPACE: "shop", POD_NAME: "db-0", POD_UID: "1-1"}
LARGEST = {f"{number:032}": "v" * 96 for number in range(MAX_LABELS)}


def endpoint(labels: dict[str, str], number: int = 1) -> Endpoint:
    return Endpoint(f"02:00:00:00:00:0{number}", (ip_interface("10.40.0.1/13"),), "c", "eth0", None, labels)


async def report(pods: PodNetworkSelectionStore, labels: object, uid: str = "1-1") -> None:
    await pods.apply_agent_update(
        json.dumps({"changed": [{"pod": "shop/db-0", "uid": uid, "labels": labels}]}).encode()
    )


async def watched(store: MemoryStore) -> PodNetworkSelectionStore:
    pods = PodNetworkSelectionStore(store)
    pods.watch_labels(lambda: None)
    await pods.load_stored_selections()
    return pods


@pytest.mark.parametrize(
    "invalid", [None, [], {"app": 1}, {"a b": "c"}, {**LARGEST, "one": "more"}, dict.fromkeys(LARGEST, "v" * 97)]
)
def test_invalid_or_too_many_labels_are_unknown(invalid: object) -> None:
    assert read_pod_labels({"pod": invalid, "namespace": LARGEST}) == PodLabels(None, LARGEST)


@pytest.mark.parametrize(
    "other",
    [
        {**POD, POD_UID: "2-2"},
        {**POD, POD_NAME: "db-1"},
        {POD_UID: "1-1"},
        {POD_NAMESPACE: "shop", POD_NAME: "db-0"},
        {},
    ],
)
async def test_labels_apply_only_to_the_pod_with_the_same_name_and_uid(other: dict[str, str]) -> None:
    pods = await watched(MemoryStore())
    await report(pods, DB)
    assert (pods.labels_of(POD).to_dict, pods.labels_of(other)) == (DB, UNKNOWN_LABELS)


async def test_labels_survive_a_router_restart_until_a_full_sync_omits_the_pod() -> None:
    store = MemoryStore()
    pods = await watched(store)
    for labels in (JOB, DB):
        await report(pods, labels)
    restarted = await watched(store)
    assert restarted.labels_of(POD).to_dict == DB
    await restarted.apply_agent_update(b'{"begins": true, "ends": true}')
    assert restarted.labels_of(POD) == UNKNOWN_LABELS


async def test_a_label_change_applies_although_the_disk_is_full() -> None:
    class FullStore(MemoryStore):
        async def commit(self, _changes: object) -> None:
            raise DiskFull("the disk is full")

    pods = await watched(FullStore())
    with pytest.raises(DiskFull):
        await report(pods, DB)
    assert pods.labels_of(POD).to_dict == DB


async def test_a_router_without_a_cluster_name_keeps_no_labels() -> None:
    store = MemoryStore()
    await report(await watched(store), DB)
    pods = PodNetworkSelectionStore(store)
    await pods.load_stored_selections()
    await report(pods, DB)
    assert pods.labels_of(POD) == UNKNOWN_LABELS
    assert b"labels" not in (await store.read(TABLE))[b"shop/db-0"]


def test_the_largest_labels_fit_into_an_entry_that_still_decodes_as_an_endpoint() -> None:
    addresses = tuple(ip_interface(f"fd00:1111:2222:3333:4444:5555:6666:{0x1000 + n:x}/128") for n in range(64))
    largest = Endpoint("02:00:00:00:00:01", addresses, "c" * 255, "i" * 15, PeerName("a"), LARGEST)
    [(key, value)] = with_pod_labels(dict([encode_endpoint(largest)]), lambda _: PodLabels(LARGEST, LARGEST)).items()
    assert value is not None
    assert len(value) <= MAX_VALUE_BYTES
    assert (decode_endpoint(PeerName("a"), key, value), decode_pod_labels(value)) == (
        largest,
        PodLabels(LARGEST, LARGEST),
    )


def test_endpoints_beyond_the_limit_of_a_host_are_shared_without_labels(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pod_labels, "MAX_HOST_BYTES", 20_000)
    entries = dict(encode_endpoint(endpoint(POD, number)) for number in (1, 2, 3))
    shared = with_pod_labels(entries, lambda _: PodLabels(LARGEST))
    assert [decode_pod_labels(value or b"").pod_labels for value in shared.values()] == [LARGEST, LARGEST, None]


@pytest.mark.slow
async def test_another_cluster_receives_label_changes_and_a_reused_address_has_no_old_labels() -> None:
    w1, pods = Host("w1", WEST), PodNetworkSelectionStore(MemoryStore())
    e1 = Host("e1", EAST, w1, pod_labels=pods.labels_of)
    pods.watch_labels(lambda: e1.clusters.exporter.schedule_channel_export("endpoints"))

    def received() -> list[tuple[str, object]]:
        return [(one["labels"][POD_UID], one["kubernetes_labels"]) for one in w1.clusters.joined_cluster_endpoints()]

    async with started(w1, e1):
        e1.mesh.publish("endpoints", *encode_endpoint(endpoint(POD)))
        for labels in (DB, JOB):
            await report(pods, labels)
            await until(lambda labels=labels: received() == [("1-1", labels)])
        assert [decode_pod_labels(one.value or b"") for one in e1.mesh.core.gossip_entries("endpoints")] == [
            UNKNOWN_LABELS
        ]
        e1.mesh.publish("endpoints", *encode_endpoint(endpoint({**POD, POD_UID: "2-2"})))
        await until(lambda: received() == [("2-2", {})])
        await report(pods, DB, "2-2")
        await until(lambda: received() == [("2-2", DB)])
