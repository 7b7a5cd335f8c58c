import json

import pytest
import trio

from store.memory import MemoryStore
from tests.unit.dns.support import ME
from weave.api.errors import FeatureDisabled
from weave.controllers.names.service_names import TABLE, KubernetesDnsController
from weave.dns.cluster.zone import ClusterZone
from weave.dns.labels import labels_of
from weave.dns.records.finding import LookupOutcome
from weave.dns.records.record_store import RecordStore
from weave.errors import LocalError

WEB = {"namespace": "shop", "name": "web", "addresses": ["10.96.0.9"]}
DB = {"namespace": "shop", "name": "db", "addresses": ["10.96.0.8"]}


def names(store, domain="cluster.local."):
    zone = ClusterZone(domain, []) if domain else None
    return KubernetesDnsController(store, RecordStore(me=ME, cluster_zone=zone), zone)


def knows(made, name):
    found = made._record_store.lookup(labels_of(f"{name}.shop.svc.cluster.local"), 1)
    return found.outcome is LookupOutcome.RECORDS


def message(*changed, **others):
    return json.dumps({"changed": changed, **others}).encode()


def test_services_are_answered_and_kept():
    async def play():
        store = MemoryStore()
        first = names(store)
        await first.load_stored_services()
        await first.apply_service_changes(message(WEB, DB, begins=True, ends=True))
        assert knows(first, "web")
        second = names(store)
        await second.load_stored_services()
        assert knows(second, "web")
        assert knows(second, "db")

    trio.run(play)


def test_what_is_not_in_everything_is_forgotten():
    async def play():
        made = names(MemoryStore())
        await made.apply_service_changes(message(WEB, DB, begins=True, ends=True))
        await made.apply_service_changes(message(begins=True))
        assert knows(made, "web"), "more may come"
        await made.apply_service_changes(message(DB, ends=True))
        assert not knows(made, "web")
        assert knows(made, "db")

    trio.run(play)


def test_a_deleted_service_is_also_removed_from_disk():
    async def play():
        store = MemoryStore()
        made = names(store)
        await made.apply_service_changes(message(WEB))
        await made.apply_service_changes(json.dumps({"gone": ["shop/web", "shop/never"]}).encode())
        assert not knows(made, "web")
        assert await store.read(TABLE) == {}

    trio.run(play)


def test_what_did_not_change_is_not_written_again():
    async def play():
        store = MemoryStore()
        made = names(store)
        await made.apply_service_changes(message(WEB))
        generation = made._record_store.generation
        await made.apply_service_changes(message(WEB, begins=True, ends=True))
        assert made._record_store.generation == generation

    trio.run(play)


def test_a_router_without_a_cluster_reports_that_and_stores_nothing():
    async def play():
        store = MemoryStore()
        await names(store).apply_service_changes(message(WEB))
        without = names(store, "")
        await without.load_stored_services()
        assert await store.read(TABLE) == {}
        with pytest.raises(FeatureDisabled):
            await without.apply_service_changes(message(WEB))

    trio.run(play)


@pytest.mark.parametrize(
    "bad",
    [
        {"external_name": f"{'x' * 64}.example.com"},
        {"addresses": ["010.0.0.1"]},
        {"ports": [["http", "tcp", 0]]},
        {"endpoints": [{"hostname": "a b", "addresses": ["10.32.0.5"]}]},
        {"endpoints": 7},
    ],
)
def test_a_service_that_cannot_have_names_keeps_no_other_from_its_own(bad, caplog):
    async def play():
        store = MemoryStore()
        made = names(store)
        await made.apply_service_changes(message(DB, {**WEB, "name": "odd"}, begins=True, ends=True))
        await made.apply_service_changes(message({"namespace": "shop", "name": "odd", **bad}, WEB))
        assert [knows(made, name) for name in ("odd", "web", "db")] == [False, True, True]
        assert sorted(await store.read(TABLE)) == [b"shop/db", b"shop/web"]

    trio.run(play)
    assert "cannot serve the DNS names of a service" in caplog.text


@pytest.mark.parametrize("octets", [b"", b"[]", b"{", b'{"changed": [{}]}', b'{"changed": 1}'])
def test_a_bad_message_is_refused(octets):
    with pytest.raises(LocalError):
        trio.run(names(MemoryStore()).apply_service_changes, octets)
