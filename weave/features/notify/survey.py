"""Reduce one run of `weave check` to root causes, and to the evidence that ends an incident. No I/O.

The absence of a finding proves little: the mesh forgets a dead host, a finding ages into a warning, and a host that
was not checked has no findings at all. So `Survey.outcome_of` asks for a host that has answered and was inspected.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple

from weave.api import codes
from weave.api.diagnosis.absence import ABSENCES
from weave.api.diagnosis.findings import NETWORK, Basis, Finding, FindingType, Host, Qualifier, Scope, Subject
from weave.api.diagnosis.subjects import Evaluation, list_running_workloads, subject_of
from weave.api.presence import HostState
from weave.api.report import Report
from weave.controllers.presence.view import Presence
from weave.features.notify.gossip import Absence, Incident
from weave.model.names import PeerName

UNREACHABLE_BY_STATE = {HostState.UNREACHABLE: codes.PEER_DOWN, HostState.STOPPED: codes.PEER_STOPPED}
UNRESPONSIVE = (codes.ROUTER_UNRESPONSIVE, codes.ROUTER_MUST_RESTART)
HOST_NOT_INSPECTED = (codes.HOST_NOT_CHECKED, codes.HOST_CHECK_TIMED_OUT, codes.NPC_TIMED_OUT, codes.ROUTER_STARTING)
RUNTIME_NOT_INSPECTED = (codes.RUNTIME_UNRESPONSIVE, codes.ROUTER_STARTING)


class Outcome(Enum):
    """Why an incident ends."""

    RECOVERED = auto()
    REMOVED = auto()


class FaultKey(NamedTuple):
    """The identity of an incident: a subject and a cause."""

    subject: Subject
    code: str

    @classmethod
    def of(cls, subject: Subject, code: str) -> FaultKey:
        """Return the key of a finding or an incident. The code of an unreachable host changes as the outage ages."""
        return cls(subject, "" if subject.scope is Scope.REACHABILITY else code)


@dataclass(frozen=True, slots=True)
class Fault:
    """A root cause."""

    finding: Finding
    display_name: str
    """The subject's name in the all-clear."""
    sites: tuple[str, ...] = ()
    """The sites that fail for their visitors because of the fault."""
    is_warning: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Observations:
    """The input of a round."""

    evaluation: Evaluation
    report: Report
    nicknames: Mapping[PeerName, str]
    """The hosts that the mesh knows or that own address space, whether they are reachable or not."""
    presence: Presence


@dataclass(slots=True)
class Survey:
    """What one round has found."""

    faults: dict[FaultKey, Fault] = field(default_factory=dict)
    lasting: set[FaultKey] = field(default_factory=set)
    """The errors and the warnings. A symptom or a warning opens no incident, but keeps its incident open."""
    failing: set[Subject] = field(default_factory=set)
    """The subjects that fail for any cause, so that none of their incidents ends. The faults of a host end singly."""
    verified: set[Subject] = field(default_factory=set)
    """The hosts that are connected, those that the round has inspected, and the workloads and sites that work."""
    inventoried: set[PeerName] = field(default_factory=set)
    """The hosts whose stopped containers are all known."""
    listed_sites: set[str] | None = None
    """The host names of all sites; None while a host is lost."""
    removed: set[PeerName] = field(default_factory=set)

    def keep_forgotten_hosts(self, previous: Survey) -> None:
        """Keep the fault of a host that the mesh has forgotten. A pause or the rate limit may delay its message."""
        for key, fault in previous.faults.items():
            subject = key.subject
            if (
                subject.scope is Scope.REACHABILITY
                and subject not in self.verified
                and subject.peer not in self.removed
            ):
                self.faults.setdefault(key, fault)

    def outcome_of(self, incident: Incident) -> Outcome | None:
        """Return why an incident has ended; None if it lasts, or if this round cannot know."""
        subject = incident.subject
        if subject.peers & self.removed:
            return Outcome.REMOVED
        if subject in self.failing or FaultKey.of(subject, incident.code) in self.lasting:
            return None
        required = {Subject(Scope.HOST, peer) for peer in subject.peers} if subject.scope is Scope.LINK else {subject}
        if required <= self.verified:
            return Outcome.RECOVERED
        if subject.is_site:
            return None if self.listed_sites is None or subject.name in self.listed_sites else Outcome.REMOVED
        return Outcome.REMOVED if subject.scope is Scope.WORKLOAD and subject.peer in self.inventoried else None


def select_watched_hosts(
    nicknames: Mapping[PeerName, str], mesh_peers: Collection[PeerName], ring_owners: Collection[PeerName]
) -> dict[PeerName, str]:
    """Return `Observations.nicknames`. A new or restored router may know an absent host only from the ring."""
    peers = (nicknames.keys() & mesh_peers).union(ring_owners)
    return {peer: nicknames.get(peer, "") for peer in peers}


def build_survey(observed: Observations, absences: Mapping[PeerName, Absence]) -> Survey:
    """Select the faults of a round, and its evidence of recovery."""
    return _SurveyBuilder(observed, absences).build()


class _SurveyBuilder:
    """Takes each verdict from the check. Only the reachability of hosts comes from presence."""

    def __init__(self, observed: Observations, absences: Mapping[PeerName, Absence]) -> None:
        self._observed = observed
        self._evaluation = observed.evaluation
        self._absences = absences
        self._survey = Survey()
        self._findings = [*self._evaluation.errors, *self._evaluation.warnings]
        self._sites = observed.report.get("Sites", [])
        self._nicknames = {peer: nickname or peer for peer, nickname in sorted(observed.nicknames.items())}
        self._checked = self._evaluation.checked_hosts & observed.presence.connected

    def build(self) -> Survey:
        self._add_unreachable_hosts()
        has_lost_host = bool(self._survey.faults)
        self._add_errors(has_lost_host=has_lost_host)
        self._add_warnings()
        self._add_evidence(has_lost_host=has_lost_host)
        return self._survey

    def _subject_of(self, finding: Finding) -> Subject:
        """Return the subject of an incident. No round can check a forgotten host, or a host of another cluster."""
        subject = subject_of(finding)
        if subject.scope is Scope.REACHABILITY or finding.workload or subject.peers <= self._nicknames.keys():
            return subject
        return Subject(Scope.HOST, finding.host.peer) if finding.host.peer in self._nicknames else NETWORK

    def _add_fault(self, subject: Subject, finding: Finding, *, is_warning: bool = False) -> None:
        fault = Fault(finding, self._name_of(subject, finding), self._sites_of(subject, finding), is_warning)
        self._survey.faults.setdefault(FaultKey.of(subject, finding.code), fault)

    def _add_unreachable_hosts(self) -> None:
        presence = self._observed.presence
        revoked = {*map(PeerName, self._observed.report.get("Revoked", ()))}
        self._survey.removed = {*revoked, *presence.in_state(HostState.REMOVED)}
        self._survey.removed.update(peer for peer, absence in self._absences.items() if absence.is_removed)
        unresponsive = {row.host.peer: row for row in self._findings if row.has_code(*UNRESPONSIVE)}
        for peer, name in self._nicknames.items():
            subject = Subject(Scope.REACHABILITY, peer)
            if peer in presence.connected:
                if peer in unresponsive:
                    finding = unresponsive[peer]
                    self._add_fault(subject, finding, is_warning=finding in self._evaluation.warnings)
            elif peer not in self._absences and peer not in self._survey.removed:
                finding_type = UNREACHABLE_BY_STATE.get(presence.state_of(peer), codes.PEER_UNREACHABLE)
                self._add_fault(
                    subject, finding_type.finding(Host(peer, name), peer=name), is_warning=not self._is_missed(peer)
                )
        self._survey.failing.update(key.subject for key in self._survey.faults)

    def _is_missed(self, peer: PeerName) -> bool:
        """Return whether the check calls the loss of a host an error. It only warns of a host without containers."""
        errors = self._evaluation.errors
        return any(peer in self._subject_of(error).peers or error.has_code(codes.MESH_ISOLATED) for error in errors)

    def _add_errors(self, *, has_lost_host: bool) -> None:
        roots = {error.fault: error for error in self._evaluation.errors if not error.explained_by}
        for error in self._evaluation.errors:
            subject = self._subject_of(error)
            if subject.scope is not Scope.HOST:
                self._survey.failing.add(subject)
            root = roots.get(error.fault, error)
            # A drained host has no incident, and need not be the one that has a missing container.
            is_assumed = (
                self._subject_of(root).scope is Scope.REACHABILITY
                and error.has_code(*ABSENCES)
                and not error.has_code(codes.SERVER_GONE)
            )
            is_symptom = (root is not error and not is_assumed) or (has_lost_host and error.has_code(*ABSENCES))
            if not is_symptom and subject.peers <= self._checked:
                self._add_fault(subject, error)

    def _add_warnings(self) -> None:
        """Report a stopped Docker, which hides all crashes."""
        for warning in self._evaluation.warnings:
            subject = self._subject_of(warning)
            if warning.has_code(codes.RUNTIME_UNRESPONSIVE) and subject.peer not in self._absences:
                self._add_fault(subject, warning, is_warning=True)
            elif subject.scope is Scope.WORKLOAD and _may_still_fail(warning):
                self._survey.failing.add(subject)

    def _add_evidence(self, *, has_lost_host: bool) -> None:
        survey = self._survey
        survey.lasting = {
            FaultKey.of(self._subject_of(row), row.code) for row in self._findings if not _is_stopped(row)
        }
        has_runtime = self._checked_hosts_without(*RUNTIME_NOT_INSPECTED)
        survey.inventoried = has_runtime & self._checked_hosts_without(codes.ADDRESS_NOT_TESTED)
        running = list_running_workloads(self._observed.report).values()
        survey.verified = {
            *(Subject(Scope.REACHABILITY, peer) for peer in self._observed.presence.connected),
            *(Subject(Scope.HOST, peer) for peer in self._checked_hosts_without(*HOST_NOT_INSPECTED)),
            *(subject for subjects in running for subject in subjects if subject.peer in has_runtime),
            *map(Subject.of_site, self._evaluation.working_sites),
        }
        if not has_lost_host:
            survey.verified.add(NETWORK)
            survey.listed_sites = {site["Name"] for site in self._sites}

    def _checked_hosts_without(self, *types: FindingType) -> set[PeerName]:
        return set(self._checked) - {row.host.peer for row in self._findings if row.has_code(*types)}

    def _name_of(self, subject: Subject, finding: Finding) -> str:
        host = self._nicknames.get(subject.peer, subject.peer)
        match subject.scope:
            case Scope.WORKLOAD if subject.is_site:
                return f"the site {subject.name}"
            case Scope.WORKLOAD:
                return f"{finding.container.name if finding.container else subject.name} on {host}"
            case Scope.LINK:
                return f"the link between {host} and {self._nicknames.get(PeerName(subject.name), subject.name)}"
            case Scope.HOST:
                return f"{finding.code} in the network" if subject == NETWORK else f"{finding.code} on {host}"
            case Scope.REACHABILITY:
                return f"the host {host}"

    def _sites_of(self, subject: Subject, finding: Finding) -> tuple[str, ...]:
        """Return the sites that fail for a cause. The finding about a lost host comes from presence, and has none."""
        roots = [row for row in self._findings if not row.explained_by]
        if subject.scope is Scope.REACHABILITY:
            own = [
                row for row in roots if subject.peer in self._subject_of(row).peers or row.has_code(codes.MESH_ISOLATED)
            ]
        else:
            own = [row for row in roots if (self._subject_of(row), row.code) == (subject, finding.code)]
        return tuple(sorted(finding.sites.union(*(row.sites for row in own))))


def _may_still_fail(warning: Finding) -> bool:
    """Return whether a warning about a workload is an excused failure, or a test that has not finished."""
    if _is_stopped(warning):
        return False
    is_excused = not warning.qualifiers.isdisjoint((Qualifier.STARTING, Qualifier.STOPPED))
    return is_excused or warning.has_code(codes.SITE_BACKEND_DOWN) or codes.basis_of(warning) is Basis.NOT_TESTED


def _is_stopped(finding: Finding) -> bool:
    """Return whether the operator has stopped a container, which ends its incidents."""
    return finding.has_code(codes.CONTAINER_NOT_RUNNING) and Qualifier.STOPPED in finding.qualifiers
