"""The wire format of the channel `published_ports`, in which a host reports the ports that it publishes.

key    the name of the service
value  map {"p": the ports of the definition that the host has applied, such as `25/tcp`,
       "c": [[port, user], ...] for the ports that it does not publish}. Unknown map keys are skipped.
"""

from dataclasses import dataclass

from weave.api.services import MAX_PORTS, ServicePort, parse_port
from weave.controllers.lww import ChannelCodec
from weave.errors import LocalError
from weave.mesh import channels
from weave.wire import WireError, expect_list, expect_map, expect_str, pack, unpack

MAX_CONFLICTS = 16
"""The conflicts of one service that a host reports. A port range can have thousands."""
MAX_USER_CHARACTERS = 100


@dataclass(frozen=True, slots=True, order=True)
class HostPortConflict:
    """A port or port range that a host does not publish."""

    port: ServicePort
    user: str
    """What has the port instead, such as `SSH`, `Docker` or `the service mail`."""


@dataclass(frozen=True, slots=True)
class PublishStatus:
    """What one host has done with the ports of one service."""

    ports: tuple[ServicePort, ...]
    conflicts: tuple[HostPortConflict, ...] = ()


def encode_status(status: PublishStatus) -> bytes:
    """Encode a host's status of one service."""
    conflicts = status.conflicts[:MAX_CONFLICTS]
    return pack(
        {
            "p": [str(port) for port in status.ports],
            "c": [[str(conflict.port), conflict.user] for conflict in conflicts],
        }
    )


def decode_status(value: bytes) -> PublishStatus:
    """Decode a host's status of one service; raise `WireError` if it is invalid."""
    body = expect_map(unpack(value), "the status of published ports")
    return PublishStatus(
        tuple(map(_decode_port, expect_list(body.get("p"), "published ports", max_len=MAX_PORTS))),
        tuple(map(_decode_conflict, expect_list(body.get("c", []), "port conflicts", max_len=MAX_CONFLICTS))),
    )


def _decode_port(text: object) -> ServicePort:
    try:
        return parse_port(expect_str(text, "a published port"))
    except LocalError as exc:
        raise WireError(str(exc)) from exc


def _decode_conflict(row: object) -> HostPortConflict:
    port, text = expect_list(row, "a port conflict", size=2)
    user = expect_str(text, "the user of a port", max_len=MAX_USER_CHARACTERS)
    if not user.isprintable():
        raise WireError("invalid port conflict: the user of the port is not printable")
    return HostPortConflict(_decode_port(port), user)


STATUSES: ChannelCodec[str, PublishStatus] = ChannelCodec(
    channels.PUBLISHED_PORTS, str.encode, bytes.decode, encode_status, lambda _name, value: decode_status(value)
)
