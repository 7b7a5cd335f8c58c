"""What a BGP router sends: a garbled stream, and messages in any order.

Input: one byte of mode, one of chunk size, the rest. Odd modes begin in an established session, even ones before.
Allowed: `RemoteError`; memory stays within bounds.
"""

from ipaddress import IPv4Address, ip_address, ip_network

from weave.errors import RemoteError
from weave.traffic.bgp.messages import MAX_BYTES, MessageType, OpenMessage, encode_message, encode_open
from weave.traffic.bgp.session import Session, SessionConfig

CONTROL_BYTES = 2
ROUTER = OpenMessage(64512, 90, IPv4Address("192.0.2.9"), frozenset({4, 6}), has_route_refresh=True, restart_time_s=120)
OURS = SessionConfig(64513, 64512, IPv4Address("192.0.2.1"), {4: ip_address("192.0.2.1"), 6: ip_address("fd00::1")})
HELLO = encode_open(ROUTER) + encode_message(MessageType.KEEPALIVE)


def target(data: bytes) -> None:
    if len(data) < CONTROL_BYTES:
        return
    size, stream = data[1] + 1, data[CONTROL_BYTES:]
    session = Session(OURS, [ip_network("10.32.0.0/12"), ip_network("fd00:32::/64")], 0.0, is_restarting=False)
    if data[0] % 2:
        session.receive(HELLO, 0.0)
    try:
        for at in range(0, len(stream), size):
            session.receive(stream[at : at + size], 1.0)
            assert len(session._reader._buffer) <= MAX_BYTES
    except RemoteError:
        pass
    session.take_output()


SEEDS: list[bytes] = [
    b"",
    b"\0\xff" + HELLO,
    b"\1\x07" + encode_message(MessageType.ROUTE_REFRESH, bytes.fromhex("00010001")) * 2,
    b"\1\xff" + encode_message(MessageType.NOTIFICATION, b"\x06\x02\x05night"),
    b"\1\xff" + encode_message(MessageType.UPDATE, bytes(4)),
]
