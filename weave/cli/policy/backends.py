"""Resolve services to their backends. Network policy and recorded flows refer to backends, not to services."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, cast

from weave.api.client import Refused, Unreachable
from weave.cli.common import client

if TYPE_CHECKING:
    from weave.api.services import ServiceReport


def backend_of(word: str, port: str | None) -> tuple[str, str | None]:
    """Resolve a service name and port to the IP and target port of one backend.

    If `word` does not name a service, return `word` and `port` unchanged.
    """
    from weave.api.services import find_port
    from weave.errors import LocalError
    from weave.npc.explain.ends import parse_port

    service = _find(_services(), word)
    if service is None:
        return word, port
    backends = sorted(service["Backends"], key=lambda row: row["State"] != "up")
    if not backends:
        raise LocalError(f"the service {service['Name']} has no backends; `weave service ls` shows its selector")
    protocol, number = (None, 0) if port is None else parse_port(port)
    if protocol is None and port is not None:
        return backends[0]["Address"], port
    found = find_port(service, "" if protocol is None else protocol.value.lower(), number)
    return backends[0]["Address"], f"{found.protocol}/{found.target}"


def expand_services(words: Sequence[str]) -> list[str]:
    """Replace each service by the names and addresses of its backends."""
    from weave.api.services import containers_of

    services = _services() if words else []
    found = [(word, _find(services, word)) for word in words]
    return [each for word, service in found for each in ([word] if service is None else sorted(containers_of(service)))]


def selector_of(word: str) -> str:
    """Resolve a service name to its backend selector. Return any other argument unchanged."""
    service = _find(_services(), word) if word else None
    return word if service is None else service["Of"].removeprefix("label:")


def _find(services: "Sequence[ServiceReport]", word: str) -> "ServiceReport | None":
    from weave.api.services import find_service
    from weave.config.options import DEFAULT_DNS_DOMAIN

    return find_service(services, word, DEFAULT_DNS_DOMAIN)


def _services() -> "list[ServiceReport]":
    """Return all services; empty if no router runs, or if the router is too old to have services."""
    try:
        return cast("list[ServiceReport]", client().value("GET", "service"))
    except Unreachable:
        return []
    except Refused as error:
        if error.status == 404:
            return []
        raise
