"""What another router publishes of services and of its containers in them. Allowed: values that survive the wire."""

from contextlib import suppress

from weave.api.traffic.services import parse_service_label
from weave.controllers.lww import VersionedValue
from weave.model.addresses import parse_address, parse_ip_interface
from weave.traffic.services.gossip import (
    DRAINS,
    Backend,
    BackendState,
    Service,
    decode_backends,
    decode_definition,
    encode_backends,
    encode_definition,
)
from weave.traffic.services.publish.gossip import STATUSES
from weave.wire import WireError, pack


def target(data: bytes) -> None:
    with suppress(WireError):
        definition = decode_definition("shop", data)
        assert decode_definition("shop", encode_definition(definition)) == definition
    with suppress(WireError):
        backends = decode_backends(data)
        assert sorted(decode_backends(encode_backends(list(backends))), key=str) == sorted(backends, key=str)
    with suppress(WireError):
        drain = DRAINS.decode(("shop", "c0ffee"), data)
        assert DRAINS.decode(("shop", "c0ffee"), DRAINS.encode(drain)) == drain
    with suppress(WireError):
        status = STATUSES.decode("shop", data)
        assert STATUSES.decode("shop", STATUSES.encode(status)) == status


SEEDS: list[bytes] = [
    encode_definition(
        VersionedValue(
            2,
            Service(
                parse_service_label("shop 80:8080 53/udp http:/health near"),
                (parse_ip_interface("10.32.0.9/12"), parse_ip_interface("fd00::9/64")),
            ),
        )
    ),
    encode_definition(
        VersionedValue(
            2,
            Service(
                parse_service_label("rtp 443 10000-20000/udp https:/ check-host=a.example"),
                (parse_ip_interface("10.32.0.9/12"),),
            ),
        )
    ),
    encode_definition(VersionedValue(3, None)),
    DRAINS.encode(VersionedValue(1, True)),
    encode_backends([Backend(parse_address("10.32.0.2"), BackendState.DRAINING)]),
    encode_backends(
        [
            Backend(parse_address("10.32.0.2"), BackendState.UP),
            Backend(parse_address("fd00::2"), BackendState.DOWN, "connection refused"),
        ]
    ),
    pack({"p": ["25/tcp", "27000-27100/udp"], "c": [["25/tcp", "Docker"]]}),
    pack({"v": 1, "a": ["10.40.1.0/33"]}),
]
