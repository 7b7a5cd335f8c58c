"""Match requests against the maps of the HTTP proxy."""

import re
from ipaddress import ip_address, ip_network
from typing import Any

from weave.npc.http.config import MAX_PREVIOUS_GENERATIONS, PREVIOUS
from weave.npc.http.maps import Rows
from weave.npc.policy.requests import HttpRequest, TlsConnection, normalise_path


def matches(loaded: dict[str, Rows], subject: str, peers: str, peer: Any, request: HttpRequest | TlsConnection) -> bool:
    current, _, _, *previous = dict(loaded["servers"])[subject].split("|")
    assert len(previous) <= MAX_PREVIOUS_GENERATIONS
    groups = {ip_network(name): number for name, number in loaded[peers]}
    containing = [block for block in groups if block.version == peer.version and peer in block]
    client = groups[max(containing, key=lambda block: block.prefixlen)] if containing else ""
    return has_rule(loaded, current, client, request) and all(
        has_rule(loaded, server, PREVIOUS + client, request) for server in previous
    )


def has_rule(loaded: dict[str, Rows], server: str, client: str, request: HttpRequest | TlsConnection) -> bool:
    if isinstance(request, TlsConnection):
        text = f"TLS {server} {client} {request.server_name}"
        return any(re.search(rule.replace("(?s:.*)", r"[\s\S]*"), text) for rule, _ in loaded["rules"])
    headers = "".join(f"{name}: {value}\r\n" for name, value in request.headers.items())
    path = normalise_path(request.path) or "\r"
    text = f"{server} {client} {request.method} {request.host} {path}\r\n{headers}\r\n"
    return any(re.search(rule.replace("(?s:.*)", r"[\s\S]*"), text) for rule, _ in loaded["rules"])


def ends(words: str) -> tuple[Any, Any]:
    first, _, last = words.partition("-")
    return ip_address(first), ip_address(last or first)
