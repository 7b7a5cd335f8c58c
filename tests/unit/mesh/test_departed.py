"""Garbage collection of the durable entries of peers that have left."""

import pytest

from tests.unit.mesh.fixtures import Peer, Wiring, name, roots
from weave.mesh import limits
from weave.mesh.gossip import rows
from weave.mesh.peers import MeshConfig
from weave.model.names import PeerName, peer_name_from_bytes

CONFIG = MeshConfig(
    channels=("ipam", "services"),
    durable_channels=frozenset({"ipam", "services"}),
    retention_by_channel={"ipam": lambda entries: {owner for owner, key, _ in entries if key == b"needed"}},
    discovery=False,
)
COLLECTED_S = 200.0


def add(wiring: Wiring, number: int, **options: object) -> Peer:
    return wiring.add(number, config=CONFIG, **options)


def visit(
    wiring: Wiring, host: Peer, number: int, *entries: tuple[str, bytes, bytes | None], reset: bool = True
) -> None:
    """Let a new peer connect to `host`, publish entries, and leave."""
    visitor = add(wiring, number)
    conn, _ = wiring.connect(visitor, host)
    for entry in entries or [("ipam", b"hint", b"1")]:
        wiring.publish(visitor, *entry)
        wiring.run(0.5)
    if reset:
        wiring.do(visitor, visitor.core.withdraw_gossip_entries(wiring.now))
        wiring.run(0.3)
    wiring.disconnect(visitor, conn)
    wiring.peers.remove(visitor)
    wiring.run(3)


def stored(peer: Peer) -> set[PeerName]:
    identities = set(map(peer_name_from_bytes, peer.rows.get(rows.IDENTITY_TABLE, ())))
    assert identities == {entry.owner for _, entry in rows.read(peer.rows)[1]}
    return identities


def test_peer_that_was_reset_leaves_gossip_and_the_state_file() -> None:
    wiring = Wiring()
    host = add(wiring, 1)
    visit(wiring, host, 9)
    assert stored(host) == {name(9)}
    wiring.run(COLLECTED_S)
    assert (stored(host), host.delivered("ipam"), host.core.identity_of(name(9))) == (set(), {}, None)


def test_peer_that_vanished_is_kept_for_half_an_hour() -> None:
    wiring = Wiring()
    host = add(wiring, 1)
    visit(wiring, host, 9, reset=False)
    wiring.run(limits.FORGET_AFTER_S - 10)
    assert stored(host) == {name(9)}
    wiring.run(COLLECTED_S)
    assert (stored(host), host.core.identity_of(name(9))) == (set(), None)


@pytest.mark.parametrize("entry", [("ipam", b"needed", b"1"), ("services", b"shop", b"1")])
def test_needed_entries_stay_and_reach_new_peers(entry: tuple[str, bytes, bytes]) -> None:
    wiring = Wiring()
    host = add(wiring, 1)
    visit(wiring, host, 9, entry)
    wiring.run(COLLECTED_S)
    late = add(wiring, 2)
    wiring.connect(late, host)
    wiring.run(5)
    assert late.delivered(entry[0]) == {(name(9), entry[1]): b"1"}


def test_departed_peer_is_not_offered_while_its_entries_are_retained() -> None:
    wiring = Wiring()
    host = add(wiring, 1)
    visit(wiring, host, 9, reset=False)
    late = add(wiring, 2)
    wiring.connect(late, host)
    wiring.run(10)
    assert (stored(host), stored(late)) == ({name(9)}, set())
    assert roots(host) == roots(late)


def test_host_that_missed_a_deletion_does_not_bring_the_value_back() -> None:
    wiring = Wiring()
    host, stale, writer = (add(wiring, number) for number in (1, 2, 9))
    to_stale, _ = wiring.connect(host, stale)
    to_writer, _ = wiring.connect(host, writer)
    wiring.publish(writer, "services", b"shop", b"1")
    wiring.run(3)
    wiring.disconnect(host, to_stale)
    wiring.publish(writer, "services", b"shop", None)
    wiring.do(writer, writer.core.withdraw_gossip_entries(wiring.now))
    wiring.run(1)
    wiring.disconnect(host, to_writer)
    wiring.run(COLLECTED_S)
    assert stale.delivered("services")
    wiring.connect(host, stale)
    wiring.run(10)
    assert host.delivered("services") == stale.delivered("services") == {}


def test_collected_peer_that_returns_is_replicated_again() -> None:
    wiring = Wiring()
    host, returning = add(wiring, 1), add(wiring, 9)
    conn, _ = wiring.connect(host, returning)
    wiring.publish(returning, "ipam", b"hint", b"1")
    wiring.run(3)
    wiring.disconnect(host, conn)
    wiring.run(limits.FORGET_AFTER_S + COLLECTED_S)
    assert not stored(host)
    wiring.connect(host, returning)
    wiring.run(10)
    assert (stored(host), roots(host)) == ({name(9)}, roots(returning))


def test_number_of_peers_with_tombstones_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAX_DEPARTED", 2)
    wiring = Wiring()
    host = add(wiring, 1)
    for number in (9, 8, 7):
        visit(wiring, host, number, ("services", b"shop", b"1"), ("services", b"shop", None))
    wiring.run(COLLECTED_S)
    assert stored(host) == {name(7), name(8)}


def test_state_file_that_is_full_of_departed_peers_admits_a_new_host(monkeypatch: pytest.MonkeyPatch) -> None:
    wiring = Wiring()
    before = add(wiring, 1)
    for number in (7, 8, 9):
        visit(wiring, before, number)
    monkeypatch.setattr(limits, "MAX_DEPARTED", 2)
    monkeypatch.setattr(limits, "MAX_OWNERS", 4)
    host = add(wiring, 1, incarnation=2, restored=before.rows)
    wiring.connect(add(wiring, 2), host)
    wiring.run(1)
    assert host.core.reachable_peers() == {name(1), name(2)}
