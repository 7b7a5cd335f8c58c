"""`Finding`: the result of one check, as `weave check`, `weave trace` and `weave status` compute with it. No I/O.

Warnings of the router, findings of `weave check` and steps of a trace are all findings. A finding is an observation:
its severity follows from its code and its qualifiers. Logic compares the code, the qualifiers and the subject of
a finding, and never reads its messages. `weave.api.codes` has the type of each finding.
`weave.api.diagnosis.check` and `weave.api.diagnosis.trace` render findings as JSON.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import ClassVar, Literal

from weave.model.addresses import IPAddress
from weave.model.names import PeerName

Severity = Literal["broken", "doubt", "note", "ok"]
UNCLASSIFIED = "unclassified"
"""The code under which the metrics count a finding whose code this version does not know."""
MAX_SUBJECT_NAME = 255


@dataclass(frozen=True, slots=True)
class Host:
    """A host. Its peer name identifies it, and messages show its unique nickname (`weave.api.nicknames`)."""

    peer: PeerName
    nickname: str = field(compare=False)

    @classmethod
    def named(cls, nickname: str) -> Host:
        """Return a host whose peer name is unknown, so that the nickname has to identify it."""
        return cls(PeerName(nickname), nickname)

    def __bool__(self) -> bool:
        return bool(self.peer)

    def __lt__(self, other: Host) -> bool:
        return (self.nickname, self.peer) < (other.nickname, other.peer)

    def __str__(self) -> str:
        return self.nickname


NO_HOST = Host.named("")
"""The host of a finding about the whole network."""
THIS_HOST = Host.named("this host")
"""The host that a feature gives to a finding about its own host. The collector replaces it with the router's host."""


class Qualifier(StrEnum):
    """A fact about a finding. `weave.api.diagnosis.severity` has one rule for each qualifier.

    The values appear in JSON and between routers.
    """

    STARTING = "starting"
    STOPPED = "stopped"
    WORKED_BEFORE = "worked-before"
    PROBES_FILTERED = "probes-filtered"
    ROUTER_SILENT = "router-silent"
    PORT_NOT_SPECIFIED = "port-not-specified"
    OTHER_ADDRESS_WORKS = "other-address-works"
    SENT_FROM_HOST = "sent-from-host"
    EXPLAINS_FAILURE = "explains-failure"
    PROBES_PASSED = "probes-passed"
    UNCONFIRMED = "unconfirmed"
    BLOCKS_PATH = "blocks-path"
    UNUSED = "unused"
    RESTARTING = "restarting"
    DEGRADED = "degraded"
    EXPLAINS_WARNING = "explains-warning"
    HARMLESS = "harmless"
    REPORTED_FAILURE = "reported-failure"
    REPORTED_WARNING = "reported-warning"
    REPORTED_NOTE = "reported-note"
    REPORTED_PASS = "reported-pass"  # noqa: S105 - no password


class Basis(StrEnum):
    """How the findings of a type are known. The values appear in JSON."""

    MEASURED = "measured"
    """Probes, queries or the kernel's counters have shown it."""
    REPORTED = "reported"
    """A router, weave-npc or a runtime reports it about itself."""
    INFERRED = "inferred"
    """A setting implies it."""
    NOT_TESTED = "not-tested"


class Scope(StrEnum):
    """The kind of a subject. The values are stored in incidents."""

    REACHABILITY = "reachability"
    HOST = "host"
    """A setting or a component of a reachable host. Without a peer: of the whole network."""
    LINK = "link"
    WORKLOAD = "workload"


@dataclass(frozen=True, slots=True, order=True)
class Subject:
    """What a finding is about. Two hosts may have one nickname, so a host is identified by its peer name."""

    scope: Scope
    peer: PeerName
    name: str = ""
    """For a workload, PROJECT/SERVICE or the container's name. For a link, the other peer."""

    @classmethod
    def of_workload(cls, peer: PeerName, name: str) -> Subject:
        """Return the subject for the containers of a workload on one host."""
        return cls(Scope.WORKLOAD, peer, name[:MAX_SUBJECT_NAME])

    @classmethod
    def of_site(cls, host_name: str) -> Subject:
        """Return the subject for a site, which is a workload of no single host."""
        return cls.of_workload(PeerName(""), host_name)

    @property
    def is_site(self) -> bool:
        """Return whether the subject is a site."""
        return self.scope is Scope.WORKLOAD and not self.peer

    @property
    def peers(self) -> set[PeerName]:
        """Return the hosts whose removal removes the subject."""
        return {self.peer, PeerName(self.name)} if self.scope is Scope.LINK else {self.peer} - {""}


NETWORK = Subject(Scope.HOST, PeerName(""))
"""The subject of the findings that name no host."""


@dataclass(frozen=True, slots=True)
class Breakdown:
    """The cause of a finding that differs between hosts, for a display with one line for each host."""

    summary: str
    text_by_host: tuple[tuple[str, str], ...]


@dataclass(frozen=True, slots=True)
class ContainerRef:
    """Identifies the container of a finding."""

    container_id: str
    name: str
    workload: str = ""
    """PROJECT/SERVICE; empty if Compose did not create the container."""

    @classmethod
    def of_absent(cls, workload: str) -> ContainerRef:
        """Return the reference for a workload that lacks a container."""
        return cls(workload, workload, workload)


@dataclass(frozen=True, slots=True)
class NameLookup:
    """The outcome of resolving a name in a client."""

    client: IPAddress
    name: str
    addresses: tuple[IPAddress, ...] = ()
    unresponsive_servers: tuple[IPAddress, ...] = ()
    """The nameserver that sent no response, and the server to which a resolver in the client forwards the query."""
    uses_tcp: bool = False


@dataclass(frozen=True, slots=True)
class Finding:
    """A fault, a risk or a harmless condition that was observed, or a trace step that passed."""

    code: str
    category: str
    """The affected component, such as firewall, route, link or names."""
    cause: str
    remedy: str = ""
    """The fix as an instruction; empty if the command needs no explanation."""
    fix_command: str = ""
    """The fix as a command for a root shell on `host`."""
    evidence: str = ""
    """The observation that supports the finding."""
    host: Host = NO_HOST
    other_host: Host = NO_HOST
    """The remote host, if the finding is about a link."""
    is_safe_to_fix: bool = False
    """`weave check --fix` may run the command."""
    container: ContainerRef | None = None
    """The container that fails its requests, or that is not in the router's report because it has no interface."""
    qualifiers: frozenset[Qualifier] = frozenset()
    explained_by: str = ""
    """The code of another finding of the same result that is the root cause of this finding."""
    breakdown: Breakdown | None = None
    lookup: NameLookup | None = None
    """The lookup that the finding describes. The check probes its addresses, or its unresponsive servers."""
    affected_ids: frozenset[str] = frozenset()
    """The containers whose labels, sites, services or ports the finding is about. They need not fail requests."""
    workload: Subject | None = None
    """The workload or the site that the finding is about; None if it is about its host or its link."""
    container_peers: frozenset[PeerName] = frozenset()
    """The hosts of `container` and of the affected containers."""
    path_hosts: frozenset[Host] = frozenset()
    """The hosts that lost probes have passed, or should have passed."""
    sites: frozenset[str] = frozenset()
    """The host names of the sites that fail for their visitors. A root cause also gets those of its symptoms."""
    fault: int = field(default=0, compare=False)
    """The number that a root cause shares with its symptoms in one result; 0 until the judge has linked them."""

    @property
    def text(self) -> str:
        """Return the cause, followed by the fix."""
        return join_cause_and_fix(self.cause, self.remedy, self.fix_command)

    @property
    def container_ids(self) -> frozenset[str]:
        """Return the container of the finding, and the containers that it affects."""
        return self.affected_ids if self.container is None else self.affected_ids | {self.container.container_id}

    @property
    def has_fix(self) -> bool:
        """Return whether the finding has a remedy or a command."""
        return bool(self.remedy or self.fix_command)

    def has_code(self, *types: FindingType) -> bool:
        """Return whether the finding is of one of these types."""
        return any(self.code == finding_type.code for finding_type in types)

    def qualified(self, qualifier: Qualifier) -> Finding:
        """Return this finding with one more qualifier."""
        return replace(self, qualifiers=self.qualifiers | {qualifier})

    def qualified_if(self, applies: bool, qualifier: Qualifier) -> Finding:
        """Return this finding, with one more qualifier if that qualifier applies."""
        return self.qualified(qualifier) if applies else self

    def affecting(self, *container_ids: str) -> Finding:
        """Return this finding, which is also about these containers. An empty ID is ignored."""
        return replace(self, affected_ids=self.affected_ids.union(filter(None, container_ids)))

    def with_evidence(self, symptom: Finding) -> Finding:
        """Return this finding, with the message of a symptom as its evidence."""
        return replace(self, evidence=symptom.cause)

    def without_fix(self) -> Finding:
        """Return this finding without its remedy and its command."""
        return replace(self, remedy="", fix_command="", is_safe_to_fix=False)

    def reported_by(self, host: Host) -> Finding:
        """Return this finding as one of `host`. If it is about another host, the cause and the fix name that host."""
        if self.host in (NO_HOST, host):
            return self
        names = THIS_HOST.nickname, self.host.nickname
        fix = join_cause_and_fix("", self.remedy, self.fix_command).replace(*names)
        cause = f"{self.cause.replace(*names)} (on {self.host})"
        remedy = fix and f"on {self.host}, {fix}"
        return replace(self, host=host, cause=cause, remedy=remedy, fix_command="", is_safe_to_fix=False)

    def with_root_cause(self, root_cause: Finding) -> Finding:
        """Return this symptom, extended with the message, the evidence and any fix of its root cause."""
        fix = root_cause if root_cause.has_fix else self
        return replace(
            self,
            cause=f"{self.cause}: {root_cause.cause}",
            remedy=fix.remedy,
            fix_command=fix.fix_command,
            evidence=root_cause.evidence,
        )


@dataclass(frozen=True, slots=True)
class FindingType:
    """A kind of finding: its stable code, its default category, and its message templates.

    The templates have the syntax of `str.format`. The caller passes a value for each field.
    """

    severity: ClassVar[Severity]
    """The severity of the findings to which no rule of `weave.api.diagnosis.severity` applies."""
    code: str
    category: str
    cause: str
    remedy: str = ""
    fix_command: str = ""
    evidence: str = ""
    is_safe_to_fix: bool = False
    router_option: str = ""
    """The option of the router that the remedy advises to change, such as `--mtu`."""
    basis: Basis = Basis.REPORTED
    meaning: str = ""
    """The description for the reference, if `cause` is only a placeholder for a message."""

    def finding(
        self, host: Host = NO_HOST, /, *, category: str = "", other_host: Host = NO_HOST, **fields: object
    ) -> Finding:
        """Build a finding about `host`. `category` replaces the default."""
        return Finding(
            self.code,
            category or self.category,
            *self._render_templates(fields),
            host=host,
            other_host=other_host,
            is_safe_to_fix=self.is_safe_to_fix,
        )

    def make_warnings_callback(self, errors: Callable[[], Iterable[str | None]]) -> Callable[[], list[Finding]]:
        """Return a `Component.warnings` callback for a source of error messages. None stands for no error."""
        return lambda: [self.finding(message=message) for message in errors() if message is not None]

    def _render_templates(self, fields: Mapping[str, object]) -> tuple[str, str, str, str]:
        return (
            self.cause.format_map(fields),
            self.remedy.format_map(fields),
            self.fix_command.format_map(fields),
            self.evidence.format_map(fields),
        )


class Failure(FindingType):
    """Something declared stays dead, a probe or real traffic failed, or a policy is not enforced."""

    severity = "broken"


class Risk(FindingType):
    """Something may fail, or could not be tested."""

    severity = "doubt"


class Note(FindingType):
    """A condition is unusual but harmless."""

    severity = "note"


class Pass(FindingType):
    """A test has passed."""

    severity = "ok"


def join_cause_and_fix(cause: str, remedy: str, command: str) -> str:
    """Join a problem's cause, the instruction for fixing it (`remedy`) and the fix command into one string."""
    quoted = f"`{command}`" if command and f"`{command}`" not in remedy else ""
    return "; ".join(filter(None, (cause, ": ".join(filter(None, (remedy, quoted))))))
