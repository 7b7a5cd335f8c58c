"""What the docs promise for each kind of container. No I/O, and independent of the product's code.

A policy that selects a container governs every packet of that container, on every interface. So the kind of a container
decides only with which source address a connection can arrive, and the policies decide the rest. A client whose
address SNAT or docker-proxy has replaced is an unknown external client: only a rule without peers admits that client.
"""

from dataclasses import dataclass
from enum import StrEnum

from tests.system.containers.matrix import (
    ALLOWED_SITE,
    LAN_CLIENT,
    LOCAL_HOST,
    OTHER_HOST,
    PUBLISHED_PATHS,
    Case,
    Cell,
    Container,
    Endpoint,
    Kind,
    Path,
    Role,
    Runtime,
    Traffic,
    is_selected,
)
from tests.system.model import Outcome
from tests.system.replies import ERRORS, Reply


class Source(StrEnum):
    """The source address that the server sees."""

    CLIENT = "the client's address"
    CLIENT_HOST = "the LAN address of the client's host"
    REPLACED = "another address of a host"


@dataclass(frozen=True, slots=True)
class Expectation:
    """The right result of a cell."""

    outcome: Outcome
    sources: frozenset[Source] = frozenset()
    """The sources with which the server may see the client."""


def expect(case: Case) -> Expectation:
    """Return the right result of a cell."""
    cell, has_policies = case.cell, case.state.has_policies
    if has_policies and is_selected(cell.client) and not _allows_egress(cell):
        return Expectation(Outcome.NO_ANSWER)
    is_filtered = has_policies and is_selected(cell.server) and not is_exempt_host(case)
    possible = _possible_sources(case)
    admitted = frozenset(source for source in possible if not is_filtered or _allows_ingress(cell, source))
    is_certain = admitted == possible and not _lacks_runtime_rules(case)
    if cell.traffic is Traffic.UDP and cell.path is Path.PUBLISHED and Source.REPLACED in possible:
        is_certain = False  # docker-proxy replies from the address of the client's bridge, not from the called address
    if is_filtered and cell.traffic is Traffic.POST:
        return Expectation(Outcome.FORBIDDEN if is_certain else Outcome.NO_ANSWER)
    if not admitted:
        return Expectation(Outcome.NO_ANSWER)
    seen = admitted | {Source.REPLACED} if is_hairpin(case) or _is_masqueraded(case) else admitted
    return Expectation(Outcome.ANSWER if is_certain else Outcome.ANY, seen)


def is_denied(case: Case) -> bool:
    """Return whether the server must never answer."""
    return not expect(case).sources


def mismatch(case: Case, reply: Reply) -> str | None:
    """Return how a reply differs from the model; None if it is right."""
    right = expect(case)
    if reply.error:
        got = ERRORS.get(reply.error, reply.error)
        is_right = right.outcome in (Outcome.ANY, Outcome.NO_ANSWER, got)
        return None if is_right else f"expected {right.outcome}, got {got}"
    if not right.sources:
        return f"expected {right.outcome}, got an answer from {reply.server}, which saw {reply.source}"
    if reply.server != case.cell.server.name:
        return f"got an answer from {reply.server}"
    if reply.source not in right.sources:
        return f"expected the server to see {' or '.join(sorted(right.sources))}, it saw {reply.source}"
    return None


def _possible_sources(case: Case) -> set[Source]:
    """Return the sources with which a connection can arrive. The docs leave the choice among several open."""
    cell = case.cell
    match cell.path:
        case Path.ADDRESS | Path.SERVICE:
            return {Source.CLIENT}
        case Path.INTERNET:
            return {Source.CLIENT_HOST}
        case Path.HOST:
            return {Source.CLIENT}
        case Path.EXTERNAL_IP if is_hairpin(case):
            return {Source.CLIENT}
        case Path.EXTERNAL_IP:  # SNAT, unless the backend's replies return through weave
            has_weave_gateway = _has_kind(cell.server, Kind.ATTACHED) and case.state.setup.is_exposed
            return {Source.CLIENT} if has_weave_gateway else {Source.CLIENT, Source.REPLACED}
        case Path.PUBLISHED_IPV6 | Path.PUBLISHED_LOOPBACK:
            return {Source.REPLACED}
        case Path.PUBLISHED if is_hairpin(case):
            return {Source.CLIENT}
        case Path.PUBLISHED if cell.client.host == cell.server.host:  # by DNAT, or by docker-proxy
            return {Source.CLIENT, Source.REPLACED}
        case Path.PUBLISHED:
            source = Source.CLIENT_HOST if isinstance(cell.client, Container) else Source.CLIENT
            return {source, Source.REPLACED} if _lacks_runtime_rules(case) else {source}


def is_exempt_host(case: Case) -> bool:
    """Return whether the kernel forwards the host's own connection to a container. Policy exempts such a connection."""
    return case.cell.path is Path.PUBLISHED_LOOPBACK and case.state.setup.runtime is Runtime.PODMAN


def is_hairpin(case: Case) -> bool:
    """Return whether the kernel forwards a container's connection to another container of the same host.

    It does so at an external IP, and at a published port of Podman, which has no proxy. The policies match the client,
    and hairpin SNAT replaces the client's address afterwards.
    """
    cell = case.cell
    if cell.path is Path.EXTERNAL_IP:
        return cell.client.host == cell.server.host
    is_local = cell.path is Path.PUBLISHED and cell.client.host == cell.server.host == LOCAL_HOST
    return is_local and case.state.setup.runtime is Runtime.PODMAN


def _is_masqueraded(case: Case) -> bool:
    """Return whether a container reaches a published port of its own host through the gateway of `weave expose`.

    The policies match the client, and masquerading replaces the client's address afterwards.
    """
    client = case.cell.client
    is_local = case.cell.path is Path.PUBLISHED and client.host == case.cell.server.host
    has_one_network = _has_kind(client, Kind.ATTACHED) or _has_kind(client, Kind.SHARED)
    return is_local and has_one_network and case.state.setup.is_exposed


def _allows_egress(cell: Cell) -> bool:
    return cell.server == ALLOWED_SITE or (_has_role(cell.server, Role.ALLOWED) and cell.path not in PUBLISHED_PATHS)


def _allows_ingress(cell: Cell, source: Source) -> bool:
    if cell.traffic in (Traffic.PUBLIC, Traffic.CLOSED):
        return cell.traffic is Traffic.PUBLIC
    if source is Source.REPLACED:
        return False
    if source is Source.CLIENT_HOST or cell.client.name == cell.client.host:
        return cell.client.host == OTHER_HOST and cell.traffic is Traffic.STREAM
    return cell.client == LAN_CLIENT or _has_role(cell.client, Role.ALLOWED)


def _lacks_runtime_rules(case: Case) -> bool:
    """Return whether the path needs NAT rules of h1's runtime that a flush has removed."""
    cell = case.cell
    needs_nat = cell.path in (*PUBLISHED_PATHS, Path.INTERNET) and LOCAL_HOST in (cell.client.host, cell.server.host)
    return needs_nat and not case.state.has_runtime_rules


def _has_role(endpoint: Endpoint, role: Role) -> bool:
    return isinstance(endpoint, Container) and endpoint.role is role


def _has_kind(endpoint: Endpoint, kind: Kind) -> bool:
    return isinstance(endpoint, Container) and endpoint.kind is kind
