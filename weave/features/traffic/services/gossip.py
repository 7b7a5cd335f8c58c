"""The wire format of services and their backends, in three gossip channels. Unknown map keys are skipped.

`services`   key    the name of the service
             value  map {"v": version, "a": service IPs with prefix length, "p": ports such as `80:8080/tcp`,
                    "m": backend selector, "c": health check, "s": session affinity,
                    "n": whether clients prefer the backends on their own host,
                    "o": allocated external IPs, "w": requested external IPs,
                    "hp": preferred VIP owners, "hx": excluded VIP owners,
                    "r": the full port list, present only if it contains a port range,
                    "k": [health check, Host header, interval, timeout],
                    "d": [port, interval, timeout] of a DNS check, "f": the `Placement`,
                    "t": targets outside the network, "tv": the hosts that forward to them, "ts": their site,
                    "ph": the hosts that publish the ports}
                    or {"v": version} for a tombstone
`backends`   key    the name of the service
             value  map {"b": [[address, state, reason], ...] for the backends on the publishing host,
                    "h": the backends for which external clients must be masqueraded, "d": the draining backends,
                    "i": [[prefix length, container number], ...] for "b", if the service is in several networks}
`drains`     key    SERVICE/CONTAINER_ID
             value  map {"v": version, "d": true}, or {"v": version} for a tombstone

Older routers reject a whole entry if "p" has a range, "c" is an HTTPS check, or a state is above 2. So those keys hold
a fallback: some single ports of each range, a TCP check, and the state `DOWN`. "r", "k" and "d" override the fallback.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from itertools import islice

from weave.api.services import (
    MAX_PORTS,
    HealthCheck,
    ServicePort,
    ServiceSpec,
    check_service_name,
    parse_external_ips,
    parse_health_check,
    parse_port,
)
from weave.api.via import MAX_TARGETS, parse_targets
from weave.api.vip import MAX_NAMED_HOSTS, check_vip, is_unicast, parse_nicknames
from weave.controllers.lww import ChannelCodec, VersionedValue
from weave.errors import LocalError
from weave.features.traffic.vip.gossip import decode_owner_policy, encode_owner_policy
from weave.mesh import channels
from weave.model.addresses import IPAddress, IPInterface, ip_address, parse_address, parse_ip_interface
from weave.wire import (
    Plain,
    WireError,
    expect_bool,
    expect_bytes,
    expect_int,
    expect_list,
    expect_map,
    expect_str,
    pack,
    unpack,
)

MAX_ADDRESSES = 16
"""The limit of service IPs for one service."""
MAX_BACKENDS = 400
"""The maximum number of backends per service and host. A gossip entry holds 32 KiB."""
MAX_REASON_CHARACTERS = 24
DRAINING_REASON = "draining"
"""The reason that older routers show for a draining backend, which they receive as down."""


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
    """Identifies the network of the address; 0 if the service has only one network, or the router is older."""
    container_number: int = 0
    """Is equal for the addresses of one container, among the backends of its host; 0 if unknown."""


def encode_definition(entry: VersionedValue[Service]) -> bytes:
    """Encode a service or its tombstone."""
    body: dict[str, Plain] = {"v": entry.version}
    if (service := entry.value) is not None:
        spec = service.spec
        body |= {
            "a": [str(address) for address in service.addresses],
            "p": [str(port) for port in legacy_port_list(spec.ports)],
            "m": spec.selector,
            "c": str(legacy_health_check(spec)),
            "s": spec.is_sticky,
            "n": spec.prefers_local_backends,
        }
        if service.placement:
            body["f"] = int(service.placement)
        if any(port.is_range for port in spec.ports):
            body["r"] = [str(port) for port in spec.ports]
        if spec.health_check.kind == "dns":  # older routers reject a service with an unknown check in "k"
            body["d"] = [spec.health_check.port, spec.health_check.interval_s, spec.health_check.timeout_s]
        elif spec.health_check != legacy_health_check(spec):
            body["k"] = [
                str(spec.health_check),
                spec.health_check.host,
                spec.health_check.interval_s,
                spec.health_check.timeout_s,
            ]
        if spec.external_ips:
            body |= {
                "o": [str(address) for address in service.external_ips],
                "w": [*spec.external_ips],
                **encode_owner_policy(spec.owner_policy),
            }
        if spec.targets:
            body |= {"t": [*spec.targets], "tv": [*spec.via_hosts], "ts": spec.site}
        if spec.publish_hosts:
            body["ph"] = [*spec.publish_hosts]
    return pack(body)


def legacy_port_list(ports: Sequence[ServicePort]) -> list[ServicePort]:
    """Return the port list for older routers, with port ranges expanded to at most `MAX_PORTS` single ports."""
    further = (
        published.single_port_mapping(port)
        for published in ports
        for port in range(published.port + 1, published.last_port + 1)
    )
    return [
        *(replace(published, port_count=1) for published in ports),
        *islice(filter(None, further), MAX_PORTS - len(ports)),
    ]


def legacy_health_check(spec: ServiceSpec) -> HealthCheck:
    """Return the health check for older routers.

    A check that needs TLS or a Host header falls back to TCP. A DNS check falls back to the service's default check.
    """
    check = spec.health_check
    if check.kind == "dns":
        return parse_health_check("", spec.ports)
    if check.kind == "https" or check.host:
        return HealthCheck("tcp", check.port)
    return HealthCheck(check.kind, check.port, check.path)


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
    def texts(key: str, what: str, limit: int = MAX_ADDRESSES) -> list[str]:
        return [expect_str(text, what) for text in expect_list(body.get(key, []), f"{what}s of {name}", max_len=limit)]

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
        publish_hosts=parse_nicknames(texts("ph", "the --publish host", MAX_NAMED_HOSTS), "--publish"),
    )
    return Service(
        spec,
        addresses,
        tuple(check_vip(parse_address(text)) for text in texts("o", "the external IP")),
        Placement(expect_int(body.get("f", 0), "a placement", high=max(Placement))),
    )


def _decode_health_check(body: Mapping[str, object], ports: Sequence[ServicePort]) -> HealthCheck:
    if "d" in body:
        port, interval, timeout = (
            expect_int(number, "a setting of a DNS check") for number in expect_list(body["d"], "a DNS check", size=3)
        )
        return replace(parse_health_check(f"dns:{port}", ports), interval_s=interval, timeout_s=timeout)
    if "k" not in body:
        return parse_health_check(expect_str(body.get("c"), "a health check"), ports)
    text, host, interval_s, timeout_s = expect_list(body["k"], "a health check", size=4)
    return replace(
        parse_health_check(expect_str(text, "a health check"), ports),
        host=expect_str(host, "a Host header"),
        interval_s=expect_int(interval_s, "a check interval"),
        timeout_s=expect_int(timeout_s, "a check timeout"),
    )


def encode_backends(backends: Iterable[Backend]) -> bytes:
    """Encode a host's backends of one service. If the list must be truncated, healthy backends have priority."""
    kept = sorted(backends, key=lambda backend: (backend.state != BackendState.UP, backend.address.packed))[
        :MAX_BACKENDS
    ]
    body: dict[str, Plain] = {
        "b": [
            [backend.address.packed, int(BackendState.DOWN), DRAINING_REASON]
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
    return pack(body)


def decode_backends(value: bytes) -> tuple[Backend, ...]:
    """Decode a host's backends of one service; raise `WireError` if they are invalid."""
    body = expect_map(unpack(value), "the backends of a service")
    masqueraded, draining = (
        {
            expect_bytes(address, "an address")
            for address in expect_list(body.get(key, []), "backends", max_len=MAX_BACKENDS)
        }
        for key in ("h", "d")
    )
    backends = tuple(
        _decode_backend(row, masqueraded, draining)
        for row in expect_list(body.get("b"), "backends", max_len=MAX_BACKENDS)
    )
    if "i" not in body:
        return backends
    return tuple(map(_add_identity, backends, expect_list(body["i"], "the networks of backends", size=len(backends))))


def _add_identity(backend: Backend, row: object) -> Backend:
    prefix_length, container_number = expect_list(row, "the network of a backend", size=2)
    return replace(
        backend,
        prefix_length=expect_int(prefix_length, "a prefix length", high=backend.address.max_prefixlen),
        container_number=expect_int(container_number, "a container number"),
    )


def _decode_backend(row: object, masqueraded: Collection[bytes], draining: Collection[bytes]) -> Backend:
    packed, state, text = expect_list(row, "a backend", size=3)
    try:
        address = ip_address(expect_bytes(packed, "an address"))
    except ValueError as exc:
        raise WireError("invalid backend address: expected 4 or 16 bytes") from exc
    reason = expect_str(text, "a reason", max_len=MAX_REASON_CHARACTERS)
    if not is_unicast(address) or not reason.isprintable():
        raise WireError(f"invalid backend {address}: not unicast, or its status text is not printable")
    is_masqueraded = address.packed in masqueraded
    if address.packed in draining:
        return Backend(address, BackendState.DRAINING, "", is_masqueraded)
    return Backend(address, BackendState(expect_int(state, "a state", high=BackendState.DOWN)), reason, is_masqueraded)


def encode_drain(entry: VersionedValue[bool]) -> bytes:
    """Encode the drain of a backend, or its tombstone."""
    return pack({"v": entry.version, "d": True} if entry.value else {"v": entry.version})


def decode_drain(value: bytes) -> VersionedValue[bool]:
    """Decode the drain of a backend, or its tombstone; raise `WireError` if it is invalid."""
    body = expect_map(unpack(value), "a drain")
    return VersionedValue(
        expect_int(body.get("v"), "the version of a drain", 1),
        expect_bool(body.get("d", False), "the drain flag") or None,
    )


def _decode_drain_key(key: bytes) -> tuple[str, str]:
    service, _, container = key.decode().partition("/")
    if not service or not container:
        raise WireError("invalid key of a drain record: expected SERVICE/CONTAINER_ID")
    return service, container


DRAINS: ChannelCodec[tuple[str, str], VersionedValue[bool]] = ChannelCodec(
    channels.DRAINS,
    lambda key: "/".join(key).encode(),
    _decode_drain_key,
    encode_drain,
    lambda _key, value: decode_drain(value),
)
DEFINITIONS: ChannelCodec[str, VersionedValue[Service]] = ChannelCodec(
    channels.SERVICES, str.encode, bytes.decode, encode_definition, decode_definition
)
BACKENDS: ChannelCodec[str, tuple[Backend, ...]] = ChannelCodec(
    channels.BACKENDS, str.encode, bytes.decode, encode_backends, lambda _name, value: decode_backends(value)
)
