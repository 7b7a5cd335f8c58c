"""What another router publishes about notifications. Allowed: values that survive the wire, and usable URLs."""

from contextlib import suppress

import h11

from weave.api.diagnosis.findings import Scope, Subject
from weave.api.monitoring.notify import ReceiverFormat
from weave.controllers.lww import VersionedValue
from weave.errors import LocalError
from weave.features.notify import gossip
from weave.features.notify.gossip import CODEC, Absence, Incident, Pause, Receiver, SentLog
from weave.features.notify.url import parse_url
from weave.model.names import PeerName
from weave.wire import WireError, pack, unpack

KINDS = (gossip.RECEIVER, gossip.PAUSE, gossip.INCIDENT, gossip.SENT, gossip.ABSENCE)
URL = "https://user:password@ntfy.example.com:8443/home?auth=token"


def target(data: bytes) -> None:
    with suppress(WireError, UnicodeDecodeError):  # `GossipTable` translates the second error
        assert CODEC.encode_key(CODEC.decode_key(data)) == data
    for kind in KINDS:
        with suppress(WireError):
            entry = CODEC.decode((kind, "phone"), data)
            assert CODEC.decode((kind, "phone"), CODEC.encode(entry)) == entry
    with suppress(WireError):
        gossip.decode_advertisement({"notify": unpack(data)})
    with suppress(LocalError):
        url = parse_url(data.decode(errors="replace"))
        h11.Request(method="GET", target=url.target, headers=[("Host", url.host_header), ("X", url.authorization)])


_VALUES = (
    Receiver(URL, ReceiverFormat.JSON),
    Pause(1_800_000_000),
    Incident("phone", Subject(Scope.WORKLOAD, PeerName("7a:9f:eb:b6:0c:6e"), "shop/db"), "db on h2", "site-down", 7),
    SentLog((1, 2)),
    Absence(is_removed=True),
    None,
)
SEEDS: list[bytes] = [
    *(CODEC.encode(VersionedValue(2, value)) for value in _VALUES),
    b"receiver phone",
    pack({"phone": 1}),
    URL.encode(),
    b"http://[2001:db8::1]/",
]
