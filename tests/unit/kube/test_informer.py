"""The informer's cache, alone and behind a watch on a mock clock."""

import json
from contextlib import asynccontextmanager
from functools import partial
from random import Random

import pytest
import trio

from weave.kube import limits
from weave.kube.failure import ApiFailure
from weave.kube.informer import Informer, ObjectUpdate, identity_parser
from weave.kube.reflector import InitialListDone, ObjectDeleted, ObjectUpserted, WatchHealth
from weave.kube.resource import PODS
from weave.kube.watch import list_and_watch, retry_until_done
from weave.system.reconciler import Reconciler


def pod(name, version=1, node="n1"):
    return {"metadata": {"name": name, "resourceVersion": str(version)}, "node": node}


def node_of(value):
    return value["node"]


async def test_snapshot_does_not_change_with_the_cache():
    informer = Informer(node_of)
    await informer.apply([ObjectUpserted("a", pod("a")), ObjectUpserted("b", pod("b"))])
    before = informer.snapshot()
    await informer.apply([ObjectDeleted("a"), ObjectUpserted("b", pod("b", node="n2"))])
    assert (before, informer.snapshot()) == ({"a": "n1", "b": "n1"}, {"b": "n2"})
    with pytest.raises(TypeError):
        before["c"] = "n3"


async def test_subscribers_see_whole_batches_and_only_real_changes():
    informer, calls = Informer(node_of), []
    informer.subscribe(lambda updates: calls.append((list(updates), informer.snapshot())))
    await informer.apply([ObjectUpserted("a", pod("a")), ObjectUpserted("b", pod("b"))])
    await informer.apply(
        [ObjectUpserted("a", pod("a", 2)), ObjectDeleted("unknown"), WatchHealth(is_healthy=False, message="down")]
    )
    assert calls == [([ObjectUpdate("a", None, "n1"), ObjectUpdate("b", None, "n1")], {"a": "n1", "b": "n1"})]
    assert informer.snapshot() is calls[0][1]


async def test_empty_initial_list_notifies_once():
    informer, calls = Informer(identity_parser), []
    informer.subscribe(calls.append)
    assert not informer.is_synced
    await informer.apply([InitialListDone()])
    await informer.apply([InitialListDone()])
    assert (informer.is_synced, calls) == (True, [[]])


async def test_object_that_the_parser_skips_counts_as_deleted():
    informer, updates = Informer(node_of), []
    await informer.apply([ObjectUpserted("a", pod("a"))])
    informer.subscribe(updates.extend)
    await informer.apply([ObjectUpserted("a", pod("a", 2, node=None))])
    assert (informer.snapshot(), updates) == ({}, [ObjectUpdate("a", "n1", None)])


async def test_index_follows_moves_and_deletions():
    informer = Informer(identity_parser, index=node_of)
    await informer.apply([ObjectUpserted("b", pod("b")), ObjectUpserted("a", pod("a"))])
    assert informer.lookup_by_index("n1") == [pod("a"), pod("b")]
    await informer.apply([ObjectUpserted("a", pod("a", 2, "n2")), ObjectDeleted("b")])
    assert (informer.lookup_by_index("n1"), informer.lookup_by_index("n2")) == ([], [pod("a", 2, "n2")])


class FakeApi:
    """An API server in memory, whose watch sends what the test puts into `events`."""

    def __init__(self, *items):
        self.items, self.is_down = list(items), False
        self.events, self._lines = trio.open_memory_channel(10)

    async def list_page(self, *_):
        if self.is_down:
            raise ApiFailure("listing pods", None)
        return {"metadata": {"resourceVersion": "9"}, "items": self.items}

    @asynccontextmanager
    async def watch(self, *_):
        yield self._lines

    def send(self, kind, value):
        self.events.send_nowait(json.dumps({"type": kind, "object": value}).encode())


async def test_pass_keeps_its_snapshot_and_a_deletion_triggers_the_next_pass(nursery, autojump_clock):
    api, informer, seen = FakeApi(pod("a"), pod("b")), Informer(node_of), []

    async def reconcile():
        snapshot = informer.snapshot()
        for key in snapshot:
            await trio.sleep(1)
            seen.append((key, snapshot[key]))

    reconciler = Reconciler("test", reconcile, impact="none")
    informer.subscribe(lambda _: reconciler.trigger())
    await nursery.start(reconciler.run)
    nursery.start_soon(partial(list_and_watch, api, PODS, informer.apply, rng=Random(1)))
    await trio.sleep(0.5)
    api.send("DELETED", pod("b", 10))
    await trio.sleep(10)
    assert seen == [("a", "n1"), ("b", "n1"), ("a", "n1")]


async def test_cache_survives_an_outage_and_the_relist_removes_deleted_objects(nursery, autojump_clock):
    api, informer = FakeApi(pod("a"), pod("b")), Informer(node_of)
    nursery.start_soon(partial(list_and_watch, api, PODS, informer.apply, rng=Random(1)))
    await trio.sleep(1)
    api.items, api.is_down = [pod("a")], True
    api.send("ERROR", {"code": 410})
    await trio.sleep(600)
    assert (informer.is_synced, list(informer.snapshot())) == (True, ["a", "b"])
    api.is_down = False
    await trio.sleep(limits.MAX_UNREACHABLE_RETRY_S)
    assert list(informer.snapshot()) == ["a"]


async def test_start_up_step_is_retried_until_it_succeeds(autojump_clock):
    async def step():
        if trio.current_time() < 60:
            raise ApiFailure("discovery", None)
        return "v1"

    assert await retry_until_done("test", step, impact="none") == "v1"
    assert trio.current_time() <= 60 + limits.POLL_ROUTER_READY_S
