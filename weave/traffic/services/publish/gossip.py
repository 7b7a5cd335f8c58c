"""The wire format of the channel `published_ports`, in which a host reports the ports that it publishes.

key    the name of the service
value  a `PublishStatus`. Unknown map keys are skipped.
"""

from dataclasses import dataclass

from weave.api.traffic.services import MAX_PORTS, ServicePort, parse_port
from weave.controllers.lww import ChannelCodec
from weave.mesh import channels
from weave.schema import TEXT, Key, Record, list_of, row_of, text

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
    """The ports of the definition that the host has applied."""
    conflicts: tuple[HostPortConflict, ...] = ()


_PORT = TEXT.convert(parse_port, str)
_CONFLICT = row_of(HostPortConflict, port=_PORT, user=text(MAX_USER_CHARACTERS))
_STATUS = Record(
    PublishStatus,
    ports=Key("p", list_of(_PORT, MAX_PORTS)),
    conflicts=Key("c", list_of(_CONFLICT, MAX_CONFLICTS, truncates=True), if_missing=[]),
)
STATUSES: ChannelCodec[str, PublishStatus] = ChannelCodec(
    channels.PUBLISHED_PORTS, str.encode, bytes.decode, _STATUS.pack, lambda _name, value: _STATUS.unpack(value)
)
