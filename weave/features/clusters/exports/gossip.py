"""The wire formats of exported services. Unknown map keys are skipped. No I/O.

`exports`, in the inter-cluster mesh. `weave-kube agent` sends the same map as JSON.

    key    NAMESPACE/NAME for a Kubernetes service; NAME.CLUSTER for a weave service
    value  an `Export`

`imports`, in the mesh of the importing cluster:

    key    as above
    value  map {"v": version, "a": the ClusterSet IPs}, or {"v": version} for a tombstone
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from weave.api.exports import MAX_BACKENDS, MAX_PORTS, PROPERTIES
from weave.api.traffic.vip import is_unicast
from weave.controllers.lww import ChannelCodec, VersionedValue, versioned
from weave.defaults import MAX_PORT
from weave.mesh import channels
from weave.mesh.inter_cluster import EXPORTS_CHANNEL
from weave.model.addresses import IPAddress
from weave.schema import (
    BOOL,
    COUNT,
    IP,
    PORT,
    TEXT,
    Key,
    Record,
    integer,
    list_of,
    map_of,
    one_of,
    row_of,
    sort_map,
    text,
)
from weave.wire import WireError

MAX_METADATA_ENTRIES = 32
"""The limit on the exported labels, and on the exported annotations, of a service."""
MAX_METADATA_CHARACTERS = 1024
"""The limit on the key and on the value of an exported label or annotation."""
MAX_VERSION = 1 << 48
_LABEL = "[a-z0-9](?:[-a-z0-9]{0,61}[a-z0-9])?"
_KEY = re.compile(f"{_LABEL}[/.]{_LABEL}")
_OPTIONAL_LABEL = re.compile(f"(?:{_LABEL})?")


class ExportedPort(NamedTuple):
    """One port or port range of an exported service."""

    name: str
    protocol: str
    """`tcp`, `udp` or `sctp`."""
    number: int
    last_port: int = 0
    """The last port of a range; 0 for a single port. Only weave services have ranges."""
    app_protocol: str = ""


class ExportedBackend(NamedTuple):
    """One address of a ready pod or container."""

    address: IPAddress
    hostname: str
    target_ports: tuple[int, ...]
    """The backend's port for each port of the export; 0 if the backend does not serve that port."""


@dataclass(frozen=True, slots=True)
class Export:
    """An exported service as one host publishes it: the service's settings, and the backends on that host."""

    ports: tuple[ExportedPort, ...]
    ip_families: tuple[int, ...] = (4,)
    created_at: int = 0
    is_headless: bool = False
    service_spec_fields: Mapping[str, str] = field(default_factory=dict)
    """The values of `weave.api.exports.PROPERTIES` that are set."""
    labels: Mapping[str, str] = field(default_factory=dict)
    annotations: Mapping[str, str] = field(default_factory=dict)
    backends: tuple[ExportedBackend, ...] = ()


def validate_service_key(key: str) -> str:
    """Return the key of an exported service; raise `WireError` if it is invalid."""
    if not _KEY.fullmatch(key):
        raise WireError(f"{key[:130]!r} is not a valid name of an exported service")
    return key


def is_kubernetes_service(key: str) -> bool:
    """Return whether a key names a Kubernetes service rather than a weave service."""
    return "/" in key


def _select_properties(properties: Mapping[str, str]) -> Mapping[str, str]:
    return {name: properties[name] for name in PROPERTIES if name in properties}


_UNICAST_IP = IP.require(is_unicast, "a unicast address")
_DNS_LABEL = TEXT.require(_OPTIONAL_LABEL.fullmatch, "a DNS label")
_PORT = row_of(
    ExportedPort,
    name=_DNS_LABEL,
    protocol=one_of(("tcp", "udp", "sctp")),
    number=integer(1, MAX_PORT),
    last_port=PORT,
    app_protocol=TEXT,
).require(lambda port: port.last_port == 0 or port.last_port > port.number, "single ports or ascending ranges")
_BACKEND = row_of(ExportedBackend, address=_UNICAST_IP, hostname=_DNS_LABEL, target_ports=list_of(PORT, MAX_PORTS))
_FAMILIES = list_of(COUNT, 2).require({(4,), (6,), (4, 6)}.__contains__, "[4], [6] or [4, 6]")
_METADATA_TEXT = text(MAX_METADATA_CHARACTERS)
_METADATA = map_of(_METADATA_TEXT, keys=_METADATA_TEXT, max_len=MAX_METADATA_ENTRIES).convert(sort_map, dict)
_EXPORT = Record(
    Export,
    created_at=Key("created", COUNT),
    is_headless=Key("headless", BOOL),
    ip_families=Key("families", _FAMILIES),
    ports=Key("ports", list_of(_PORT, MAX_PORTS)),
    service_spec_fields=Key("properties", _METADATA.convert(_select_properties, dict), if_missing={}),
    labels=Key("labels", _METADATA, if_missing={}),
    annotations=Key("annotations", _METADATA, if_missing={}),
    backends=Key("backends", list_of(_BACKEND, MAX_BACKENDS)),
).require(
    lambda export: all(len(backend.target_ports) == len(export.ports) for backend in export.backends),
    "an export whose backends have one target for each port",
)
_IMPORT = versioned("a", list_of(_UNICAST_IP, 2).convert(lambda ips: ips or None, lambda ips: ips or ()), MAX_VERSION)


def parse_export(value: object) -> Export:
    """Validate the decoded map of an export; raise `WireError` if it is invalid or exceeds a limit."""
    return _EXPORT.decode(value, "the service")


def _decode_key(key: bytes) -> str:
    return validate_service_key(key.decode())


EXPORTS: ChannelCodec[str, Export] = ChannelCodec(
    EXPORTS_CHANNEL, str.encode, _decode_key, _EXPORT.pack, lambda _key, value: _EXPORT.unpack(value)
)
CLUSTERSET_IPS: ChannelCodec[str, VersionedValue[tuple[IPAddress, ...]]] = ChannelCodec(
    channels.IMPORTS, str.encode, _decode_key, _IMPORT.pack, lambda _key, value: _IMPORT.unpack(value)
)
