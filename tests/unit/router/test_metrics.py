"""A value that has not been measured yet has no sample."""

from types import SimpleNamespace
from typing import Any

from weave.net.sleeve.model import PeerStatus
from weave.router.metrics import mesh_metrics, sleeve_metrics


def test_sleeve_metrics_omit_an_unmeasured_round_trip() -> None:
    statuses = {
        "a": PeerStatus("a", established=True, address=None, rtt_s=0.02, loss=0.5, size=1400, sent=10, received=20),
        "b": PeerStatus("b", established=False, address=None, rtt_s=None, loss=1.0, size=1400, sent=30, received=0),
    }
    sleeve: Any = SimpleNamespace(statuses=statuses, counters={"dropped": 3}, starts=2)
    assert [(sample.name, dict(sample.labels), sample.value) for sample in sleeve_metrics(sleeve)] == [
        ("weave_sleeve_rtt_seconds", {"peer": "a"}, 0.02),
        ("weave_sleeve_loss_ratio", {"peer": "a"}, 0.5),
        ("weave_sleeve_sent_bytes_total", {"peer": "a"}, 10),
        ("weave_sleeve_received_bytes_total", {"peer": "a"}, 20),
        ("weave_sleeve_loss_ratio", {"peer": "b"}, 1.0),
        ("weave_sleeve_sent_bytes_total", {"peer": "b"}, 30),
        ("weave_sleeve_received_bytes_total", {"peer": "b"}, 0),
        ("weave_sleeve_events_total", {"event": "dropped"}, 3),
        ("weave_sleeve_starts_total", {}, 2),
    ]


def test_connection_metrics_omit_an_unmeasured_round_trip_and_a_closed_link() -> None:
    connections = [
        SimpleNamespace(connection_id=1, peer="new", nickname="h1", rtt_s=None),
        SimpleNamespace(connection_id=2, peer="closed", nickname="h2", rtt_s=0.01),
    ]
    mesh: Any = SimpleNamespace(
        core=SimpleNamespace(channel_counters=list, connections=lambda: connections),
        connection_transport={1: SimpleNamespace(sent_bytes=5, received_bytes=7)}.get,
        handshake_failure_counts={},
    )
    assert [(sample.name, dict(sample.labels)["peer"], sample.value) for sample in mesh_metrics(mesh)] == [
        ("weave_connection_sent_bytes_total", "new", 5),
        ("weave_connection_received_bytes_total", "new", 7),
        ("weave_connection_rtt_seconds", "closed", 0.01),
    ]
