"""The presence controller, on a mock clock."""

import trio
from trio.testing import MockClock

from tests.unit.controllers.presence.fakes import ScriptedPresence
from weave.controllers.presence.limits import HOLD_S
from weave.controllers.presence.prober import encode_tunnel_probe
from weave.model.addresses import parse_address, parse_ip_interface
from weave.model.names import PeerName
from weave.net.arp_ndp import NeighbourPacket, decode_packet
from weave.net.model import Endpoint

ME, PEER = PeerName("02:00:00:00:00:01"), PeerName("02:00:00:00:00:02")


async def test_the_prober_is_open_only_while_a_host_is_missing(
    nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    presence = ScriptedPresence(ME)
    await nursery.start(presence.run)
    seen = []
    for peers in ([PEER], [], [PEER]):
        presence.reach(*peers)
        await trio.sleep(HOLD_S)
        seen.append(presence.prober.is_open)
    assert seen == [False, True, False]


async def test_probes_that_change_nothing_notify_no_subscriber(
    nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    presence = ScriptedPresence(ME)
    await nursery.start(presence.run)
    presence.prober.live_tunnels.add(PEER)
    presence.reach(PEER)
    presence.reach()
    await trio.sleep(2 * HOLD_S)
    changes: list[object] = []
    presence.on_changed.subscribe(lambda: changes.append(presence.current))
    await trio.sleep(HOLD_S)
    assert (changes, presence.current.serving) == ([], {ME, PEER})


def test_a_tunnel_probe_is_unicast_and_uses_no_container_ip_as_its_source() -> None:
    source_mac, mac = "02:00:00:00:01:01", "02:00:00:00:01:02"
    v4, v6 = parse_ip_interface("10.32.0.2/12"), parse_ip_interface("fd00::2/64")
    for addresses, target, source in (((v6, v4), v4.ip, "0.0.0.0"), ((v6,), v6.ip, "fd00::")):
        frame = encode_tunnel_probe(source_mac, Endpoint(mac, addresses, "web", "ethwe", PEER))
        assert frame[:6].hex(":") == mac
        assert decode_packet(frame) == NeighbourPacket(True, target, source_mac, parse_address(source))
