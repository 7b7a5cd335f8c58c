"""The wire formats of sites. Unknown map keys are skipped.

channel `sites` (durable)    key    KIND NAME; see `SettingKind`
                             value  map {"v": version, "a": arguments}, or {"v": version} for a tombstone
channel `site_containers`    key    the container's id
                             value  map {"n": name, "p": project, "s": Compose service, "t": creation time, "h": state,
                                    "a": [address, network] rows, "e": lowest exposed port, "l": [key, value] rows,
                                    "x": whether the labels exceed the limit, "o": true for an outdated proxy,
                                    "r": true while the container waits for a restart}
"""

import re
from dataclasses import dataclass, field
from enum import StrEnum

from weave.api.sites import BackendState, ProxyType, normalise_host_name
from weave.controllers.lww import ChannelCodec, VersionedValue
from weave.errors import LocalError
from weave.mesh import channels
from weave.model.addresses import IPInterface, parse_address, parse_ip_interface, parse_network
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

MAX_LABELS = 256
MAX_LABEL_BYTES = 16 << 10
"""The limit for all site labels of one container. With its addresses, an entry stays below the mesh's 32 KiB."""
MAX_ADDRESSES = 32
MAX_ARGUMENTS = 16
MAX_NAME = 255
_PROJECT = re.compile(r"[\w.-]+", re.ASCII)
_WORKLOAD = r"[A-Za-z0-9][\w.-]{0,99}(/\w[\w.-]{0,99})?"


class SettingKind(StrEnum):
    """The kinds of entries in the channel `sites`."""

    PROXY = "proxy"
    """The name is a workload, and the argument its `ProxyType`."""
    ALLOW = "allow"
    """The name is a workload."""
    SHARE = "share"
    """The name is a host name, and the arguments are the projects that may all route it."""
    DOMAIN = "domain"
    """The name is a domain, and the arguments are the subnets that may query it."""
    UPSTREAM = "upstream"
    """The name is a domain, and the arguments are the IPs of the DNS servers that have its public records."""
    DRAIN = "drain"
    """The name is a container's id."""
    CLAIM = "claim"
    """The name is a host name, some of its paths or an object of Traefik, and the argument the project that owns it."""
    RESERVE = "reserve"
    """The name is a host name and a workload; see `weave.features.traffic.sites.reservations`."""


SettingKey = tuple[str, str]
"""The kind and the name. A newer router may write other kinds."""
Arguments = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class SiteContainer:
    """A running container that has site labels, or is a proxy."""

    container_id: str
    name: str
    project: str
    """The Compose project. Without Compose, the container's name without its number."""
    service: str = ""
    created_at: int = 0
    """Unix time. It only orders the containers, identically on all hosts."""
    state: BackendState = BackendState.UP
    addresses: tuple[tuple[IPInterface, str], ...] = ()
    """Each address with the name of its network."""
    lowest_port: int = 0
    labels: tuple[tuple[str, str], ...] = field(default=(), repr=False)
    has_too_many_labels: bool = False
    is_outdated: bool = False
    """The container is a proxy that does not load its current configuration."""
    lacks_web_ports: bool = False
    """The container is a proxy that is known to publish neither port 80 nor port 443 on its own host."""
    is_restarting: bool = False
    """The container has exited, and waits for its restart policy. Its `state` is unhealthy."""

    @property
    def workload(self) -> str:
        """Return PROJECT/SERVICE, or the name of a container that Compose did not create."""
        return f"{self.project}/{self.service}" if self.service else self.name


def _decode_setting_key(key: bytes) -> SettingKey:
    kind, _, name = key.decode().partition(" ")
    if kind in (SettingKind.PROXY, SettingKind.ALLOW) and not re.fullmatch(_WORKLOAD, name, re.ASCII):
        raise WireError(f"{name[:80]!r} is not a workload; write PROJECT/SERVICE, or the name of a container")
    if kind == SettingKind.DOMAIN and (not name or normalise_host_name(name) != name):
        raise WireError(f"{name[:80]!r} is not a domain; write it like home.example.com")
    if kind == SettingKind.SHARE and (not name or normalise_host_name(name) != name):
        raise WireError(f"{name[:80]!r} is not a host name; write it like app.example.com")
    return expect_str(kind, "the kind of a setting"), expect_str(name, "the name of a setting", max_len=2 * MAX_NAME)


def _encode_setting(entry: VersionedValue[Arguments]) -> bytes:
    return pack({"v": entry.version} if entry.value is None else {"v": entry.version, "a": entry.value})


def _decode_setting(key: SettingKey, value: bytes) -> VersionedValue[Arguments]:
    body = expect_map(unpack(value), "a setting of sites")
    version = expect_int(body.get("v"), "the version of a setting", 1)
    if "a" not in body:
        return VersionedValue(version, None)
    size = 1 if key[0] in (SettingKind.PROXY, SettingKind.CLAIM) else None
    texts = expect_list(body["a"], "the arguments", size=size, max_len=MAX_ARGUMENTS)
    arguments = tuple(expect_str(text, "an argument") for text in texts)
    if key[0] == SettingKind.PROXY and arguments[0] not in tuple(ProxyType):
        raise WireError(f"the type of a proxy must be one of {', '.join(ProxyType)}")
    if key[0] == SettingKind.SHARE and (len(set(arguments)) < 2 or not all(map(_PROJECT.fullmatch, arguments))):
        raise WireError("name at least two projects, without their services; to list them, run `weave sites`")
    try:
        if key[0] == SettingKind.UPSTREAM:
            arguments = tuple(str(parse_address(text)) for text in arguments)
        return VersionedValue(
            version, tuple(map(str, map(parse_network, arguments))) if key[0] == SettingKind.DOMAIN else arguments
        )
    except LocalError as exc:
        raise WireError(str(exc)) from exc


def _encode_container(container: SiteContainer) -> bytes:
    body: dict[str, Plain] = {
        "n": container.name,
        "p": container.project,
        "s": container.service,
        "t": container.created_at,
        "h": container.state.value,
        "a": [[str(address), network] for address, network in container.addresses],
        "e": container.lowest_port,
        "l": [[text.encode(errors="replace") for text in label] for label in container.labels],
        "x": container.has_too_many_labels,
    }
    if container.is_outdated:
        body["o"] = True
    if container.lacks_web_ports:
        body["c"] = True
    if container.is_restarting:
        body["r"] = True
    return pack(body)


def _decode_container(container_id: str, value: bytes) -> SiteContainer:
    body = expect_map(unpack(value), "a container of a site")
    try:
        return SiteContainer(
            expect_str(container_id, "a container's id"),
            expect_str(body.get("n"), "a container's name"),
            expect_str(body.get("p"), "a project"),
            expect_str(body.get("s"), "a Compose service"),
            expect_int(body.get("t"), "a creation time"),
            BackendState(expect_str(body.get("h"), "a state")),
            tuple(map(_decode_address, expect_list(body.get("a"), "addresses", max_len=MAX_ADDRESSES))),
            expect_int(body.get("e"), "a port", 0, 65535),
            tuple(map(_decode_label, expect_list(body.get("l"), "labels", max_len=MAX_LABELS))),
            expect_bool(body.get("x"), "the mark of too many labels"),
            is_outdated=expect_bool(body.get("o", False), "the mark of an outdated proxy"),
            lacks_web_ports=expect_bool(body.get("c", False), "the mark of a proxy without ports"),
            is_restarting=expect_bool(body.get("r", False), "the mark of a restarting container"),
        )
    except (LocalError, ValueError) as exc:
        raise WireError(f"a container of a site is invalid: {exc}") from exc


def _decode_address(row: object) -> tuple[IPInterface, str]:
    address, network = expect_list(row, "an address and its network", size=2)
    return parse_ip_interface(expect_str(address, "an address")), expect_str(network, "a network")


def _decode_label(row: object) -> tuple[str, str]:
    key, value = (
        expect_bytes(text, "a label").decode(errors="replace") for text in expect_list(row, "a label", size=2)
    )
    return key, value


SETTINGS: ChannelCodec[SettingKey, VersionedValue[Arguments]] = ChannelCodec(
    channels.SITES, lambda key: " ".join(key).encode(), _decode_setting_key, _encode_setting, _decode_setting
)
CONTAINERS: ChannelCodec[str, SiteContainer] = ChannelCodec(
    channels.SITE_CONTAINERS, str.encode, bytes.decode, _encode_container, _decode_container
)
