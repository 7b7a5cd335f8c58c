"""The value types of `weave sites`: label names, host names, and the JSON of `GET /sites`. No I/O."""

import re
from collections.abc import Mapping
from enum import StrEnum
from typing import TYPE_CHECKING, NotRequired, TypedDict

from weave.model.containers.withheld_labels import traefik_keys
from weave.model.go_booleans import FALSE

if TYPE_CHECKING:
    from weave.api.diagnosis.check import FindingReport

SITE_LABEL = "weave.site"
ENABLE_LABEL = "traefik.enable"
NETWORK_LABEL = "traefik.docker.network"
PROVIDER_PORT = 6786
PROVIDER_URL = f"http://127.0.0.1:{PROVIDER_PORT}/traefik"
"""The endpoint of Traefik's HTTP provider. The router listens inside the network namespace of each proxy."""
LAN_DNS_PORT = 6754
MAX_HOST_NAME = 253
_LABEL = r"[a-z0-9_]([a-z0-9_-]{0,61}[a-z0-9_])?"
_HOST_NAME = rf"{_LABEL}(\.{_LABEL})*"


class ProxyType(StrEnum):
    """The format in which a proxy gets its configuration."""

    TRAEFIK = "traefik"
    CADDY = "caddy"
    CADDY_HTTP = "caddy-http"
    """Caddy without automatic HTTPS."""


class BackendState(StrEnum):
    """The state of a container of a site. Its own host reports the first four states."""

    UP = "up"
    STARTING = "starting"
    UNHEALTHY = "unhealthy"
    DRAINING = "draining"
    UNREACHABLE = "unreachable"
    """The container's host does not serve."""
    RESTARTING = "restarting"
    """The container has exited, and waits for its restart policy."""
    PAUSED = "paused"
    ISOLATED = "isolated"
    """The container shares no network with a proxy."""
    REJECTED = "rejected"
    """The container has an invalid label, lacks a permission, or another project owns the host name."""


class SiteBackendReport(TypedDict):
    """One container of a site."""

    Container: str
    ContainerID: str
    NickName: str
    State: str
    Address: str
    """The container's IP in the network of a proxy; empty if there is none."""
    Port: str
    """The container's port, such as `tcp/8080`; empty if the site is not served by a port of the container."""
    ProxyAddresses: list[str]
    """The IPs of the proxies in that network."""


class SiteReport(TypedDict):
    """One host name with its containers."""

    Name: str
    """The host name. For a router without one, its kind and its name."""
    Project: str
    Backends: list[SiteBackendReport]


class ProxyReport(TypedDict):
    """A workload that the operator has named as a proxy."""

    Workload: str
    Type: str
    Hosts: list[str]
    """The nickname of the host of each running container."""
    Source: str
    """The URL for Traefik, or the path of the Caddyfile."""


class DomainReport(TypedDict):
    """A domain in which the host names of sites resolve to the proxy."""

    Name: str
    LAN: list[str]
    """The subnets that may query the domain."""
    Upstreams: list[str]
    """The DNS servers from which the LAN gets the public records."""


class SiteFindingReport(TypedDict):
    """A finding, with the host names that it affects. Without host names, it affects all sites."""

    Sites: list[str]
    Finding: FindingReport


class SitesReport(TypedDict):
    """The response to `GET /sites`. It has no value of any label, except host names and ports."""

    Sites: list[SiteReport]
    Proxies: list[ProxyReport]
    Allowed: list[str]
    Shared: NotRequired[dict[str, list[str]]]
    """The projects that share each host name."""
    Stopped: NotRequired[list[str]]
    """The host names that projects own, and that no running container has."""
    Domains: list[DomainReport]
    Findings: list[SiteFindingReport]


NO_PROXY = "no proxy; to name one, run `weave sites proxy add PROJECT/SERVICE`"
NO_SITES: SitesReport = {"Sites": [], "Proxies": [], "Allowed": [], "Domains": [], "Findings": []}


def is_traefik_enabled(labels: Mapping[str, str]) -> bool:
    """Return whether a container's Traefik labels count. They do for an invalid value, which then gets a finding."""
    return labels.get(ENABLE_LABEL, "false") not in FALSE


def has_ignored_traefik_labels(labels: Mapping[str, str]) -> bool:
    """Return whether a container with `weave.site` has Traefik labels, but lacks `traefik.enable`."""
    return SITE_LABEL in labels and ENABLE_LABEL not in labels and bool(traefik_keys(labels))


def normalise_host_name(text: str) -> str:
    """Return a host name in lower case and without the final dot; empty if it is invalid."""
    name = text.lower().removesuffix(".")
    return name if text.isascii() and len(name) <= MAX_HOST_NAME and re.fullmatch(_HOST_NAME, name) else ""
