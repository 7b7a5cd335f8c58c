"""The list of refused connections: counted once each, bounded, forgotten."""

from ipaddress import ip_address

from weave.npc.denials import EVICTION_BATCH, KEPT_S, MAX_DENIALS, MAX_PROBES, MAX_REQUESTS, DenialLog, DeniedAttempt
from weave.npc.policy.model import Direction

WEB, DB = ip_address("10.32.0.1"), ip_address("10.32.0.2")


def attempt(port: int = 5432) -> DeniedAttempt:
    return DeniedAttempt(WEB, DB, "TCP", port, "shop/db-only-web", Direction.INGRESS)


def test_a_repeated_packet_is_no_further_connection() -> None:
    denials = DenialLog()
    for source_port, now in ((4000, 1), (4000, 2), (4001, 3)):
        denials.add(attempt(), source_port, now)
    assert denials.recent_denials(5, 60) == [
        {
            "source": "10.32.0.1",
            "destination": "10.32.0.2",
            "protocol": "tcp",
            "port": 5432,
            "policy": "shop/db-only-web",
            "direction": "ingress",
            "connections": 2,
            "seconds_ago": 2,
        }
    ]
    assert denials.recent_denials(500, 60) == []
    assert len(denials.recent_denials(500, 600)) == 1


def test_every_request_of_a_connection_counts() -> None:
    denials = DenialLog()
    for _ in range(3):
        denials.add(attempt()._replace(http_method_and_path="POST /a"), 4000, 1)
    assert [row["connections"] for row in denials.recent_denials(1, 60)] == [3]


def test_the_latest_are_kept_for_an_hour() -> None:
    denials = DenialLog()
    for port in range(MAX_DENIALS + 5):
        denials.add(attempt(port), 4000, port)
    found = [row["port"] for row in denials.recent_denials(MAX_DENIALS, KEPT_S)]
    assert found == list(range(EVICTION_BATCH, MAX_DENIALS + 5))
    assert denials.recent_denials(KEPT_S + MAX_DENIALS + 5, 2 * KEPT_S) == []


def test_distinct_requests_are_bounded() -> None:
    denials = DenialLog()
    for number in range(MAX_REQUESTS + 5):
        denials.add(attempt()._replace(http_method_and_path=f"GET /{number}"), number, 1)
    rows = denials.recent_denials(1, 60)
    assert [row["request"] for row in rows] == [*(f"GET /{number}" for number in range(MAX_REQUESTS)), "other requests"]
    assert rows[-1]["connections"] == 5
    denials.add(attempt()._replace(http_method_and_path="GET /later"), 1, KEPT_S + 2)
    assert [row["request"] for row in denials.recent_denials(KEPT_S + 2, 60)] == ["GET /later"]


def test_probes_are_listed_one_by_one_and_evict_no_other_denial() -> None:
    denials = DenialLog()
    denials.add(attempt(), 4000, 1)
    for port in range(1, 2 * MAX_DENIALS):
        denials.add(attempt()._replace(probe_id=port), port, 2)
    real, *probes = denials.recent_denials(3, 60)
    assert (real["connections"], "probe_id" in real) == (1, False)
    assert MAX_PROBES - EVICTION_BATCH < len({probe["probe_id"] for probe in probes}) <= MAX_PROBES
    assert denials.recent_denials(3 + KEPT_S, 2 * KEPT_S) == []


def test_a_busy_client_evicts_only_its_own_denials() -> None:
    denials = DenialLog()
    denials.add(attempt()._replace(container_ids=("web", "")), 4000, 0)
    for port in range(2 * MAX_DENIALS):
        denials.add(attempt(port)._replace(container_ids=("torrent", "")), 4000, 1)
    assert denials.recent_denials(2, 60)[0].get("source_container") == "web"
