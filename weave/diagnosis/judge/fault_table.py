"""The table that says which finding explains which, and for which relation of their subjects. No I/O.

`weave.diagnosis.judge.graph` applies the rows in their order. The first row that explains a finding decides its cause.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Flag, auto
from typing import NamedTuple

from weave.api import codes
from weave.api.diagnosis.absence import assumes_absence
from weave.api.diagnosis.findings import Basis, Finding, FindingType, Scope
from weave.api.diagnosis.severity import NOTE, is_broken, severity_of
from weave.api.diagnosis.subjects import PEER_STATES, UNREACHABLE_HOSTS
from weave.diagnosis.categories import FILTER, LIMIT, LINK, MTU, QUEUE
from weave.diagnosis.findings.dependencies import FAILURES, SERVER_FAULTS, SUSPECTS, WAITING
from weave.diagnosis.judge.nodes import Node


class Effect(Flag):
    """What a row does to a cause and its symptom."""

    NESTS = auto()
    """The symptom is listed beneath the cause."""
    ABSORBS = auto()
    """The symptom adds nothing, and is not listed. Its own symptoms pass to the cause."""
    RAISES = auto()
    """The cause becomes as severe as the symptom."""
    WARNS = auto()
    """The cause becomes a warning, however severe the symptom is."""
    PROVES = auto()
    """The cause becomes an error, however mild the symptom is."""
    SUPPORTS = auto()
    """The symptom or its measurement becomes the evidence of a cause that has none."""
    QUOTES = auto()
    """The symptom becomes the evidence of the cause."""
    EXCUSES = auto()
    """The symptom loses its fix, which would blame its container. The symptom of a cause that is starting is too."""
    EXPLAINS = NESTS | RAISES


@dataclass(frozen=True, slots=True)
class Codes:
    """Selects the findings with some codes."""

    members: frozenset[str]

    def __call__(self, finding: Finding) -> bool:
        """Return whether a finding is selected."""
        return finding.code in self.members


class Row(NamedTuple):
    """A kind of cause, its symptoms, and the relation that their subjects must have."""

    causes: Callable[[Finding], bool]
    symptoms: Callable[[Finding], bool]
    relation: Callable[[Node, Node], bool]
    effect: Effect = Effect.EXPLAINS


# -- relations --------------------------------------------------------------------------------------------------------


def anywhere(_cause: Node, _symptom: Node) -> bool:
    """Relate all subjects."""
    return True


def on_path(cause: Node, symptom: Node) -> bool:
    """Return whether a cause is a step in the trace of the path on which a symptom was measured."""
    return bool(symptom.path) and not cause.path


def same_host(cause: Node, symptom: Node) -> bool:
    """Return whether a symptom is on the host of a cause, or whether its probes have passed that host."""
    if (cause.remote or cause.peer) in symptom.path:
        return True
    if cause.remote and symptom.remote:
        return cause.remote in symptom.ends
    return bool(symptom.peer) and symptom.peer in cause.ends


def same_container(cause: Node, symptom: Node) -> bool:
    """Return whether two findings are about one container. A cause without a container concerns its whole host."""
    ids = cause.finding.container_ids
    return not ids.isdisjoint(symptom.finding.container_ids) if ids else same_host(cause, symptom)


def same_workload(cause: Node, symptom: Node) -> bool:
    """Return whether two findings are about one workload, on any hosts."""
    first, second = cause.finding.container, symptom.finding.container
    return first is not None and second is not None and (first.workload or first.name) == second.workload


def same_fault(cause: Node, symptom: Node) -> bool:
    """Return whether two findings have one code and one workload or lost host. The more severe one is the cause."""
    is_repeated = cause.finding.code == symptom.finding.code and cause.subject == symptom.subject
    return is_repeated and cause.subject.scope is not Scope.HOST and cause.rank < symptom.rank


def same_server(cause: Node, symptom: Node) -> bool:
    """Return whether the connections of two clients fail for the same fault of their server."""
    return bool(cause.client_id and symptom.client_id) and same_fault(cause, symptom)


def same_link(cause: Node, symptom: Node) -> bool:
    """Return whether two findings are about one link, in any direction, and the first is at least as severe."""
    return bool(cause.remote) and cause.ends == symptom.ends and cause.rank < symptom.rank


def adjacent_link(cause: Node, symptom: Node) -> bool:
    """Return whether two links have a common host. The order of the subjects keeps the root the same in each check."""
    order = [(not is_broken(node.finding), node.subject) for node in (cause, symptom)]
    return bool(cause.remote and symptom.remote and cause.ends & symptom.ends) and order[0] < order[1]


def end_of_link(cause: Node, symptom: Node) -> bool:
    """Return whether a cause is on one of the two hosts of a symptom."""
    return bool(symptom.remote) and cause.peer in symptom.ends


def below_link(cause: Node, symptom: Node) -> bool:
    """Return whether a cause lies between the hosts of a symptom, and is at least as certain."""
    first, second = cause.finding, symptom.finding
    concerns_all_peers = first.category == "firewall" and bool(cause.remote)  # a rule is reported only once
    is_as_certain = severity_of(first) == severity_of(second) and codes.basis_of(second) is not Basis.MEASURED
    is_between = end_of_link(cause, symptom) and (cause.remote in symptom.ends or concerns_all_peers)
    return is_between and (is_broken(first) or is_as_certain)


def across_link(cause: Node, symptom: Node) -> bool:
    """Return whether the probes or the requests of a symptom cross a link."""
    return (
        bool(cause.remote)
        and not symptom.remote
        and cause.ends <= {symptom.peer, *symptom.path, *symptom.finding.container_peers}
    )


def used_link(cause: Node, symptom: Node) -> bool:
    """Return whether a link lies between the container of a symptom and one of its servers."""
    ends = ({symptom.subject.peer, server} for server in symptom.server_peers)
    return bool(cause.remote) and cause.ends in ends


def on_lost_host(cause: Node, symptom: Node) -> bool:
    """Return whether a symptom needs a host that a cause calls unreachable. An isolated host has lost all others."""
    needed = {*symptom.ends, *symptom.path, *symptom.finding.container_peers}
    if cause.remote and cause.finding.has_code(codes.MESH_ISOLATED):
        return bool(needed - {cause.peer})
    return cause.remote in needed


def hides_containers(cause: Node, _symptom: Node) -> bool:
    """Return whether a cause leaves the containers of some host unknown. A host may be isolated without any peer."""
    return bool(cause.remote) or not cause.finding.has_code(codes.MESH_ISOLATED)


def lost_during_check(cause: Node, symptom: Node) -> bool:
    """Return whether a router has not responded because the mesh has lost it. An isolated host has lost all peers."""
    is_isolated = cause.finding.has_code(codes.MESH_ISOLATED) and cause.peer == symptom.remote
    return is_isolated or cause.remote == symptom.peer


def towards_host(cause: Node, symptom: Node) -> bool:
    """Return whether another host reports a symptom about the host of a cause."""
    return symptom.remote == cause.peer


def serves(cause: Node, symptom: Node) -> bool:
    """Return whether the container of a symptom depends on what has failed, directly or through other containers."""
    return not cause.dependent_ids.isdisjoint(symptom.failing_ids)


def connection_of(cause: Node, symptom: Node) -> bool:
    """Return whether a cause is a failed connection on which the container of a symptom depends."""
    if not (cause.client_id and serves(cause, symptom)):
        return False
    return not symptom.client_id or (cause.is_certain and symptom.dependent_ids < cause.dependent_ids)


def server_of(cause: Node, symptom: Node) -> bool:
    """Return whether a cause is a failure of a server that accepts connections."""
    return not (cause.client_id or symptom.client_id) and serves(cause, symptom)


def awaited_by(cause: Node, symptom: Node) -> bool:
    """Return whether a cause is a failed connection of the container of a symptom."""
    container = symptom.finding.container
    return container is not None and container.container_id == cause.client_id


def repeated_by(cause: Node, symptom: Node) -> bool:
    """Return whether the error of a connection is also a finding of a host."""
    first, second = cause.finding, symptom.finding
    if not cause.client_id or symptom.client_id or (first.code, cause.ends) != (second.code, symptom.ends):
        return False
    return not second.container_ids or not second.container_ids.isdisjoint(cause.suspect_ids)


# -- selectors --------------------------------------------------------------------------------------------------------


def _any_of(*types: FindingType) -> Codes:
    return Codes(frozenset(finding_type.code for finding_type in types))


def _in(*categories: str, bases: tuple[Basis, ...] = tuple(Basis)) -> Callable[[Finding], bool]:
    return lambda finding: finding.category in categories and codes.basis_of(finding) in bases


def _is_any(_finding: Finding) -> bool:
    return True


def _is_broken_sleeve(finding: Finding) -> bool:
    return finding.category == "sleeve" and is_broken(finding)


def _is_forwarding_off(finding: Finding) -> bool:
    return finding.has_code(codes.FORWARDING_DISABLED) and is_broken(finding)


def may_drop_packets(step: Finding) -> bool:
    """Return whether a step names something that drops packets, rather than a limit of the probes."""
    is_about_probes = step.has_code(codes.CONNECTION_LIMIT, codes.FIREWALL_MATCHES_CLIENT, codes.FIREWALL_FILTERS_MAC)
    is_suspect = step.category in ("container", "firewall", FILTER, LIMIT, QUEUE)
    return is_suspect and not is_about_probes and codes.basis_of(step) is not Basis.NOT_TESTED


def _is_suspect(step: Finding) -> bool:
    return step.category == LINK or may_drop_packets(step)


def _causes_loss(causes: Callable[[Finding], bool], bases: tuple[Basis, ...], effect: Effect) -> list[Row]:
    """Return the rows for a cause of packet loss. A symptom of the mesh stays, because it may have another cause."""

    def problems(*categories: str) -> Callable[[Finding], bool]:
        return lambda finding: _in(*categories, bases=bases)(finding) and severity_of(finding) != NOTE

    return [
        Row(causes, problems(LINK), end_of_link, effect | Effect.QUOTES | Effect.ABSORBS),
        Row(causes, problems(*_MESH, *_UNDERLAY), end_of_link, effect | Effect.QUOTES),
    ]


_MESH, _UNDERLAY = ("mesh", "router", "sleeve"), ("firewall", "route", "underlay")
_MEASURED, _REPORTED = (Basis.MEASURED,), (Basis.REPORTED, Basis.NOT_TESTED, Basis.INFERRED)
_DNS_FAILURES = (
    codes.DNS_SERVER_DOWN,
    codes.DNS_SERVER_TCP_DOWN,
    codes.DNS_FIRST_SERVER_DOWN,
    codes.DNS_FOREIGN_SERVER_DOWN,
)
_LOST_PROBES = (
    codes.PROBES_LOST_ON_HOST,
    codes.PROBES_LOST_OUTSIDE,
    codes.PROBES_LOST_BEFORE_BACKEND,
    codes.PROBES_PARTLY_LOST,
)
_LOST_IN_TUNNEL = (codes.PROBES_LOST_BEFORE_BACKEND, codes.PROBES_LOST_IN_TUNNEL)
_LOST_LARGE_PACKETS = (codes.LARGE_PINGS_LOST, codes.LARGE_SEGMENTS_LOST, codes.LARGE_REPLIES_LOST, codes.LINK_PATH_MTU)
_DEAD_LINKS = (codes.LINK_NO_REPLY, codes.LINK_DOWN, codes.LINK_PATH_MTU)
_WITHOUT_MESH = (
    codes.TRACE_HOST_UNREACHABLE,
    codes.PROBE_ROUTER_UNRESPONSIVE,
    codes.PORTS_NOT_LISTED,
    codes.DNS_HOST_UNREACHABLE,
    codes.LINK_WITHOUT_ROUTER,
    codes.IPAM_OWNERS_UNREACHABLE,
    codes.SERVER_GONE,
)
_WITHOUT_ROUTER = (
    *_WITHOUT_MESH,
    codes.PEER_UNREACHABLE,
    codes.MESH_ISOLATED,
    codes.PEER_REFUSES_CONNECTION,
    codes.PEER_CONNECTION_DEAD,
)
_WITHOUT_HOST = (
    *_WITHOUT_ROUTER,
    codes.PEER_CONNECT_TIMEOUT,
    codes.PEER_NO_ROUTE,
    codes.LINK_DOWN,
    codes.LINK_LOSS,
    codes.LINK_NO_REPLY,
    codes.NO_LINK,
    codes.PEER_LEFT,
    codes.PROBES_LOST_IN_TUNNEL,
    codes.PROBES_LOST_UNCOUNTED,
)
_OUTAGES = (
    codes.SITE_DOWN,
    codes.SITE_BACKEND_DOWN,
    codes.SITE_BACKEND_UNRESPONSIVE,
    codes.SITE_PROBE_FAILED,
    codes.SITE_PROXY_RESTARTING,
    codes.PUBLISHED_PORT_DEAD,
    codes.SERVICE_DOWN,
)
"""What clients see of a container that does not run, or that they do not reach."""
_STOPPED = (codes.CONTAINER_NOT_RUNNING, codes.CONTAINER_START_FAILED)
_ROUTING_FAULTS = (
    codes.SITE_LABEL_INVALID,
    codes.SITE_NOT_ALLOWED,
    codes.SITE_NAME_TAKEN,
    codes.SITE_ENTRY_POINT_TAKEN,
    codes.SITE_REFERENCE_MISSING,
    codes.SITE_REFERENCE_OWNER_DOWN,
    codes.SITE_TLS_OPTIONS_DIFFER,
    codes.SITE_NO_SHARED_NETWORK,
)
_LOST_HOSTS = (*UNREACHABLE_HOSTS, codes.PEER_REPLACED)
_REPEATING = (*_LOST_HOSTS, *PEER_STATES, *FAILURES, codes.PUBLISHED_PORT_DEAD, codes.PUBLISHED_PORT_FILTERED)

_CAUSES_LOSS = Effect.ABSORBS | Effect.RAISES | Effect.SUPPORTS

SILENT_ROUTER_ROWS = (
    Row(
        _any_of(codes.ROUTER_UNRESPONSIVE, codes.TRACE_HOST_UNREACHABLE),
        _in(LINK),
        anywhere,
        Effect.ABSORBS | Effect.PROVES | Effect.QUOTES,
    ),
)
"""The rows for the steps of a path that has failed."""

LOSS_ROWS = (
    Row(is_broken, _is_any, on_path, _CAUSES_LOSS),
    Row(
        _any_of(codes.TBF_BURST_TOO_SMALL),
        _any_of(codes.LARGE_REPLIES_NOT_TESTED),
        on_path,
        _CAUSES_LOSS | Effect.PROVES,
    ),
    Row(_is_suspect, _is_any, on_path, _CAUSES_LOSS),
    Row(_any_of(codes.SERVER_NOT_ACCEPTING), _any_of(codes.PROBES_UNANSWERED), on_path, _CAUSES_LOSS),
)
"""The rows that find the step of a trace at which the probes were lost or delayed."""

LINK_ROWS = (
    *_causes_loss(_in(codes.PING_LIMITED.category), _MEASURED, Effect.WARNS),
    *_causes_loss(_in(LIMIT, QUEUE), _MEASURED, Effect.RAISES),
    *_causes_loss(_any_of(codes.FIREWALL_MAY_DROP), _MEASURED, Effect.RAISES),
    *_causes_loss(_in(FILTER), _REPORTED, Effect.RAISES),
    *_causes_loss(_in(MTU), tuple(Basis), Effect.RAISES),
    *_causes_loss(_is_broken_sleeve, tuple(Basis), Effect.RAISES),
    Row(_any_of(codes.ROUTER_UNRESPONSIVE), _any_of(codes.LINK_NO_REPLY), towards_host, Effect.ABSORBS),
    Row(_in(*_UNDERLAY), _in(*_MESH), below_link, Effect.ABSORBS),
    Row(_in(*_MESH, *_UNDERLAY), _in(LINK), below_link, Effect.ABSORBS),
    Row(_in(LINK), _in(LINK), same_link, Effect.ABSORBS),
)
"""The rows that leave one finding for each fault between two hosts: its cause, or else its worst symptom."""

TABLE = (
    # Findings that repeat another finding.
    Row(_any_of(*UNREACHABLE_HOSTS), _any_of(codes.ROUTER_UNRESPONSIVE), lost_during_check, Effect.ABSORBS),
    Row(_any_of(codes.ROUTER_UNRESPONSIVE), _any_of(codes.PEER_TUNNEL_ONLY), towards_host, Effect.ABSORBS),
    Row(_any_of(codes.SITE_PROXY_MISSING), _any_of(codes.SITE_WITHOUT_PROXY), anywhere, Effect.ABSORBS),
    Row(_any_of(codes.VIP_FAULT), _any_of(codes.VIP_OWNERLESS), anywhere, Effect.ABSORBS),
    Row(_is_any, _is_any, repeated_by, Effect.ABSORBS),
    Row(_is_any, _any_of(*WAITING), awaited_by, Effect.ABSORBS),
    Row(_any_of(*SERVER_FAULTS), _any_of(*SERVER_FAULTS), same_server, Effect.ABSORBS),
    *LINK_ROWS,
    # Containers that need other containers.
    Row(_is_any, _is_any, connection_of, Effect.NESTS | Effect.EXCUSES),
    Row(_any_of(*SUSPECTS), _is_any, serves, Effect.EXPLAINS | Effect.EXCUSES),
    Row(_any_of(*FAILURES), _is_any, server_of, Effect.EXPLAINS | Effect.EXCUSES),
    Row(_any_of(*_STOPPED), _any_of(codes.SITE_PROXY_MISSING), same_workload),
    # Hosts and links.
    Row(_any_of(codes.PEER_DOWN), _any_of(*_WITHOUT_HOST), same_host),
    Row(_any_of(codes.LAN_UNREACHABLE), _any_of(*_WITHOUT_HOST), anywhere),
    Row(_any_of(codes.PEER_STOPPED, codes.PEER_RESTARTING), _any_of(*_WITHOUT_ROUTER), same_host),
    Row(_any_of(codes.PEER_UNREACHABLE, codes.PEER_REPLACED), _any_of(*_WITHOUT_MESH), same_host),
    Row(_any_of(codes.MESH_ISOLATED), _any_of(*_WITHOUT_MESH), anywhere),
    Row(_any_of(*_LOST_HOSTS), _any_of(*_OUTAGES, codes.SERVER_GONE), on_lost_host),
    Row(_any_of(codes.RUNTIME_UNRESPONSIVE), _any_of(codes.PUBLISHED_PORT_DEAD, codes.SERVER_GONE), same_host),
    Row(
        _any_of(*UNREACHABLE_HOSTS, codes.ROUTER_UNRESPONSIVE, codes.RUNTIME_UNRESPONSIVE),
        assumes_absence,
        hides_containers,
    ),
    Row(_any_of(codes.RUNTIME_UNRESPONSIVE), _any_of(codes.HOST_NOT_CHECKED), same_host, Effect.NESTS),
    Row(_any_of(codes.SLEEVE_FAILED), _any_of(codes.LINK_DOWN, codes.NO_LINK), same_host),
    Row(_any_of(codes.LINK_NO_REPLY), _any_of(*_LOST_IN_TUNNEL), same_host),
    Row(_any_of(*_DEAD_LINKS), _any_of(*_DEAD_LINKS, codes.LINK_LOSS), adjacent_link, Effect.NESTS),
    Row(
        _any_of(*_DEAD_LINKS),
        _any_of(
            *_DEAD_LINKS,
            *_LOST_IN_TUNNEL,
            codes.NEIGHBOUR_UNRESOLVED,
            codes.SITE_PROBE_FAILED,
            codes.SITE_BACKEND_UNRESPONSIVE,
            codes.PUBLISHED_PORT_DEAD,
        ),
        across_link,
    ),
    Row(_any_of(*_DEAD_LINKS), _is_any, used_link, Effect.EXPLAINS | Effect.EXCUSES),
    # The settings of a host.
    Row(_is_forwarding_off, _any_of(codes.PUBLISHED_PORT_DEAD), same_host),
    Row(_any_of(codes.CONNTRACK_FULL), _any_of(*_LOST_PROBES), same_host),
    Row(
        _any_of(codes.CONTAINERS_MISROUTED, codes.CONTAINERS_UNROUTABLE),
        _any_of(*_DNS_FAILURES, codes.DNS_UPSTREAM_FAILED, codes.PROBES_LOST_OUTSIDE),
        same_host,
    ),
    Row(_any_of(codes.DNS_BLOCKED_ON_HOST, codes.DNS_NOT_LISTENING), _any_of(*_DNS_FAILURES), same_host),
    Row(_any_of(codes.DNS_DOMAIN_MISMATCH), _any_of(codes.DNS_NO_RECORD, codes.DNS_QUERY_REJECTED), same_host),
    Row(_any_of(codes.DNS_NO_UPSTREAM), _any_of(codes.DNS_QUERY_REJECTED), same_host),
    Row(_any_of(codes.NPC_STOPPED), _any_of(codes.NOT_ADMITTED), same_host),
    Row(_any_of(codes.POLICY_SET_UNKNOWN), _any_of(codes.NPC_NOT_ENFORCING), same_host),
    Row(_any_of(codes.UNDERLAY_MTU_TOO_SMALL), _any_of(*_LOST_LARGE_PACKETS), same_host),
    # Containers.
    Row(_any_of(*_STOPPED), _any_of(*_OUTAGES), same_container),
    Row(_any_of(*_ROUTING_FAULTS), _any_of(codes.SITE_DOWN, codes.SITE_NOT_ROUTED), same_container),
    Row(_any_of(codes.ADDRESS_MISSING), _any_of(codes.ROUTE_REJECTS, codes.DEFAULT_ROUTE_MISSING), same_host),
    Row(_any_of(codes.EPHEMERAL_PORTS_EXHAUSTED), _any_of(codes.DNS_SERVER_DOWN), same_host),
    Row(_any_of(codes.LOOPBACK_OF_CLIENT), _any_of(codes.CONNECTION_REFUSED), same_host),
    Row(_any_of(codes.ROUTE_REJECTS), _any_of(codes.DNS_SERVER_UNROUTABLE), same_host),
    Row(_any_of(codes.SERVICE_IN_OTHER_SUBNET), _any_of(codes.NETWORKS_ISOLATED), same_host),
    # One fault that several hosts, replicas, sites or ports show.
    Row(_any_of(*_REPEATING), _any_of(*_REPEATING), same_fault, Effect.NESTS),
)
"""The rows for the result of a check."""


def list_symptoms(code: str = "") -> list[str]:
    """Return the codes that a code explains, or that any code explains. This omits the rows without lists of codes."""
    symptoms: set[str] = set()
    for causes, selected, _, effect in TABLE:
        is_listed = isinstance(causes, Codes) and code in ("", *causes.members) and Effect.EXPLAINS in effect
        if is_listed and isinstance(selected, Codes):
            symptoms |= selected.members
    return sorted(symptoms - {code})
