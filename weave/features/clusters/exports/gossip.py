"""The wire formats of exported services. Unknown map keys are skipped. No I/O.

`exports`, in the inter-cluster mesh. `weave-kube agent` sends the same map as JSON.

    key    NAMESPACE/NAME for a Kubernetes service; NAME.CLUSTER for a weave service
    value  map {"created": Unix time of the export, "headless": bool, "families": IP versions,
           "ports": [[name, protocol, port, last port of a range or 0, application protocol], ...],
           "properties": {name: text}, "labels": {key: value}, "annotations": {key: value},
           "backends": [[address, hostname, [target port, or 0, for each port]], ...] on the publishing host}

`imports`, in the mesh of the importing cluster:

    key    as above
    value  map {"v": version, "a": the ClusterSet IPs}, or {"v": version} for a tombstone
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from weave.api.exports import MAX_BACKENDS, MAX_PORTS, PROPERTIES
from weave.api.vip import is_unicast
from weave.controllers.lww import ChannelCodec, VersionedValue
from weave.defaults import MAX_PORT
from weave.errors import LocalError
from weave.mesh import channels
from weave.mesh.inter_cluster import EXPORTS_CHANNEL
from weave.model.addresses import IPAddress, parse_address
from weave.wire import Plain, WireError, expect_bool, expect_int, expect_list, expect_map, expect_str, pack, unpack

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


def encode_export(export: Export) -> bytes:
    """Encode a host's export of one service."""
    return pack(
        {
            "created": export.created_at,
            "headless": export.is_headless,
            "families": export.ip_families,
            "ports": [list[Plain](port) for port in export.ports],
            "properties": export.service_spec_fields,
            "labels": export.labels,
            "annotations": export.annotations,
            "backends": [[str(backend.address), backend.hostname, backend.target_ports] for backend in export.backends],
        }
    )


def parse_export(value: object) -> Export:
    """Validate the decoded map of an export; raise `WireError` if it is invalid or exceeds a limit."""
    body = expect_map(value, "an export")
    ports = tuple(map(_decode_port, expect_list(body.get("ports"), "the ports", max_len=MAX_PORTS)))
    families = expect_list(body.get("families"), "the IP families", max_len=2)
    if families not in ([4], [6], [4, 6]):
        raise WireError("invalid service export: the IP families should be [4], [6] or [4, 6]")
    properties = _decode_string_map(body, "properties")
    return Export(
        ports,
        tuple(expect_int(version, "an IP family") for version in families),
        expect_int(body.get("created"), "the creation time"),
        expect_bool(body.get("headless"), "headless"),
        {name: properties[name] for name in PROPERTIES if name in properties},
        _decode_string_map(body, "labels"),
        _decode_string_map(body, "annotations"),
        tuple(
            _decode_backend(backend, len(ports))
            for backend in expect_list(body.get("backends"), "the backends on one host", max_len=MAX_BACKENDS)
        ),
    )


def _decode_port(value: object) -> ExportedPort:
    name, protocol, number, last, app_protocol = expect_list(value, "a port", size=5)
    if protocol not in ("tcp", "udp", "sctp"):
        raise WireError("invalid service export: the protocol of a port should be tcp, udp or sctp")
    first = expect_int(number, "a port", 1, MAX_PORT)
    return ExportedPort(
        _decode_dns_label(name, "the name of a port"),
        str(protocol),
        first,
        0 if last == 0 else expect_int(last, "the last port of a range", first + 1, MAX_PORT),
        expect_str(app_protocol, "an application protocol"),
    )


def _decode_backend(value: object, port_count: int) -> ExportedBackend:
    address, hostname, targets = expect_list(value, "a backend", size=3)
    return ExportedBackend(
        _decode_address(address),
        _decode_dns_label(hostname, "the hostname of a backend"),
        tuple(
            expect_int(port, "a target port", 0, MAX_PORT) for port in expect_list(targets, "targets", size=port_count)
        ),
    )


def _decode_address(value: object) -> IPAddress:
    try:
        address = parse_address(expect_str(value, "an address"))
    except LocalError as exc:
        raise WireError(str(exc)) from exc
    if not is_unicast(address):
        raise WireError(f"{address} is not a unicast address")
    return address


def _decode_dns_label(value: object, subject: str) -> str:
    if not isinstance(value, str) or not _OPTIONAL_LABEL.fullmatch(value):
        raise WireError(f"{subject} should be a DNS label")
    return value


def _decode_string_map(body: Mapping[str, object], key: str) -> dict[str, str]:
    values = expect_map(body.get(key, {}), f"the {key}")
    if len(values) > MAX_METADATA_ENTRIES:
        raise WireError(f"{len(values)} {key} exceed the limit of {MAX_METADATA_ENTRIES}")
    return {
        expect_str(name, f"a key of the {key}", max_len=MAX_METADATA_CHARACTERS): expect_str(
            text, f"a value of the {key}", max_len=MAX_METADATA_CHARACTERS
        )
        for name, text in sorted(values.items())
    }


def encode_clusterset_ips(entry: VersionedValue[tuple[IPAddress, ...]]) -> bytes:
    """Encode the ClusterSet IPs of a service, or their tombstone."""
    return pack({"v": entry.version, **({} if entry.value is None else {"a": list(map(str, entry.value))})})


def decode_clusterset_ips(_key: str, value: bytes) -> VersionedValue[tuple[IPAddress, ...]]:
    """Decode the ClusterSet IPs of a service, or their tombstone; raise `WireError` if they are invalid."""
    body = expect_map(unpack(value), "an import")
    return VersionedValue(
        expect_int(body.get("v"), "the version of an import", 1, MAX_VERSION),
        tuple(map(_decode_address, expect_list(body.get("a", []), "ClusterSet IPs", max_len=2))) or None,
    )


def _decode_key(key: bytes) -> str:
    return validate_service_key(key.decode())


EXPORTS: ChannelCodec[str, Export] = ChannelCodec(
    EXPORTS_CHANNEL, str.encode, _decode_key, encode_export, lambda _key, value: parse_export(unpack(value))
)
CLUSTERSET_IPS: ChannelCodec[str, VersionedValue[tuple[IPAddress, ...]]] = ChannelCodec(
    channels.IMPORTS, str.encode, _decode_key, encode_clusterset_ips, decode_clusterset_ips
)
