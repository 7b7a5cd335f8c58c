"""Evaluate the backends of a site, for plain `weave check` and for `weave check HOSTNAME`. No I/O."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from weave.api import codes
from weave.api.findings import Finding
from weave.api.sites import BackendState, SiteBackendReport


class SitePath(NamedTuple):
    """The connection from a proxy to a backend."""

    proxy_ip: str
    backend_ip: str
    port: str


def list_site_paths(backends: Sequence[SiteBackendReport]) -> list[SitePath]:
    """Return the path from each proxy to each backend that gets requests."""
    return [
        SitePath(proxy_ip, row["Address"], row["Port"])
        for row in backends
        if row["State"] == BackendState.UP
        for proxy_ip in row["ProxyAddresses"]
        if proxy_ip != row["Address"]
    ]


def backend_findings(name: str, backends: Sequence[SiteBackendReport], *, has_proxy: bool = True) -> Iterator[Finding]:
    """Yield the findings that follow from the states of a site's backends."""
    up = [row for row in backends if row["State"] == BackendState.UP]
    if not up:
        states = ", ".join(f"{row['Container']} on {row['NickName']} is {row['State']}" for row in backends)
        yield codes.SITE_DOWN.finding(name=name, states=states)
        return
    if not has_proxy or all(row["Port"] and not row["ProxyAddresses"] for row in up):
        yield codes.SITE_WITHOUT_PROXY.finding(name=name)
    for row in backends:
        if row["State"] in (BackendState.UNHEALTHY, BackendState.UNREACHABLE):
            yield codes.SITE_BACKEND_DOWN.finding(
                row["NickName"], container=row["Container"], name=name, state=row["State"]
            )
