"""`LocalProxy`, the description of a reverse proxy that `weave check` needs to request the proxy's sites. No I/O."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from weave.model.addresses import IPAddress


class SiteBackend(NamedTuple):
    """A server to which a proxy sends the requests for a site."""

    address: IPAddress
    port: int
    uses_tls: bool = False


@dataclass(frozen=True, slots=True)
class ProxiedSite:
    """A host name with an HTTP router, and with a container that is up."""

    name: str
    backends: Sequence[SiteBackend] = ()
    """Empty for a service of the proxy itself."""
    routed_prefix: str = "/"
    """A path for which the router matches every request; empty if none is known."""
    has_entry_points: bool = False
    """The router names its entry points, so it may be meant for only some of the proxies."""
    may_use_default_certificate: bool = False
    """The router has TLS without a certificate resolver, as behind a CDN that accepts any certificate."""
    has_catch_all: bool = False
    """If the proxy rejects the router, a router for many host names may answer in its place."""
    login_urls: Sequence[str] = ()
    """The addresses of the router's `forwardAuth` middlewares."""
    foreign_references: Sequence[str] = ()
    """The router's objects of other providers, such as `HTTP middleware sso@file`."""


@dataclass(frozen=True, slots=True)
class LocalProxy:
    """A container of a proxy on this host."""

    container_id: str
    name: str
    workload: str
    addresses: Sequence[IPAddress]
    sites: Sequence[ProxiedSite]
    is_caddy: bool = False
    is_outdated: bool = False
    """The proxy has not read its current configuration."""
