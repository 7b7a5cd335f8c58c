"""The messages between the router and the DNS process."""

from ipaddress import ip_address

import pytest

from weave import wire
from weave.controllers.dns.dns_messages import (
    CloseQueue,
    MessageReader,
    OpenQueue,
    RecordUpdate,
    SetView,
    Status,
    StatusRequest,
    encode_message,
)
from weave.dns.answer import ContainerView
from weave.dns.records.replica import LOCAL, RowKind

VIEW = ContainerView(frozenset({"", "shop"}), frozenset({"db"}), "shop", frozenset({ip_address("fd00::1")}))
MESSAGES = [
    RecordUpdate(frozenset({(RowKind.NAME, LOCAL, "db.weave.local.", bytes(4), "c")}), frozenset({(RowKind.SYNCED,)})),
    OpenQueue(7, 6784, 3, "/run/netns/a", "/run/weave/marker", VIEW),
    SetView(7, VIEW),
    CloseQueue(7),
    StatusRequest(),
    Status("identity", ((7, 6784),), {"queries": 2}, ("an error",)),
]


def test_messages_are_decoded_byte_by_byte() -> None:
    reader, stream = MessageReader(), b"".join(map(encode_message, MESSAGES))
    assert [message for byte in stream for message in reader.feed(bytes([byte]))] == MESSAGES


@pytest.mark.parametrize("body", [b"\xc1", wire.pack(["Hello", []]), wire.pack(["Status", [1]]), wire.pack({})])
def test_a_message_of_another_version_is_rejected(body: bytes) -> None:
    with pytest.raises(wire.WireError):
        list(MessageReader().feed(len(body).to_bytes(4) + body))
