"""Reduce one run of `weave check` to root causes, and to the evidence that ends an incident. No I/O.

The absence of a finding proves little: the mesh forgets a dead host, a finding ages into a warning, and a host that
was not checked has no findings at all. So `Survey.outcome_of` asks for a host that has answered and was inspected.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto

from weave.api import codes
from weave.api.absence import ABSENCES
from weave.api.check import CheckReport, FindingReport, parse_finding
from weave.api.findings import NETWORK, Finding, FindingType, Scope, Subject
from weave.api.presence import HostState
from weave.api.report import Report
from weave.api.text.ids import SHORT_CHARACTERS
from weave.api.workloads import compose_workload_of
from weave.controllers.presence.view import Presence
from weave.features.notify.gossip import MAX_TEXT, Absence, Incident
from weave.features.traffic.services.findings import service_findings
from weave.model.names import PeerName

UNREACHABLE_BY_STATE = {HostState.UNREACHABLE: codes.PEER_DOWN, HostState.STOPPED: codes.PEER_STOPPED}
UNRESPONSIVE = (codes.ROUTER_UNRESPONSIVE, codes.ROUTER_MUST_RESTART)
HOST_NOT_INSPECTED = (codes.HOST_NOT_CHECKED, codes.HOST_CHECK_TIMED_OUT, codes.NPC_TIMED_OUT, codes.ROUTER_STARTING)
RUNTIME_NOT_INSPECTED = (codes.RUNTIME_UNRESPONSIVE, codes.ROUTER_STARTING)
CONTAINER_FAILURES = (codes.CONTAINER_START_FAILED, codes.SITE_BACKEND_DOWN, codes.SITE_DOWN, codes.SITE_PROBE_FAILED)
"""The findings that keep the incident of a workload open, even as warnings."""


class Outcome(Enum):
    """Why an incident ends."""

    RECOVERED = auto()
    REMOVED = auto()


@dataclass(frozen=True, slots=True)
class Fault:
    """A root cause."""

    finding: Finding
    display_name: str
    """The subject's name in the all-clear."""
    sites: tuple[str, ...] = ()
    """The sites of the subject's host or Compose project."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Observations:
    """The input of a round."""

    check: CheckReport
    host_findings: Sequence[Finding]
    """The findings as the hosts have reported them. `check` merges them, and folds a crash into its clients' errors."""
    report: Report
    nicknames: Mapping[PeerName, str]
    """The hosts that the mesh knows or that own address space, whether they are reachable or not."""
    presence: Presence


@dataclass(slots=True)
class Survey:
    """What one round has found."""

    faults: dict[Subject, Fault] = field(default_factory=dict)
    failing: set[Subject] = field(default_factory=set)
    """The subjects with a fault or a symptom. A symptom opens no incident, but keeps an incident open."""
    warnings: set[tuple[Subject, str]] = field(default_factory=set)
    """The code of each warning, with its subject."""
    verified: set[Subject] = field(default_factory=set)
    """The hosts that are connected, the hosts that the round has inspected, and the workloads that run."""
    inventoried: set[PeerName] = field(default_factory=set)
    """The hosts whose stopped containers are all known."""
    removed: set[PeerName] = field(default_factory=set)

    def keep_forgotten_hosts(self, previous: Survey) -> None:
        """Keep the fault of a host that the mesh has forgotten. A pause or the rate limit may delay its message."""
        for subject, fault in previous.faults.items():
            if (
                subject.scope is Scope.REACHABILITY
                and subject not in self.verified
                and subject.peer not in self.removed
            ):
                self.faults.setdefault(subject, fault)

    def outcome_of(self, incident: Incident) -> Outcome | None:
        """Return why an incident has ended; None if it lasts, or if this round cannot know."""
        subject = incident.subject
        if subject.peers & self.removed:
            return Outcome.REMOVED
        if subject in self.failing or (subject, incident.code) in self.warnings:
            return None
        required = {Subject(Scope.HOST, peer) for peer in subject.peers} if subject.scope is Scope.LINK else {subject}
        if required <= self.verified:
            return Outcome.RECOVERED
        return Outcome.REMOVED if subject.scope is Scope.WORKLOAD and subject.peer in self.inventoried else None


def select_watched_hosts(
    nicknames: Mapping[PeerName, str], mesh_peers: Collection[PeerName], ring_owners: Collection[PeerName]
) -> dict[PeerName, str]:
    """Return `Observations.nicknames`. A new or restored router may know an absent host only from the ring."""
    peers = (nicknames.keys() & mesh_peers).union(ring_owners)
    return {peer: nicknames.get(peer, "") for peer in peers}


def build_survey(observed: Observations, absences: Mapping[PeerName, Absence]) -> Survey:
    """Evaluate the observations of a round."""
    return _SurveyBuilder(observed, absences).build()


class _SurveyBuilder:
    """Gives each finding a subject. The first fault of a subject is kept, so the steps go from cause to effect."""

    def __init__(self, observed: Observations, absences: Mapping[PeerName, Absence]) -> None:
        self._observed = observed
        self._absences = absences
        self._survey = Survey()
        self._sites = observed.report.get("Sites", [])
        connected = observed.presence.connected
        self._nicknames = {peer: nickname or peer for peer, nickname in sorted(observed.nicknames.items())}
        # A rebuilt host shares its nickname with its former peer. Findings mean the connected peer.
        self._peers = {self._nicknames[peer]: peer for peer in sorted(self._nicknames, key=connected.__contains__)}
        self._checked = {self._peers[host] for host in observed.check["Hosts"] if host in self._peers} & connected
        self._crashes = _list_crashes(observed)
        self._running = _list_running_workloads(observed.report)
        self._subjects_by_container = {container: subjects[0] for container, subjects in self._running.items()}
        for finding in observed.host_findings:
            if finding.container is not None and finding.host in self._peers:
                container = finding.container
                subject = _workload(self._peers[finding.host], container.workload or container.name)
                self._subjects_by_container.setdefault(container.container_id, subject)

    def build(self) -> Survey:
        self._add_unreachable_hosts()
        self._add_runtime_outages()
        self._add_crashes()
        self._add_findings()
        self._add_services()
        self._add_crashes_with_unreported_causes()
        self._add_evidence()
        return self._survey

    def _add_fault(self, subject: Subject, finding: Finding, *, is_symptom: bool = False) -> None:
        self._survey.failing.add(subject)
        if not is_symptom and subject not in self._survey.faults:
            self._survey.faults[subject] = Fault(finding, self._name_of(subject, finding), self._sites_of(subject))

    def _add_unreachable_hosts(self) -> None:
        presence = self._observed.presence
        revoked = {*map(PeerName, self._observed.report.get("Revoked", ()))}
        self._survey.removed = {*revoked, *presence.in_state(HostState.REMOVED)}
        self._survey.removed.update(peer for peer, absence in self._absences.items() if absence.is_removed)
        unresponsive = {row.host: row for row in self._observed.host_findings if row.has_code(*UNRESPONSIVE)}
        for peer, name in self._nicknames.items():
            subject = Subject(Scope.REACHABILITY, peer)
            if peer in presence.connected:
                if name in unresponsive:
                    self._add_fault(subject, unresponsive[name])
            elif peer not in self._absences and peer not in self._survey.removed:
                finding_type = UNREACHABLE_BY_STATE.get(presence.state_of(peer), codes.PEER_UNREACHABLE)
                self._add_fault(subject, finding_type.finding(name, peer=name))

    def _add_runtime_outages(self) -> None:
        """Treat a stopped Docker like a crash of all its containers, which the check only warns of too."""
        outages = (row for row in self._observed.host_findings if row.has_code(codes.RUNTIME_UNRESPONSIVE))
        for outage in outages:
            for subject in self._subjects_of(outage):
                self._add_fault(subject, outage, is_symptom=subject.peer in self._absences)

    def _add_crashes(self) -> None:
        for crash, causes in self._crashes:
            for subject in self._subjects_of(crash):
                self._add_fault(subject, crash, is_symptom=bool(causes))

    def _add_crashes_with_unreported_causes(self) -> None:
        """Report a crash whose cause opens no incident, as with a server that the operator has stopped or removed."""
        for crash, causes in self._crashes:
            if any(map(self._is_reported, causes)):
                continue
            confirmed = next((parse_finding(row) for row in causes if row["State"] == "broken"), None)
            for subject in self._subjects_of(crash):
                self._add_fault(subject, crash if confirmed is None else crash.with_root_cause(confirmed))

    def _is_reported(self, cause: FindingReport) -> bool:
        """Return whether the host of a cause has that fault, is unreachable, or has lost its runtime."""
        explaining_codes = cause["Code"], codes.RUNTIME_UNRESPONSIVE.code
        return any(
            subject.scope is Scope.REACHABILITY or fault.finding.code in explaining_codes
            for subject, fault in self._survey.faults.items()
            if subject.peer == self._peers.get(cause["Host"])
        )

    def _add_findings(self) -> None:
        has_lost_host = self._has_lost_host()
        crashed_hosts = {subject.peer for subject in self._survey.failing if subject.scope is Scope.WORKLOAD}
        for row in self._observed.check["Findings"]:
            finding = parse_finding(row)
            if finding.has_code(codes.SERVICE_DOWN):
                continue
            may_be_absent = has_lost_host or bool(crashed_hosts)
            is_symptom = bool(row.get("ExplainedBy")) or (may_be_absent and finding.has_code(*ABSENCES))
            for subject in self._subjects_of(finding):
                repeats_crash = finding.has_code(codes.CONTAINER_NOT_RUNNING) and subject.peer in crashed_hosts
                is_consequence = repeats_crash or (has_lost_host and subject == NETWORK)
                self._add_row(row, subject, finding, is_symptom=is_symptom or is_consequence)

    def _add_row(self, row: FindingReport, subject: Subject, finding: Finding, *, is_symptom: bool) -> None:
        if row["State"] == "broken":
            self._add_fault(subject, finding, is_symptom=is_symptom)
        elif subject.scope is Scope.WORKLOAD and finding.has_code(*CONTAINER_FAILURES):
            self._survey.failing.add(subject)
        elif row["State"] == "doubt":
            self._survey.warnings.add((subject, finding.code))

    def _add_services(self) -> None:
        """Attribute a service without a healthy backend to its failing backends. Its finding names no container."""
        for service in self._observed.report.get("Services", ()):
            outages = [finding for finding in service_findings([service]) if finding.has_code(codes.SERVICE_DOWN)]
            for backend in service["Backends"] if outages else ():
                peer = self._peers.get(backend["NickName"])
                if backend["State"] == "down" and peer in self._checked:
                    subject = self._subjects_by_container.get(backend["ContainerID"], Subject(Scope.HOST, peer))
                    self._add_fault(subject, replace(outages[0], host=backend["NickName"]))

    def _add_evidence(self) -> None:
        survey = self._survey
        has_runtime = self._checked_hosts_without(*RUNTIME_NOT_INSPECTED)
        survey.inventoried = has_runtime & self._checked_hosts_without(codes.ADDRESS_NOT_TESTED)
        survey.verified = {
            *(Subject(Scope.REACHABILITY, peer) for peer in self._observed.presence.connected),
            *(Subject(Scope.HOST, peer) for peer in self._checked_hosts_without(*HOST_NOT_INSPECTED)),
            *(subject for subjects in self._running.values() for subject in subjects if subject.peer in has_runtime),
        }
        if not self._has_lost_host():
            survey.verified.add(NETWORK)

    def _has_lost_host(self) -> bool:
        return any(subject.scope is Scope.REACHABILITY for subject in self._survey.faults)

    def _checked_hosts_without(self, *types: FindingType) -> set[PeerName]:
        return self._checked - {
            self._peers.get(row.host) for row in self._observed.host_findings if row.has_code(*types)
        }

    def _subjects_of(self, finding: Finding) -> list[Subject]:
        """Return what a finding is about; nothing if it involves a host that was not checked."""
        other = self._peers.get(finding.other_host)
        if other is not None and other not in self._checked:
            return []
        if finding.container is not None and finding.container.container_id in self._subjects_by_container:
            subject = self._subjects_by_container[finding.container.container_id]
            return [subject] if subject.peer in self._checked else []
        peers = self._hosts_of(finding)
        if not peers:
            return [NETWORK]
        return [_host_or_link(peer, other) for peer in peers if peer in self._checked]

    def _hosts_of(self, finding: Finding) -> list[PeerName]:
        """Return the host of a finding, or all hosts whose identical findings the check has merged."""
        if finding.host in self._peers:
            return [self._peers[finding.host]]
        reporters = {row.host for row in self._observed.host_findings if finding.host and row.code == finding.code}
        return [peer for name, peer in self._peers.items() if name in reporters]

    def _name_of(self, subject: Subject, finding: Finding) -> str:
        host = self._nicknames.get(subject.peer, subject.peer)
        if subject.scope is Scope.WORKLOAD:
            return f"{finding.container.name if finding.container else subject.name} on {host}"
        if subject.scope is Scope.LINK:
            return f"the link between {host} and {self._nicknames[PeerName(subject.name)]}"
        return "the network" if subject == NETWORK else f"the host {host}"

    def _sites_of(self, subject: Subject) -> tuple[str, ...]:
        if subject.scope is Scope.WORKLOAD:
            project = subject.name.rpartition("/")[0]
            names = {site["Name"] for site in self._sites if project and site["Project"] == project}
        elif subject.scope is Scope.REACHABILITY:
            host = self._nicknames[subject.peer]
            names = {site["Name"] for site in self._sites for row in site["Backends"] if row["NickName"] == host}
        else:
            names = set()
        return tuple(sorted(names))


def _workload(peer: PeerName, name: str) -> Subject:
    return Subject(Scope.WORKLOAD, peer, name[:MAX_TEXT])


def _host_or_link(peer: PeerName, other: PeerName | None) -> Subject:
    """Return the same subject for both directions of a link, because either end may report its fault."""
    if other is None or other == peer:
        return Subject(Scope.HOST, peer)
    return Subject(Scope.LINK, min(peer, other), max(peer, other))


def _list_crashes(observed: Observations) -> list[tuple[Finding, list[FindingReport]]]:
    """Return the finding of each crashed container, and the failed connections that the check names as its cause."""
    rows = observed.check["Findings"]
    cause_codes = {
        row["Container"]["ID"]: row.get("ExplainedBy")
        for row in rows
        if "Container" in row and row["Code"] == codes.CONTAINER_NOT_RUNNING.code
    }
    causes: dict[str, list[FindingReport]] = {}
    for row in rows:
        for container_id in row.get("Affected", ()):
            if row["Code"] == cause_codes.get(container_id):
                causes.setdefault(container_id, []).append(row)
    return [
        (replace(finding, cause=f"the container {container.name} has crashed"), causes.get(container.container_id, []))
        for finding in observed.host_findings
        if finding.has_code(codes.CONTAINER_NOT_RUNNING) and (container := finding.container) is not None
    ]


def _list_running_workloads(report: Report) -> dict[str, list[Subject]]:
    """Return the workload of each running container. Outside Compose, only the DNS records have a container's name."""
    dns_names: dict[str, set[str]] = {}
    for record in report["DNS"]["Entries"] if report["DNS"] else ():
        dns_names.setdefault(record["ContainerID"], set()).add(record["Hostname"].partition(".")[0])
    workloads = {}
    for row in report["Endpoints"]:
        container, compose = row["ContainerID"], compose_workload_of(row["Labels"])
        names = [compose] if compose else [*sorted(dns_names.get(container, ())), container[:SHORT_CHARACTERS]]
        workloads[container] = [_workload(PeerName(row["Peer"]), name) for name in names]
    return workloads
