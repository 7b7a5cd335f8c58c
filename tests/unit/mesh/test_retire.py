"""A peer that leaves permanently is not retained as unreachable."""

from tests.unit.mesh.fixtures import Wiring, name


def test_a_retiring_peer_is_forgotten_after_it_disconnects() -> None:
    wiring = Wiring()
    one, two, three = (wiring.add(number) for number in (1, 2, 3))
    wiring.connect(one, two)
    last, _ = wiring.connect(two, three)
    for channel in ("dns", "endpoints", "ipam"):
        wiring.publish(three, channel, b"k", b"v")
    wiring.run(3)
    assert one.delivered("dns") == {(name(3), b"k"): b"v"}

    wiring.do(three, three.core.withdraw_gossip_entries(wiring.now))
    wiring.run(0.1)
    assert one.delivered("dns") == one.delivered("endpoints") == {}
    assert one.delivered("ipam") == {(name(3), b"k"): b"v"}, "durable entries are not withdrawn"
    wiring.disconnect(two, last)
    wiring.run(1)
    for peer in (one, two):
        assert [view.nickname for view in peer.core.peers()] == ["h1", "h2"]
