"""The records that a stopping router of 3.0.0 passes on give that router's answers."""

import json
from pathlib import Path

import pytest

from tests.unit.dns.support import intercept, make_query, read, records
from weave.controllers.networks.dns_standby import convert_snapshot
from weave.dns.replica import StoreReplica, StoreSettings

SNAPSHOT = json.loads(Path(__file__).with_name("snapshot_3_0_0.json").read_text())
"""Written by `take_snapshot` of 3.0.0."""


@pytest.mark.parametrize(
    ("name", "network", "address"),
    [
        ("web", "shop", "10.32.1.1"),
        ("web", "", "10.32.0.2"),
        ("db", "shop", "10.32.1.3"),
        ("app", "shop", "10.32.1.9"),
        ("db.shop.weave.local", "", "10.32.1.3"),
        ("nas.home.arpa", "shop", "10.32.1.3"),
    ],
)
def test_a_snapshot_gives_the_answers_of_the_router(name: str, network: str, address: str) -> None:
    replica = StoreReplica(StoreSettings(SNAPSHOT["domain"], SNAPSHOT["ttl"]))
    replica.update_rows(convert_snapshot(SNAPSHOT), ())
    query = make_query(name)
    assert records(read(intercept(replica.store, query.to_wire(), network), query)) == [f"A {address}"]
