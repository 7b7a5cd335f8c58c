"""The wire formats of sites. Unknown map keys are skipped.

channel `sites` (durable)    key: KIND NAME, see `SettingKind`; value: the version and the arguments
channel `site_containers`    key: the container's id; value: a `SiteContainer`
"""

import re
from dataclasses import dataclass, field
from enum import StrEnum

from weave.api.traffic.sites import BackendState, ProxyType, normalise_host_name
from weave.controllers.lww import ChannelCodec, VersionedValue, versioned
from weave.mesh import channels
from weave.model.addresses import IPInterface, parse_address, parse_network
from weave.schema import BOOL, BYTES, COUNT, IP_INTERFACE, PORT, TEXT, Key, Record, list_of, row
from weave.wire import WireError, expect_str, unpack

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
    """The name is a host name and a workload; see `weave.traffic.sites.routing.reservations`."""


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
    is_paused: bool = False
    """Its `state` is unhealthy too. It gets requests only if no other container is up."""
    has_ignored_labels: bool = False
    """The container has `weave.site`, and Traefik labels without `traefik.enable`, which are not gossiped."""
    rejected_option_sets: tuple[str, ...] = ()
    """The container is a Traefik that does not load the labels of containers with one of these `option_set`s."""

    @property
    def workload(self) -> str:
        """Return PROJECT/SERVICE, or the name of a container that Compose did not create."""
        return f"{self.project}/{self.service}" if self.service else self.name


_LABEL_TEXT = BYTES.convert(lambda raw: raw.decode(errors="replace"), lambda label: label.encode(errors="replace"))
_CONTAINER = Record(
    SiteContainer,
    keyless=("container_id",),
    name=Key("n", TEXT),
    project=Key("p", TEXT),
    service=Key("s", TEXT),
    created_at=Key("t", COUNT),
    state=Key("h", TEXT.convert(BackendState, str)),
    addresses=Key("a", list_of(row(IP_INTERFACE, TEXT), MAX_ADDRESSES)),
    lowest_port=Key("e", PORT),
    labels=Key("l", list_of(row(_LABEL_TEXT, _LABEL_TEXT), MAX_LABELS)),
    has_too_many_labels=Key("x", BOOL),
    is_outdated=Key("o", BOOL, omits_default=True),
    lacks_web_ports=Key("c", BOOL, omits_default=True),
    is_restarting=Key("r", BOOL, omits_default=True),
    is_paused=Key("z", BOOL, omits_default=True),
    has_ignored_labels=Key("i", BOOL, omits_default=True),
    rejected_option_sets=Key("u", list_of(TEXT, MAX_LABELS), omits_default=True),
)
_SETTING = versioned("a", list_of(TEXT, MAX_ARGUMENTS))
_SUBNETS = versioned("a", list_of(TEXT.convert(lambda subnet: str(parse_network(subnet)), str), MAX_ARGUMENTS))
_SERVERS = versioned("a", list_of(TEXT.convert(lambda server: str(parse_address(server)), str), MAX_ARGUMENTS))
_SETTING_BY_KIND = {SettingKind.DOMAIN.value: _SUBNETS, SettingKind.UPSTREAM.value: _SERVERS}


def _decode_setting_key(key: bytes) -> SettingKey:
    kind, _, name = key.decode().partition(" ")
    if kind in (SettingKind.PROXY, SettingKind.ALLOW) and not re.fullmatch(_WORKLOAD, name, re.ASCII):
        raise WireError(f"{name[:80]!r} is not a workload; write PROJECT/SERVICE, or the name of a container")
    if kind == SettingKind.DOMAIN and (not name or normalise_host_name(name) != name):
        raise WireError(f"{name[:80]!r} is not a domain; write it like home.example.com")
    if kind == SettingKind.SHARE and (not name or normalise_host_name(name) != name):
        raise WireError(f"{name[:80]!r} is not a host name; write it like app.example.com")
    return expect_str(kind, "the kind of a setting"), expect_str(name, "the name of a setting", max_len=2 * MAX_NAME)


def _decode_setting(key: SettingKey, value: bytes) -> VersionedValue[Arguments]:
    entry = _SETTING_BY_KIND.get(key[0], _SETTING).unpack(value)
    if (arguments := entry.value) is None:
        return entry
    if key[0] in (SettingKind.PROXY, SettingKind.CLAIM) and len(arguments) != 1:
        raise WireError(f"a setting of the kind {key[0]} should have one argument")
    if key[0] == SettingKind.PROXY and arguments[0] not in tuple(ProxyType):
        raise WireError(f"the type of a proxy must be one of {', '.join(ProxyType)}")
    if key[0] == SettingKind.SHARE and (len(set(arguments)) < 2 or not all(map(_PROJECT.fullmatch, arguments))):
        raise WireError("name at least two projects, without their services; to list them, run `weave sites`")
    return entry


def _decode_container(container_id: str, value: bytes) -> SiteContainer:
    return _CONTAINER.from_map(unpack(value), container_id=expect_str(container_id, "a container's id"))


SETTINGS: ChannelCodec[SettingKey, VersionedValue[Arguments]] = ChannelCodec(
    channels.SITES, lambda key: " ".join(key).encode(), _decode_setting_key, _SETTING.pack, _decode_setting
)
CONTAINERS: ChannelCodec[str, SiteContainer] = ChannelCodec(
    channels.SITE_CONTAINERS, str.encode, bytes.decode, _CONTAINER.pack, _decode_container
)
