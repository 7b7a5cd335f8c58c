"""Events: what they say, and that each is posted once however many nodes see the problem."""

import trio

from tests.unit.kube.server import Reply, asking, until
from weave.kube import limits
from weave.kube.events import EventRecorder, KubeEvent, build_event_object

NOW = "2026-01-01T00:00:00Z"


def problem(sentence="spec.x is unknown", namespace="shop", generation=1, name="allow"):
    return KubeEvent(
        {
            "apiVersion": "networking.k8s.io/v1",
            "kind": "NetworkPolicy",
            "metadata": {
                "name": name,
                "uid": "u",
                "generation": generation,
                "resourceVersion": "5",
                **({"namespace": namespace} if namespace else {}),
            },
        },
        "PolicyNotUnderstood",
        sentence,
    )


def name_of(*arguments, **changes):
    return build_event_object(problem(*arguments, **changes), "weave-npc", "n1", NOW)["metadata"]["name"]


def test_event_is_about_its_object_and_lies_beside_it():
    event = build_event_object(problem(), "weave-npc", "n1", NOW)
    assert event["metadata"]["namespace"] == "shop"
    assert event["involvedObject"] == {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "name": "allow",
        "namespace": "shop",
        "uid": "u",
        "resourceVersion": "5",
    }
    assert build_event_object(problem(namespace=""), "weave-npc", "n1", NOW)["metadata"]["namespace"] == "default"


def test_all_nodes_give_one_problem_of_one_generation_one_name():
    assert name_of() == build_event_object(problem(), "weave-npc", "n2", NOW)["metadata"]["name"]
    assert len({name_of(), name_of(generation=2), name_of("another")}) == 3
    assert len(name_of(name="x" * 253)) <= 253
    assert len(build_event_object(problem("y" * 5000), "weave-npc", "n1", NOW)["message"]) == limits.MAX_EVENT_MESSAGE


async def test_events_are_posted_within_a_rate_and_what_another_node_posted_is_no_failure(caplog):
    caplog.set_level("INFO")
    async with asking(lambda request: Reply(409, {})) as (server, client), trio.open_nursery() as nursery:
        poster = EventRecorder(client, "weave-npc", "n1")
        nursery.start_soon(poster.run)
        for number in range(limits.EVENT_BURST + 5):
            poster.enqueue(problem(str(number)))
        await until(lambda: len(server.requests) == limits.EVENT_BURST)
        assert server.requests[0].path == "/api/v1/namespaces/shop/events"
        assert caplog.messages.count("dropped a Kubernetes event") == 5
        nursery.cancel_scope.cancel()


def test_normal_events_can_repeat():
    first, second = (
        build_event_object(
            KubeEvent(problem().involved_object, "IPAllocated", "got one", is_type_normal=True, dedup_nonce=nonce),
            "weave-kube",
            "n1",
            NOW,
        )
        for nonce in "ab"
    )
    assert first["type"] == "Normal"
    assert first["metadata"]["name"] != second["metadata"]["name"]
