"""The DNS standby gives the router's answers, and ends by itself."""

import json
import socket
from ipaddress import IPv4Address
from pathlib import Path

import pytest
import trio
import trio.testing

from tests.unit.dns.support import intercept
from weave.controllers.networks.dns_snapshot import restore_snapshot, take_snapshot
from weave.controllers.networks.dns_standby import MAX_STANDBY_S, serve_queue_until_stopped
from weave.dns.labels import labels_of, labels_to_wire
from weave.dns.record_store import RecordStore
from weave.dns.responder import Responder
from weave.model.names import PeerName

LOCAL, REMOTE, DEAD = (PeerName(f"02:00:00:00:01:0{number}") for number in range(3))
RECORDS = [
    (LOCAL, "web", "10.32.1.1"),
    (REMOTE, "web", "10.32.1.2"),
    (REMOTE, "web", "10.32.0.2"),
    (REMOTE, "db", "10.32.1.3"),
    (REMOTE, "db", "10.32.1.4"),
    (DEAD, "db", "10.32.1.5"),
    (LOCAL, "app", "10.32.1.6"),
]


def build_store() -> RecordStore:
    store = RecordStore(
        me=LOCAL,
        ttl=5,
        network_of=lambda address: "shop" if address.packed[2] else "",
        unhealthy_ips=lambda: {IPv4Address("10.32.1.4")},
    )
    store.reachable(frozenset({REMOTE}))
    store.entries_changed([(owner, *store.add("c", name, IPv4Address(ip))) for owner, name, ip in RECORDS])
    store.set_service_ips("app", [IPv4Address("10.32.1.9")])
    return store


@pytest.mark.parametrize(
    ("name", "network", "last_byte"),
    [("web.", "shop", 1), ("web.", "", 2), ("db.", "shop", 3), ("app.", "shop", 9), ("db.shop.weave.local.", "", 3)],
)
def test_a_snapshot_gives_the_answers_of_the_router(name: str, network: str, last_byte: int) -> None:
    store = build_store()
    restored = restore_snapshot(json.loads(json.dumps(take_snapshot(store))))
    query = bytes.fromhex("0007 0100 0001 0000 0000 0000") + labels_to_wire(labels_of(name)) + b"\0\1\0\1"
    reply = intercept(restored, query, network)
    assert reply is not None
    assert (reply, reply[-1]) == (intercept(store, query, network), last_byte)


def test_the_standby_closes_its_queue_and_removes_its_marker_if_no_router_returns(tmp_path: Path) -> None:
    marker = tmp_path / "marker"
    queue, kernel = socket.socketpair()

    async def main() -> float:
        await serve_queue_until_stopped(
            {"socket_fd": queue.detach(), "marker_fd": file.fileno(), "marker": str(marker), "networks": []},
            Responder(build_store()),
        )
        return trio.current_time()

    with kernel, marker.open("wb") as file:
        assert trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0)) == pytest.approx(MAX_STANDBY_S)
        assert (kernel.recv(1), marker.exists()) == (b"", False)
