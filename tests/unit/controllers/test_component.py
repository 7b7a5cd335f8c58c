"""Components describe themselves; events reach those that want them."""

from collections import Counter

import pytest

from tests.unit.codes.assertions import assert_replayed
from weave.api import codes
from weave.api.diagnosis.severity import BROKEN
from weave.controllers.component import Component, ComponentRegistry, Stage, in_start_order
from weave.errors import EnvironmentFailure
from weave.model.names import PeerName
from weave.system.reconciler import Reconciler

PEER = PeerName("02:00:00:00:00:01")


def test_events_reach_the_parts_that_want_them() -> None:
    seen: list[object] = []
    components = ComponentRegistry(
        [
            Component(
                name="first",
                gossip_handlers={"dns": lambda changes: seen.append(("first", changes))},
                message_handlers={"ask": lambda peer, octets: seen.append((peer, octets))},
            ),
            Component(
                name="second",
                on_peers_changed=seen.append,
                gossip_handlers={"dns": lambda changes: seen.append(("second", changes))},
            ),
        ]
    )
    components.dispatch_gossip_changes("dns", [])
    components.dispatch_gossip_changes("of a newer version", [])
    components.dispatch_message("ask", PEER, b"1")
    components.dispatch_message("of a newer version", PEER, b"2")
    components.on_peers_changed(frozenset({PEER}))
    assert seen == [("first", []), ("second", []), (PEER, b"1"), frozenset({PEER})]


async def test_features_metrics_and_warnings_of_all_parts_are_combined() -> None:
    components = ComponentRegistry(
        [
            Component(
                name=name,
                warnings=lambda name=name: [codes.STATE_NOT_STORED.finding(message=f"{name} is full")],
                capabilities={name: True},
                rejected_message_counts=lambda: Counter({"malformed": 2}),
            )
            for name in ("disk", "queue")
        ]
    )
    assert [warning.cause for warning in components.warnings()] == ["disk is full", "queue is full"]
    assert components.rejected_message_counts() == {"malformed": 4}
    assert components.metrics() == []
    assert components.capabilities() == {"disk": True, "queue": True}


def test_two_parts_cannot_take_the_same_messages() -> None:
    component = Component(name="flows", message_handlers={"flows": lambda *_: None})
    with pytest.raises(ValueError, match="flows handles the same message kind"):
        ComponentRegistry([component, component])


async def test_a_failing_reconciler_appears_in_warnings_and_metrics(nursery) -> None:
    async def fail():
        raise EnvironmentFailure("nft is not installed")

    await nursery.start(Reconciler("egress", fail, impact="egress rules are not applied").run)
    components = ComponentRegistry([])
    assert [warning.cause for warning in components.warnings()] == [
        "egress rules are not applied: nft is not installed"
    ]
    assert_replayed("reconcile-failed", BROKEN, components.warnings())
    assert {(metric.name, metric.labels, metric.value) for metric in components.metrics()} == {
        (f"weave_reconcile_{name}", (("reconciler", "egress"),), 1)
        for name in ("passes_total", "failures_total", "failing")
    }


def test_components_start_by_stage_and_parts_inherit_their_stage() -> None:
    late = Component(
        name="late", stage=Stage.AFTER_LINKS, parts=[Component(name="part"), Component(name="gate", stage=Stage.MESH)]
    )
    ordered = in_start_order([late, Component(name="b"), Component(name="a")])
    assert [component.name for _stage, component in ordered] == ["gate", "b", "a", "late", "part"]
