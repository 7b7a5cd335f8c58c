"""A response that cannot hold all flows omits only those of the busiest clients."""

import pytest

from tests.unit.npc.flows import end, flow
from weave.api.monitoring.flows import FlowReport, merge_flows
from weave.features.flows.messages import decode_flows, encode_flows
from weave.model.quota import MIN_QUOTA, order_by_quota

WEB, TORRENT = end("10.32.0.1", "web", "c1", "h1"), end("10.32.0.2", "torrent", "c2", "h1")
FLOWS = [
    flow(WEB, end("192.0.2.1"), seconds_ago=1000),
    *(flow(TORRENT, end("192.0.2.2"), port) for port in range(1, 6000)),
]


@pytest.mark.parametrize("between_routers", [True, False])
def test_a_full_response_keeps_the_quiet_client_and_marks_the_busy_one(between_routers: bool) -> None:
    kept: list[FlowReport] = (
        decode_flows(encode_flows(FLOWS, ""), "h1")[0] if between_routers else merge_flows(FLOWS, {}, 0)["Flows"]
    )
    assert {(row["From"]["Name"], row.get("Incomplete")) for row in kept} == {("web", None), ("torrent", True)}


def test_one_off_clients_do_not_shrink_the_quota_of_a_small_client() -> None:
    entries = [*["web"] * MIN_QUOTA, *(f"job{number}" for number in range(1000))]
    assert order_by_quota(entries, str) == entries
