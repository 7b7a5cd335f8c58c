"""What the docs promise for each cell. No I/O, and independent of the product's code.

The sources are services.md, outside.md, policy.md, clusters.md and guide.md. Where the docs promise nothing,
the outcome is `ANY`: the client may get an answer or not, but an answer must still come from the right server and show
the right source.
"""

from dataclasses import dataclass
from enum import StrEnum

from tests.system.matrix import (
    BALANCED,
    CONTAINER_TARGETS,
    DATAGRAMS,
    EXTERNAL_IPS,
    FINAL_EVENTS,
    FORWARDING_HOST,
    HOST_PORTS,
    INGRESS_ADDRESSES,
    JOINED_BACKEND,
    OUTBOUND,
    OWNER,
    OWNER_DOWN,
    Case,
    Client,
    Event,
    Phase,
    Target,
    Traffic,
)

RECOVERY_S = {
    Event.FLUSH: 1.0,
    Event.DRAIN: 2.5,
    Event.EXIT: 2.5,
    Event.SHUTDOWN: 10.0,
    Event.POWER_LOSS: 10.0,
    Event.PARTITION: 13.0,  # 10 s to detect the silent host, and 3 s for the failover
}
"""Time after an event from which new connections work. After the other events they work at once."""


class Outcome(StrEnum):
    """What the client gets."""

    ANSWER = "an answer"
    FORBIDDEN = "HTTP status 403"
    RESET = "a refusal or a reset"
    NO_ANSWER = "no answer"
    ANY = "any outcome"


class Source(StrEnum):
    """The source address that the server sees."""

    CLIENT = "the client's address"
    CLIENT_HOST = "the address of the client's host"
    BRIDGE = "the bridge address of a host"
    EGRESS_IP = "the egress IP"
    VIA_HOST = "the address of the host that the egress rule names"
    FORWARDING_HOST = "the address of the service's --via host"


@dataclass(frozen=True, slots=True)
class Expectation:
    """The right result of a cell."""

    outcome: Outcome
    source: Source
    servers: frozenset[str]
    """The servers that may answer."""
    within_s: float


def expect(case: Case) -> Expectation:
    """Return the right result of a cell."""
    outcome = _at_rest(case)
    if case.cell.target is Target.EGRESS_VIA and case.event in FINAL_EVENTS:
        outcome = Outcome.NO_ANSWER if case.cell.phase is Phase.NEW else Outcome.ANY  # never sent directly
    elif outcome is Outcome.ANSWER and case.cell.phase is Phase.OPEN:
        outcome = _open_connection(case)
    elif outcome is not Outcome.NO_ANSWER and not _is_reachable(case):
        outcome = Outcome.ANY
    return Expectation(outcome, _source(case), _servers(case), RECOVERY_S.get(case.event, 0.0))


def is_answered(case: Case) -> bool:
    """Return whether the client must get an answer."""
    return expect(case).outcome is Outcome.ANSWER


def _at_rest(case: Case) -> Outcome:
    setup, cell = case.setup, case.cell
    if cell.target in HOST_PORTS:
        # The kernel rate-limits the ICMP errors that refuse UDP.
        is_refused = cell.target is not Target.PORT_AT_EGRESS_IP and cell.traffic not in DATAGRAMS
        return Outcome.RESET if is_refused else Outcome.NO_ANSWER
    if cell.target in (*OUTBOUND, Target.DEVICE):
        return Outcome.ANSWER
    if cell.crosses_clusters:
        return _between_clusters(case)
    if setup.policy and cell.client is Client.C2:
        return Outcome.NO_ANSWER
    if setup.policy and cell.client is Client.REMOTE and cell.traffic in DATAGRAMS:
        # The policy allows the bridge addresses. The docs leave open whether it applies before or after masquerading.
        return Outcome.NO_ANSWER if cell.target in INGRESS_ADDRESSES else Outcome.ANY
    if is_hairpin(case) and setup.policy:
        # The client is unknown to the policy, unless its egress IP has moved to the backend's host.
        return Outcome.ANY if setup.egress else Outcome.NO_ANSWER
    if _crosses_subnets(case) and not is_hairpin(case):
        return Outcome.NO_ANSWER
    if setup.policy and _may_be_snated_to_another_host(case):
        return Outcome.ANY  # an unknown client matches none of the policy's CIDRs
    return Outcome.FORBIDDEN if cell.traffic is Traffic.POST else Outcome.ANSWER


def _crosses_subnets(case: Case) -> bool:
    cell = case.cell
    return case.setup.second_subnet and cell.client.is_container and (cell.client is Client.C2) != (cell.backend == 2)


def is_hairpin(case: Case) -> bool:
    """Return whether a container is an external client of a service. A host then DNATs and SNATs the connection."""
    return case.cell.target in EXTERNAL_IPS and _crosses_subnets(case)


def _is_hairpin_by_egress_ip(case: Case) -> bool:
    """Return whether the owner of the client's egress IP may be the host that DNATs a hairpin connection."""
    return is_hairpin(case) and case.setup.egress and case.cell.client is not Client.C2


def _may_be_snated_to_another_host(case: Case) -> bool:
    """Return whether h1 may forward an external client of a service IP to the spare backend on h2."""
    cell = case.cell
    return cell.client.host is None and cell.target is Target.SERVICE and cell.backend == 1 and case.uses_spare


def _between_clusters(case: Case) -> Outcome:
    """Return the outcome at rest of a cell whose client and backend are in different clusters."""
    setup, cell = case.setup, case.cell
    if setup.second_subnet and (cell.client is Client.C2 or cell.backend == 2):
        return Outcome.NO_ANSWER  # only the default subnets are joined
    if setup.policy and cell.client is Client.C4:
        return Outcome.NO_ANSWER  # a selector without the cluster label matches only the local cluster
    return Outcome.FORBIDDEN if cell.traffic is Traffic.POST else Outcome.ANSWER


def _is_reachable(case: Case) -> bool:
    """Return whether a path to a running server exists after the event."""
    cell, event = case.cell, case.event
    if event is Event.PARTITION:
        if cell.target in HOST_PORTS or cell.target is Target.EGRESS or _is_hairpin_by_egress_ip(case):
            return False  # either side may own the address
        ends = {cell.client.host, case.publishing_host, _serving_host(case)} - {None}
        return OWNER not in ends or len(ends) == 1
    if cell.backend == JOINED_BACKEND:
        return True
    if cell.target in CONTAINER_TARGETS:
        return event not in (Event.EXIT, Event.REMOVE) and not (event in OWNER_DOWN and cell.backend == 1)
    # After a power loss, the gateway keeps the routes to the host for the BGP hold time of 30 s.
    return not (event is Event.POWER_LOSS and cell.is_balanced_by_bgp and cell.backend == 1)


def _serving_host(case: Case) -> str | None:
    """Return the host of the backend, which may be a forwarder."""
    return FORWARDING_HOST if case.cell.target is Target.DEVICE else case.backend_host


def _open_connection(case: Case) -> Outcome:
    """Return what becomes of a connection that worked before the event."""
    cell, event = case.cell, case.event
    if event is Event.REBOOT and "h2" in (cell.client.host, case.publishing_host, _serving_host(case)):
        return Outcome.ANY
    if not _is_reachable(case):
        return Outcome.ANY
    if event in OWNER_DOWN and case.uses_spare:
        return Outcome.ANY  # connections to a dead host are reset once they wait for an acknowledgement
    if cell.traffic is Traffic.UDP:
        return Outcome.ANSWER  # the flow moves to a backend that is up
    if (event is Event.FLUSH and is_hairpin(case)) or (event in OWNER_DOWN and _is_hairpin_by_egress_ip(case)):
        return Outcome.ANY  # a connection with SNAT may be reset
    if event in (*OWNER_DOWN, Event.PARTITION):
        return Outcome.ANY if cell.target in (Target.ARP_VIP, Target.EGRESS) else Outcome.ANSWER
    if not case.uses_spare:
        return Outcome.ANSWER
    if cell.backend == 1 and cell.is_balanced_by_bgp:
        return Outcome.ANY  # the spare is on another host, so the gateway moves the connection to that host
    return Outcome.ANSWER if event is Event.DRAIN else Outcome.RESET


def _source(case: Case) -> Source:
    cell = case.cell
    if cell.target is Target.DEVICE:
        return Source.FORWARDING_HOST
    if cell.target is Target.EGRESS_VIA:
        return Source.VIA_HOST
    if cell.target in OUTBOUND:
        return Source.EGRESS_IP if cell.target is Target.EGRESS else Source.CLIENT_HOST
    if is_hairpin(case):
        return Source.BRIDGE
    return Source.BRIDGE if cell.client.host is None and cell.target not in INGRESS_ADDRESSES else Source.CLIENT


def _servers(case: Case) -> frozenset[str]:
    cell = case.cell
    if cell.backend is None:
        return frozenset({"server"} if cell.target in (*OUTBOUND, Target.DEVICE) else ())
    backend, spare = f"web{cell.backend}", f"spare{cell.backend}"
    if cell.target not in BALANCED or not case.uses_spare:
        return frozenset({backend})
    if cell.phase is Phase.OPEN and (case.event is Event.DRAIN or cell.traffic is Traffic.STREAM):
        return frozenset({backend, spare})
    return frozenset({spare})
