"""Send datagrams through a relay, intact or corrupted."""

from collections.abc import Callable
from functools import partial

from tests.unit.net.sleeve.ends import End
from weave.net.sleeve.effects import SendDatagram
from weave.net.sleeve.protocol.wire import HEADER_BYTES, RELAY_BYTES, RELAY_HEAD, Address, DatagramType
from weave.net.sleeve.relaying import SleeveRelayRouter

SO_NO_CHECK = 11


def singly(end: End, datagrams: list[bytes], to: Address) -> None:
    for datagram in datagrams:
        end.sock.sendto(datagram, to)


def passed_on(datagrams: list[bytes]) -> list[bytes]:
    return [
        RELAY_HEAD.pack(DatagramType.RELAYED, 0, *RELAY_HEAD.unpack_from(datagram)[2:]) + datagram[RELAY_BYTES:]
        for datagram in datagrams
    ]


def head(datagram: bytes, **fields: int | bytes) -> bytes:
    """Return a relayed datagram with other fields in its header."""
    known = dict(zip(("kind", "hops", "to", "origin"), RELAY_HEAD.unpack_from(datagram), strict=True))
    return RELAY_HEAD.pack(*(known | fields).values()) + datagram[RELAY_BYTES:]


def flip(datagram: bytes, at: int) -> bytes:
    return datagram[:at] + bytes([datagram[at] ^ 1]) + datagram[at + 1 :]


SPOILS: list[Callable[[bytes], bytes]] = [
    lambda datagram: head(datagram, hops=0),
    lambda datagram: head(datagram, hops=255),
    lambda datagram: head(datagram, to=b"x" * 8),
    lambda datagram: head(datagram, origin=b"x" * 8),
    lambda datagram: head(datagram, to=RELAY_HEAD.unpack_from(datagram)[3]),
    *(partial(flip, at=at) for at in (0, 2, 4, 11, 12, 15, 16, 19)),
    *(
        lambda datagram, kind=kind: datagram[:RELAY_BYTES] + bytes([kind]) + datagram[RELAY_BYTES + 1 :]  # type: ignore[misc]
        for kind in (DatagramType.CONTROL, DatagramType.RELAYED)
    ),
]


def expected(relaying: SleeveRelayRouter, datagrams: list[bytes], source: Address) -> list[tuple[Address, bytes]]:
    """Return the datagrams that must be forwarded when each is filtered individually."""
    taken = [
        relaying.unwrap_or_forward_datagram(datagram, source)
        for datagram in datagrams
        if datagram[0] == DatagramType.RELAYED and len(datagram) > HEADER_BYTES
    ]
    return [(each.address, each.datagram) for each in taken if isinstance(each, SendDatagram)]
