"""The wire format of services and their backends, in three gossip channels. Unknown map keys are skipped.

`services`   key    the name of the service
             value  map {"v": version, "a": service IPs with prefix length, "p": ports such as `80:8080/tcp`,
                    "m": backend selector, "k": [health check, Host header, interval, timeout], "s": session affinity,
                    "n": whether clients prefer the backends on their own host,
                    "o": allocated external IPs, "w": requested external IPs,
                    "hp": preferred VIP owners, "hx": excluded VIP owners,
                    "f": the `Placement`,
                    "t": targets outside the network, "tv": the hosts that forward to them, "ts": their site,
                    "tn": the network of that site, "ph": the hosts that publish the ports,
                    "l": the workloads whose labels declare the service, "la": the container whose label has set it}
                    or {"v": version} for a tombstone
`backends`   key    the name of the service
             value  map {"b": [[address, state, reason], ...] for the backends on the publishing host,
                    "h": the backends for which external clients must be masqueraded, "d": the draining backends,
                    "i": [[prefix length, container number], ...] for "b", if the service is in several networks}
`drains`     key    SERVICE/CONTAINER_ID
             value  map {"v": version, "d": true}, or {"v": version} for a tombstone

Stored definitions of weave 3 may have "r" (ports) in place of "p", and "c" (health check) or "d" ([port, interval,
timeout] of a DNS check) in place of "k". Their signatures rule out a migration.

A draining backend has the state `DOWN` in "b", because 4.0.0 rejects a state above 2.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum

from weave.api.traffic.services import (
    MAX_PORTS,
    HealthCheck,
    ServicePort,
    ServiceSpec,
    check_service_name,
    parse_external_ips,
    parse_health_check,
    parse_port,
)
from weave.api.traffic.via import MAX_TARGETS, parse_targets
from weave.api.traffic.vip import MAX_NAMED_HOSTS, check_vip, is_unicast, parse_nicknames
from weave.controllers.lww import ChannelCodec, VersionedValue, versioned
from weave.errors import LocalError
from weave.mesh import channels
from weave.model.addresses import IPAddress, IPInterface, parse_address, parse_ip_interface
from weave.schema import BOOL, BYTES, COUNT, PACKED_IP, TEXT, integer, list_of, row, text
from weave.traffic.vip.gossip import decode_owner_policy, encode_owner_policy
from weave.wire import Plain, WireError, expect_bool, expect_int, expect_list, expect_map, expect_str, pack, unpack

MAX_ADDRESSES = 16
"""The limit of service IPs for one service."""
MAX_BACKENDS = 400
"""The maximum number of backends per service and host. A gossip entry holds 32 KiB."""
MAX_REASON_CHARACTERS = 24
MAX_OWNERS = 64
"""The limit of workloads that declare one service."""


class BackendState(IntEnum):
    """The health of a backend. Only backends that are up get new connections."""

    STARTING = 0
    UP = 1
    DOWN = 2
    DRAINING = 3
    """The backend is healthy and keeps its open connections, but gets no new connections."""


class Placement(IntEnum):
    """In which networks a service gets further service IPs."""

    UNSPECIFIED = 0
    """A container's label or an earlier release has defined the service."""
    FIXED = 1
    """In none, because `--address` has chosen the subnets."""
    FOLLOWS_BACKENDS = 2
    AWAITS_BACKEND = 3
    """No container has had the selected name yet. The first such container decides the networks."""


@dataclass(frozen=True, slots=True)
class Service:
    """A service with its allocated addresses."""

    spec: ServiceSpec
    addresses: tuple[IPInterface, ...]
    """The service IPs: one in each subnet whose containers can use the service."""
    external_ips: tuple[IPAddress, ...] = ()
    placement: Placement = Placement.UNSPECIFIED
    owners: tuple[str, ...] = ()
    """The workloads whose labels declare the service (see `definitions.ownership`)."""
    author: str = ""
    """The container whose label has set `spec`."""

    @property
    def fixed_via_subnets(self) -> list[str]:
        """Return the subnets to which `--address` limits a service with `--via`."""
        is_fixed = self.spec.targets and self.placement is Placement.FIXED
        return sorted(str(address.network) for address in self.addresses) if is_fixed else []


@dataclass(frozen=True, slots=True)
class Backend:
    """One address of a container that is selected by a service."""

    address: IPAddress
    state: BackendState
    down_reason: str = ""
    needs_masquerade: bool = False
    """Whether the container's replies bypass weave, so that external clients must be masqueraded."""
    prefix_length: int = 0
    """Identifies the network of the address; 0 if the service has only one network."""
    container_number: int = 0
    """Is equal for the addresses of one container, among the backends of its host; 0 if unknown."""
    is_paused: bool = False
    """A paused container passes a TCP check. It gets new connections only if no other backend is up."""


_PACKED_BACKENDS = list_of(BYTES, MAX_BACKENDS)
_BACKEND_IP = PACKED_IP.require(is_unicast, "unicast addresses")
_BACKEND_ROWS = list_of(row(_BACKEND_IP, integer(0, BackendState.DOWN), text(MAX_REASON_CHARACTERS)), MAX_BACKENDS)
_BACKEND_IDENTITY = {4: row(integer(0, 32), COUNT), 6: row(integer(0, 128), COUNT)}
_DRAIN = versioned("d", BOOL.convert(lambda is_drained: is_drained or None, bool))


def encode_definition(entry: VersionedValue[Service]) -> bytes:
    """Encode a service or its tombstone."""
    body: dict[str, Plain] = {"v": entry.version}
    if (service := entry.value) is not None:
        spec, check = service.spec, service.spec.health_check
        body |= {
            "a": [str(address) for address in service.addresses],
            "p": [str(port) for port in spec.ports],
            "m": spec.selector,
            "k": [str(check), check.host, check.interval_s, check.timeout_s],
            "s": spec.is_sticky,
            "n": spec.prefers_local_backends,
        }
        if service.placement:
            body["f"] = int(service.placement)
        if spec.external_ips:
            body |= {
                "o": [str(address) for address in service.external_ips],
                "w": [*spec.external_ips],
                **encode_owner_policy(spec.owner_policy),
            }
        if spec.targets:
            body |= {"t": [*spec.targets], "tv": [*spec.via_hosts], "ts": spec.site}
        if spec.site_network:
            body["tn"] = spec.site_network
        if spec.publish_hosts:
            body["ph"] = [*spec.publish_hosts]
        if service.owners:
            body |= {"l": [*service.owners], "la": service.author}
    return pack(body)


def decode_definition(name: str, value: bytes) -> VersionedValue[Service]:
    """Decode a service or its tombstone; raise `WireError` if it is invalid."""
    body = expect_map(unpack(value), "a service")
    version = expect_int(body.get("v"), "the version of a service", 1)
    try:
        check_service_name(name)
        return VersionedValue(version, _decode_service(name, body) if "a" in body else None)
    except LocalError as exc:
        raise WireError(str(exc)) from exc


def _decode_service(name: str, body: Mapping[str, object]) -> Service:
    def texts(key: str, what: str, limit: int = MAX_ADDRESSES) -> tuple[str, ...]:
        return list_of(TEXT, limit).decode(body.get(key, []), f"{what}s of {name}")

    addresses = tuple(map(parse_ip_interface, texts("a", "the service IP")))
    if not all(is_unicast(address.ip) for address in addresses):
        raise WireError(f"the service {name} has a service IP that is not a unicast address")
    if not addresses:
        raise WireError(f"the service {name} has no service IP")
    if len({address.network for address in addresses}) < len(addresses):
        raise WireError(f"the service {name} has several service IPs in one subnet; only one is allowed")
    ports = tuple(map(parse_port, texts("r" if "r" in body else "p", "the port", MAX_PORTS)))
    spec = ServiceSpec(
        name,
        ports,
        expect_str(body.get("m"), "a backend selector", max_len=1000),
        _decode_health_check(body, ports),
        expect_bool(body.get("s", False), "sticky"),
        expect_bool(body.get("n", False), "near"),
        parse_external_ips(texts("w", "the external IP")),
        decode_owner_policy(body),
        targets=parse_targets(texts("t", "the target", MAX_TARGETS)),
        via_hosts=parse_nicknames(texts("tv", "the --via host", MAX_NAMED_HOSTS), "--via"),
        site=expect_str(body.get("ts", ""), "a site"),
        site_network=expect_str(body.get("tn", ""), "the network of a site"),
        publish_hosts=parse_nicknames(texts("ph", "the --publish host", MAX_NAMED_HOSTS), "--publish"),
    )
    return Service(
        spec,
        addresses,
        tuple(check_vip(parse_address(address)) for address in texts("o", "the external IP")),
        Placement(expect_int(body.get("f", 0), "a placement", high=max(Placement))),
        texts("l", "the owner", MAX_OWNERS),
        expect_str(body.get("la", ""), "a container"),
    )


def _decode_health_check(body: Mapping[str, object], ports: Sequence[ServicePort]) -> HealthCheck:
    if "d" in body:
        port, interval, timeout = row(COUNT, COUNT, COUNT).decode(body["d"], "a DNS check")
        return replace(parse_health_check(f"dns:{port}", ports), interval_s=interval, timeout_s=timeout)
    if "k" not in body:
        return parse_health_check(expect_str(body.get("c"), "a health check"), ports)
    check, host, interval_s, timeout_s = row(TEXT, TEXT, COUNT, COUNT).decode(body["k"], "a health check")
    return replace(parse_health_check(check, ports), host=host, interval_s=interval_s, timeout_s=timeout_s)


def encode_backends(backends: Iterable[Backend]) -> bytes:
    """Encode a host's backends of one service. If the list must be truncated, healthy backends have priority."""
    kept = sorted(backends, key=lambda backend: (backend.state != BackendState.UP, backend.address.packed))[
        :MAX_BACKENDS
    ]
    body: dict[str, Plain] = {
        "b": [
            [backend.address.packed, int(BackendState.DOWN), ""]
            if backend.state == BackendState.DRAINING
            else [backend.address.packed, int(backend.state), backend.down_reason[:MAX_REASON_CHARACTERS]]
            for backend in kept
        ],
        "h": [backend.address.packed for backend in kept if backend.needs_masquerade],
    }
    if any(backend.prefix_length for backend in kept):
        body["i"] = [[backend.prefix_length, backend.container_number] for backend in kept]
    if any(backend.state == BackendState.DRAINING for backend in kept):
        body["d"] = [backend.address.packed for backend in kept if backend.state == BackendState.DRAINING]
    if paused := [backend.address.packed for backend in kept if backend.is_paused]:
        body["p"] = paused
    return pack(body)


def decode_backends(value: bytes) -> tuple[Backend, ...]:
    """Decode a host's backends of one service; raise `WireError` if they are invalid."""
    body = expect_map(unpack(value), "the backends of a service")
    masqueraded, draining, paused = (set(_PACKED_BACKENDS.decode(body.get(key, []), "backends")) for key in "hdp")
    rows = _BACKEND_ROWS.decode(body.get("b"), "backends")
    identities = expect_list(body.get("i", [[0, 0]] * len(rows)), "the networks of backends", size=len(rows))
    backends = []
    for (address, state, reason), identity in zip(rows, identities, strict=True):
        prefix_length, number = _BACKEND_IDENTITY[address.version].decode(identity, "the network of a backend")
        backend = Backend(address, BackendState(state), reason, address.packed in masqueraded, prefix_length, number)
        if address.packed in draining:
            backend = replace(backend, state=BackendState.DRAINING, down_reason="")
        backends.append(replace(backend, is_paused=True) if address.packed in paused else backend)
    return tuple(backends)


def _decode_drain_key(key: bytes) -> tuple[str, str]:
    service, _, container = key.decode().partition("/")
    if not service or not container:
        raise WireError("invalid key of a drain record: expected SERVICE/CONTAINER_ID")
    return service, container


DRAINS: ChannelCodec[tuple[str, str], VersionedValue[bool]] = ChannelCodec(
    channels.DRAINS,
    lambda key: "/".join(key).encode(),
    _decode_drain_key,
    _DRAIN.pack,
    lambda _key, value: _DRAIN.unpack(value),
)
DEFINITIONS: ChannelCodec[str, VersionedValue[Service]] = ChannelCodec(
    channels.SERVICES, str.encode, bytes.decode, encode_definition, decode_definition
)
BACKENDS: ChannelCodec[str, tuple[Backend, ...]] = ChannelCodec(
    channels.BACKENDS, str.encode, bytes.decode, encode_backends, lambda _name, value: decode_backends(value)
)
