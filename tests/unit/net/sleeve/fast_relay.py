"""A relay that runs the C fast path."""

import os
from dataclasses import dataclass

from tests.unit.net.sleeve.ends import MTU, End, burst
from weave.net.sleeve.protocol.wire import HEADER, RELAY_HEAD, DatagramType

FRAGMENTS = 20


@dataclass
class Relay:
    a: End
    b: End
    c: End
    now: float

    def fragments(self) -> list[bytes]:
        """Return the datagrams of a frame batch from a to c."""
        header = RELAY_HEAD.pack(
            DatagramType.RELAYED, 1, self.b.core.peers["c"].relay_id, self.b.core.peers["a"].relay_id
        )
        return [
            (header + HEADER.pack(DatagramType.DATA, FRAGMENTS, index, 1, 1) + os.urandom(MTU))[:MTU]
            for index in range(FRAGMENTS)
        ]

    def turn(self) -> list[bytes]:
        """Run b's fast path; return the datagrams that c receives."""
        assert self.b.fast_path is not None
        self.b.receiver.last_relayed_fragment_at = 0.0
        self.b.fast_path.forward_queued_frames(self.now)
        return self.c.waiting()

    def forward(self, datagrams: list[bytes], sender: End | None = None) -> list[bytes]:
        """Send one GSO batch to b, by default from a; return the datagrams that c receives."""
        burst(sender or self.a, datagrams, self.b.address)
        return self.turn()

    @property
    def used_python(self) -> bool:
        """Return whether Python relayed a fragment in the last turn."""
        return self.b.receiver.last_relayed_fragment_at == self.now

    @property
    def is_paused(self) -> bool:
        assert self.b.fast_path is not None
        return self.b.fast_path.paused_until > self.now
