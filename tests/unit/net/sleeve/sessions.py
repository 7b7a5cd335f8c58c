"""Establish a session between two sleeves, and exchange frames."""

from tests.unit.net.sleeve.ends import MTU, Clock, End


def meet(clock: Clock, *ends: End) -> None:
    for end in ends:
        end.meet([other for other in ends if other is not end], clock.now)
    clock.run(
        ends,
        lambda: all(
            peer.is_established and peer.mtu_search.datagram_size == MTU
            for end in ends
            for peer in end.core.peers.values()
        ),
        poll_ms=1,
    )


def exchange(clock: Clock, a: End, b: End, *frames: bytes) -> None:
    """Send frames from a to b, and see that they arrive."""
    b.frames.clear()
    for frame in frames:
        a.send(frame, clock.now)
    clock.run([a, b], lambda: len(b.frames) >= len(frames))
    assert b.frames == list(frames)
