"""A router that exists in memory alone, and a small report for it."""

import inspect
import json
from annotationlib import Format
from collections.abc import Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass, field
from importlib import import_module
from ipaddress import ip_address, ip_interface, ip_network
from pathlib import Path
from typing import Any, Literal

import trio

from tests.programs import PROJECT
from tests.unit.diagnosis.builders import check_report, finding, step
from tests.unit.diagnosis.hosts import HOST1, ME, YOU, host_of
from tests.unit.features.notify.router import FakeNotifyLoader
from weave.api.address_request import AddressRequest, DynamicIpRequest, StaticIpRequest
from weave.api.clusters import JoinedClusterEndpointReport, LocalClusterReport
from weave.api.control import (
    AttachSpec,
    ContainerAttachment,
    DetachSpec,
    HostAddresses,
    Invitation,
    SecondaryInterfaceAttachment,
)
from weave.api.diagnosis.check import CheckReport, PathCheckReport, ProbeResultReport, finding_to_json
from weave.api.diagnosis.findings import Finding, Severity
from weave.api.diagnosis.quotes import Quote, Quotes
from weave.api.diagnosis.trace import TraceReport, step_to_json
from weave.api.errors import Conflict, FeatureDisabled, NotFound
from weave.api.monitoring.flows import FlowQuery, FlowReport, FlowsReport
from weave.api.monitoring.samples import Metric, Sample, SampleKind
from weave.api.networks import NetworkReport
from weave.api.policy_change import PolicyChange, PolicyChangeReport
from weave.api.replacements import Phase, ReadinessReport, ReplacementReport
from weave.api.report import EndpointReport, Report
from weave.api.revocation import RevocationReport
from weave.api.traffic.egress import EgressReport, EgressRule
from weave.api.traffic.services import CHECK_INTERVAL_S, CHECK_TIMEOUT_S, ServiceReport, ServiceSpec
from weave.api.traffic.sites import NO_SITES, PROVIDER_URL, ProxyReport, SitesReport
from weave.api.traffic.vip import DrainReport, OpenConnectionCount
from weave.cni.extra import read_secondary_interface
from weave.cni.reading import decode_cni_config
from weave.controllers.names import routes as name_routes
from weave.controllers.networks import routes as network_routes
from weave.controllers.report_rows import EndpointHistory
from weave.diagnosis.judge.verdict import build_report
from weave.diagnosis.observations import ConnectionObservations, IngressProbe, NetworkObservations, SiteObservations
from weave.diagnosis.recording import observations_to_json
from weave.errors import EnvironmentFailure, LocalError
from weave.mesh.keys.invitations import InvitationStore
from weave.model.addresses import IPAddress, IPInterface, IPNetwork
from weave.router.routes import all_operations
from weave.runtimes.docker.replacement.state import Replacement, Request

EXPOSE = "weave:expose"
FEATURE_ROUTES = {
    path.parent.name: import_module(".".join(path.relative_to(PROJECT).with_suffix("").parts)).api_operations
    for package in ("features", "runtimes", "traffic")
    for path in sorted(PROJECT.glob(f"weave/{package}/**/routes.py"))
}


def add_warning(reported: Report, warning: Finding) -> None:
    """Add a warning of the router to a report."""
    reported["Router"]["Warnings"].append(warning.text)
    reported["Router"]["Findings"].append(finding_to_json(warning))


def report(**changes: object) -> Report:
    """Return the report of a router with one peer, with some top-level parts replaced."""
    return deepcopy({**REPORT, **changes})  # type: ignore[return-value]


def a_trace(source: str, destination: str, state: Severity) -> TraceReport:
    """Return the trace between the two containers of the report, whose last step is in a state."""
    return {
        "From": {
            "Word": source,
            "Address": "10.32.0.9",
            "ContainerID": "c0ffee",
            "Interface": "ethwe",
            "MAC": "02:00:00:00:00:01",
            "Peer": ME,
            "NickName": "h1",
        },
        "To": {
            "Word": destination,
            "Address": "10.40.0.1",
            "ContainerID": "beef" * 16,
            "Interface": "eth0",
            "MAC": "02:00:00:00:00:02",
            "Peer": YOU,
            "NickName": "h2",
        },
        "Legs": [
            {
                "Peer": ME,
                "NickName": "h1",
                "Steps": [
                    step_to_json(step("container", "ok", "ethwe is up")),
                    step_to_json(step("link", "ok", "vxlan to 10.0.0.9")),
                ],
            },
            {"Peer": YOU, "NickName": "h2", "Steps": [step_to_json(step("container", state, "eth0 it is"))]},
        ],
    }


class FakeFlows:
    """Stands in for `FlowController`."""

    async def report(self, query: FlowQuery) -> FlowsReport:
        return {
            "Flows": [flow for flow in FLOWS if query.matches(flow)],
            "Missing": {"h3": "is not reachable"},
            "LeftOut": 0,
            "Requests": [],
        }


SERVICE: ServiceReport = {
    "Name": "front",
    "Addresses": ["10.32.0.77"],
    "Ports": ["80:8080/tcp"],
    "Of": "db",
    "Check": "none",
    "CheckHost": "",
    "CheckIntervalSeconds": CHECK_INTERVAL_S,
    "CheckTimeoutSeconds": CHECK_TIMEOUT_S,
    "Sticky": False,
    "Near": False,
    "Conflicts": [],
    "Outside": [],
    "SecondsDown": 0,
    "Backends": [
        {
            "Address": "10.40.0.1",
            "ContainerID": "c0ffee",
            "NickName": "h2",
            "State": "up",
            "Reason": "",
            "SeesClients": True,
        }
    ],
}


class FakeServices:
    """Stands in for the controller of the feature."""

    def __init__(self) -> None:
        self.made: dict[str, ServiceReport] = {}

    async def add(self, spec: ServiceSpec, requests: Sequence[AddressRequest]) -> ServiceReport:
        address = next((str(each.cidr.ip) for each in requests if isinstance(each, StaticIpRequest)), "10.32.0.77")
        self.made[spec.name] = {
            "Name": spec.name,
            "Addresses": [address],
            "Ports": [str(port) for port in spec.ports],
            "Of": spec.selector,
            "Check": str(spec.health_check),
            "CheckHost": spec.health_check.host,
            "CheckIntervalSeconds": spec.health_check.interval_s,
            "CheckTimeoutSeconds": spec.health_check.timeout_s,
            "Sticky": spec.is_sticky,
            "Near": spec.prefers_local_backends,
            "Backends": [],
            "Conflicts": [],
            "Outside": [],
            "SecondsDown": 0,
        }
        return self.made[spec.name]

    async def remove(self, name: str) -> None:
        if self.made.pop(name, None) is None:
            raise NotFound(f"there is no service {name}")

    async def release_project(self, project: str) -> None:
        self.made = {name: row for name, row in self.made.items() if row.get("Owners") != [f"{project}/{name}"]}

    async def set_backend_drained(self, name: str, container: str, *, is_drained: bool) -> ServiceReport:
        if name not in self.made:
            raise NotFound(f"there is no service {name}")
        self.made[name]["Backends"] = [
            {
                "Address": "10.32.0.2",
                "ContainerID": container,
                "NickName": "h1",
                "State": "draining" if is_drained else "up",
                "Reason": "",
                "SeesClients": True,
            }
        ]
        return self.made[name]

    def reports(self) -> list[ServiceReport]:
        return list(self.made.values())


class FakeEgress:
    """Stands in for the controller of the feature."""

    def __init__(self) -> None:
        self.made: dict[IPAddress, EgressReport] = {}

    async def add(self, rule: EgressRule) -> EgressReport:
        self.made[rule.egress_ip] = {
            "Address": str(rule.egress_ip),
            "From": [member.text for member in rule.selectors],
            "Holder": "h1",
            "Clients": [],
            "Problems": [],
        }
        if rule.via_host:
            self.made[rule.egress_ip]["Via"] = rule.via_host
        return self.made[rule.egress_ip]

    async def remove(self, address: IPAddress) -> None:
        if self.made.pop(address, None) is None:
            raise NotFound(f"no rule says that containers leave by {address}")

    def reports(self) -> list[EgressReport]:
        return list(self.made.values())


class FakeDestinations:
    def report(self, patterns: Sequence[str]) -> dict[str, object]:
        return {"version": "1", "names": {name: [] for name in patterns}, "frontends": [], "complete": True}

    async def wait_for_change(self, version: str) -> None:
        pass


class FakeSites:
    """Stands in for the controller of the feature."""

    def __init__(self) -> None:
        self.settings: dict[tuple[str, str], Sequence[str]] = {}
        self.the_report: SitesReport = deepcopy(NO_SITES)

    async def start(self) -> FakeSites:
        return self

    async def report(self) -> SitesReport:
        return self.the_report

    async def put(self, kind: str, name: str, arguments: Sequence[str] = ()) -> None:
        self.settings[kind, name] = arguments

    async def remove(self, kind: str, name: str) -> None:
        self.settings.pop((kind, name), None)

    async def share(self, host_name: str, projects: Sequence[str]) -> None:
        await self.put("share", host_name, projects)

    async def add_domain(self, name: str, subnets: Sequence[str], upstreams: Sequence[str]) -> None:
        await self.put("domain", name, subnets)
        self.the_report["Domains"] = [{"Name": name, "LAN": list(subnets), "Upstreams": list(upstreams)}]

    async def remove_domain(self, name: str) -> None:
        await self.remove("domain", name)

    async def add_proxy(self, workload: str, proxy_type: str) -> ProxyReport:
        await self.put("proxy", workload, (proxy_type,))
        return {"Workload": workload, "Type": proxy_type, "Hosts": [], "Source": PROVIDER_URL}

    async def set_drained(self, selector: str, *, is_drained: bool) -> str:
        await (self.put if is_drained else self.remove)("drain", selector)
        return selector

    async def release(self, project: str) -> list[str]:
        return [f"{project}.example.com"]


class FakeOwnNames:
    """Stands in for `ExternalNameController`."""

    def __init__(self) -> None:
        self.names: list[tuple[str, str]] = []

    def list_own_names(self) -> list[tuple[str, str]]:
        return self.names

    async def add_own_name(self, fqdn: str, target: str) -> None:
        self.names.append((fqdn, target))

    async def remove_own_name(self, fqdn: str, target: str | None) -> None:
        self.names = [row for row in self.names if row[0] != fqdn or target not in (None, row[1])]


class FakeClusterName:
    def is_restart_pending(self) -> bool:
        return False

    async def assign_name(self, _name: str, _network_range: str | None) -> list[str]:
        return ["h2"]

    async def unassign_name(self) -> list[str]:
        return ["h2"]


class FakeReplacements:
    """Stands in for the controller of the feature."""

    async def begin(self, request: Request, _drained: str) -> Replacement:
        return Replacement(old=request.old, new=request.new, phase=Phase.STARTING)

    async def inherit_ips(self, _container: str, _ips: list[IPAddress], *, waits: bool) -> None:
        pass

    async def release(self, _old: str) -> None:
        pass

    async def read_readiness(self, containers: Sequence[str]) -> dict[str, ReadinessReport]:
        return dict.fromkeys(
            containers, ReadinessReport(Reason="is not healthy", HasFailed=False, IsStable=True, Ports=[])
        )

    def list_reports(self) -> list[ReplacementReport]:
        return []


class FakeDrain:
    """Stands in for the controller of the feature."""

    def __init__(self) -> None:
        self.is_cordoned: bool | None = None
        self.connections = 2
        """One connection closes before each `report`."""

    async def report(self) -> DrainReport:
        self.connections -= 1
        return {"Drained": True, "Outside": [], "Warnings": [], "Connections": self._rows()}

    def _rows(self) -> list[OpenConnectionCount]:
        return [{"For": "service shop", "Count": self.connections}] if self.connections else []

    async def set_cordoned(self, *, is_cordoned: bool) -> None:
        self.is_cordoned = is_cordoned

    async def set_drained(self, *, is_drained: bool) -> DrainReport:
        moved = [{"Address": "192.168.1.50", "For": ["service shop"], "Holder": "h2", "Hosts": []}]
        return {
            "Drained": is_drained,
            "Outside": moved if is_drained else [],
            "Warnings": [],
            "Connections": self._rows() if is_drained else [],
        }


class FakeExtras:
    """Stands in for `SecondaryInterfaceController`."""

    def __init__(self) -> None:
        self.made: list[SecondaryInterfaceAttachment] = []

    async def attach(self, container: str, netns: Path, description: bytes) -> SecondaryInterfaceAttachment:
        extra = read_secondary_interface(decode_cni_config(description))
        asked = extra.capability_args.get("ips", ["192.168.7.5/24"])
        assert isinstance(asked, list)
        self.made.append(
            SecondaryInterfaceAttachment(
                container, extra.interface, extra.network, "02:00:00:00:00:09", tuple(map(str, asked))
            )
        )
        return self.made[-1]

    def attachments(self) -> Sequence[SecondaryInterfaceAttachment]:
        return self.made


class FakePolicyGuard:
    """Stands in for the controller of the feature."""

    async def set_npc_required(self, *, is_required: bool) -> None:
        self.is_required = is_required


class FakePolicySet:
    """Stands in for the controller of the feature. By default, the host is a Kubernetes node, which has no set."""

    def __init__(self, *, is_enabled: bool = False) -> None:
        self.is_enabled = is_enabled
        self.objects: dict[str, str] = {}
        self.local_policies: dict[str, str] = {}
        self.wiped_hosts: list[str] = []
        self.hosts = [{"Name": "h1", "Local": True, "State": "enforced", "Reason": ""}]

    async def report(self, _after: int | None) -> object:
        if not self.is_enabled:
            raise FeatureDisabled("this host takes its policies from Kubernetes")
        edit = {"Host": "h2", "Time": 1_700_000_000, "LostEdits": []}
        rows = [{"Name": name, "Manifest": text, **edit} for name, text in self.objects.items()]
        state = {"Complete": True, "NpcRequired": False, "WipedHosts": self.wiped_hosts}
        return {"Generation": 1, "Version": 3, **state, "Objects": rows, "LocalPolicies": self.local_policies}

    def manifests(self) -> Mapping[str, str]:
        return self.objects

    async def remove(self, names: Sequence[str]) -> None:
        self.objects = {name: text for name, text in self.objects.items() if name not in names}
        self.local_policies = {name: text for name, text in self.local_policies.items() if f"local:{name}" not in names}

    async def report_enforcement(self) -> object:
        return {"Version": 3, "Hosts": self.hosts}

    def resolve_replaced(self, generation: int, decision: object) -> None:
        self.decision = generation, decision

    def record_enforced_version(self, version: int) -> None:
        self.enforced_version = version

    async def set_wiped(self, *, is_wiped: bool) -> None:
        self.is_wiped = is_wiped


class FakePolicyChanges:
    """Stands in for the controller of the feature."""

    def __init__(self) -> None:
        self.begun: list[PolicyChange] = []
        self.ended = trio.Event()
        self.last: PolicyChangeReport = {"State": "watched", "Reason": ""}

    async def start(self) -> FakePolicyChanges:
        return self

    async def begin_change(self, change: PolicyChange) -> str:
        self.begun.append(change)
        return "5f2c"

    async def wait_for_outcome(self, name: str) -> PolicyChangeReport:
        with trio.move_on_after(0.1):
            await self.ended.wait()
        return self.last

    async def confirm_or_roll_back(self, name: str, *, keep: bool) -> PolicyChangeReport:
        if name != "5f2c":
            raise NotFound(f"there is no change {name}")
        self.last = {"State": "kept" if keep else "taken back", "Reason": ""}
        self.ended.set()
        return self.last


class FakeLoadBalancers:
    """Stands in for the controller of the feature."""

    def __init__(self) -> None:
        self.told: dict[str, Any] = {}
        self.is_complete = False
        self.held: list[str] = []
        self.vacant: dict[str, str] = {}

    async def update_services(self, data: bytes) -> Mapping[str, object]:
        message = json.loads(data)
        if message.get("begins"):
            self.told.clear()
        self.told |= {item["service"]: item for item in message.get("changed", ())}
        for name in message.get("gone", ()):
            del self.told[name]
        self.is_complete |= message.get("ends", False)
        return {"complete": self.is_complete, "held": self.held, "vacant": self.vacant}


class FakePods:
    """Stands in for `PodNetworkSelectionStore`."""

    def __init__(self) -> None:
        self.told: dict[str, Any] = {}
        self.is_used = False
        self.is_complete = False

    async def apply_agent_update(self, data: bytes) -> bool:
        message = json.loads(data)
        if message.get("begins"):
            self.told.clear()
        self.told |= {item["pod"]: item for item in message.get("changed", ())}
        for pod in message.get("gone", ()):
            del self.told[pod]
        self.is_used = message["used"]
        self.is_complete |= message.get("ends", False)
        return self.is_complete


class FakeNetworks:
    """One Docker network."""

    def network_reports(self) -> list[NetworkReport]:
        return [{"Name": "shop_default", "Subnets": ["10.40.1.0/24"], "Scope": "global", "Hosts": ["h1", "h2"]}]


@dataclass
class FakeRevocations:
    accepted_passwords: tuple[str, ...] = ("staple",)
    confirms: bool = True
    offline: tuple[str, ...] = ()
    calls: list[object] = field(default_factory=list)

    async def is_password_revoked(self, password: str) -> bool:
        return password == "revoked"

    def resolve_peer(self, word: str) -> str:
        return {"h1": ME, "h2": YOU}.get(word, word)

    def plan_revocation(self, peers: set[str], _keep: set[str] | None) -> RevocationReport:
        return {
            "Revoked": [{"Name": peer, "NickName": ""} for peer in peers],
            "Remaining": [{"Name": ME, "NickName": "h1"}],
            "Unconfirmed": [],
            "Offline": [{"Name": peer, "NickName": ""} for peer in self.offline],
        }

    async def revoke(self, peers: set[str], keep: set[str] | None) -> RevocationReport:
        self.calls.append((peers, keep))
        plan = self.plan_revocation(peers, keep)
        return {**plan, "Unconfirmed": [] if self.confirms else plan["Remaining"]}


@dataclass
class FakeControl:
    """Stands in for `RouterControl` and most of its components; records each call."""

    is_ready: bool = True
    ui_token: str = "0123456789abcdef"
    the_report: Report = field(default_factory=report)
    endpoint_history: EndpointHistory = field(default_factory=lambda: EndpointHistory(100))
    held: dict[str, list[IPInterface]] = field(default_factory=dict)
    attached: dict[str, ContainerAttachment] = field(default_factory=dict)
    names: list[tuple[str, str, IPAddress]] = field(default_factory=list)
    targets: list[str] = field(default_factory=list)
    primed: trio.Event = field(default_factory=trio.Event)
    waiting: trio.Event = field(default_factory=trio.Event)
    """Somebody waits for `primed`."""
    stopped: trio.Event = field(default_factory=trio.Event)
    cancelled: trio.Event = field(default_factory=trio.Event)
    wiped: bool = False
    surrendered: bool = False
    masquerade: bool | None = None
    generation: int = 7
    asked: list[tuple[str, bytes]] = field(default_factory=list)
    service_updates: list[bytes] = field(default_factory=list)
    specs: list[AttachSpec] = field(default_factory=list)
    site_fault: Finding | None = None
    flows: FakeFlows = field(default_factory=FakeFlows)
    policy_guard: FakePolicyGuard = field(default_factory=FakePolicyGuard)
    policy_changes: FakePolicyChanges = field(default_factory=FakePolicyChanges)
    policy_set: FakePolicySet = field(default_factory=FakePolicySet)
    services: FakeServices = field(default_factory=FakeServices)
    notify: FakeNotifyLoader = field(default_factory=FakeNotifyLoader)
    sites: FakeSites = field(default_factory=FakeSites)
    own_names: FakeOwnNames = field(default_factory=FakeOwnNames)
    egress: FakeEgress = field(default_factory=FakeEgress)
    revocation_controller: FakeRevocations = field(default_factory=FakeRevocations)
    invitations: InvitationStore = field(default_factory=InvitationStore)
    cluster_name: FakeClusterName = field(default_factory=FakeClusterName)
    selector_keys: Sequence[str] = ()
    drain: FakeDrain = field(default_factory=FakeDrain)
    secondary_interfaces: FakeExtras = field(default_factory=FakeExtras)
    pod_interfaces: FakePods = field(default_factory=FakePods)
    networks: FakeNetworks = field(default_factory=FakeNetworks)
    load_balancers: FakeLoadBalancers = field(default_factory=FakeLoadBalancers)

    @property
    def components(self) -> FakeControl:
        """Return this object, which is also each of its components."""
        return self

    @property
    def features(self):
        """Return the operations of every feature. A feature that has no fake gets None for its controllers."""
        fakes = {
            "clusters": (None, self.cluster_name, self.create_invitation),
            "destinations": (FakeDestinations(),),
            "egress": (self.egress,),
            "flows": (self.flows,),
            "load_balancers": (self.load_balancers,),
            "notify": (self.notify, True),
            "policy_guard": (self.policy_guard,),
            "policy_rollback": (self.policy_changes.start,),
            "policy_set": (self.policy_set,),
            "replacement": (FakeReplacements(),),
            "revocation": (self.revocation_controller, self.invitations, None),
            "services": (self.services, self.services, self.services),
            "sites": (self.sites.start, self.sites.report),
            "vip": (self.drain,),
        }
        operations = [*network_routes.api_operations(self.networks.network_reports, self.remove_docker_networks)]
        operations += name_routes.api_operations(self.own_names)
        for name, build in FEATURE_ROUTES.items():
            operations += build(
                *fakes.get(name, [None] * len(inspect.signature(build, annotation_format=Format.STRING).parameters))
            )
        return operations

    core = address_manager = ipam = containers = exposure = cni = name_registrar = kube_service_dns = diagnosis = (
        support_bundles
    ) = components

    def report(self) -> Report:
        return self.the_report

    async def remove_docker_networks(self, force: bool) -> list[str]:
        return ["removed the Docker network shop_default"] if force else []

    def metrics(self) -> Sequence[Metric]:
        return [
            Sample("weave_gossip_sent_bytes_total", "Bytes gossiped.", SampleKind.COUNTER, 7, (("channel", "ipam"),))
        ]

    async def trace(self, source: str, destination: str, port: str | None) -> TraceReport:
        if source.isdecimal():
            raise NotFound(f"{source} is nothing on this network")
        return a_trace(source, destination, "ok" if destination == "c2" else "broken")

    async def policies_selecting_ip(self, address: str) -> Sequence[object] | None:
        return [{"policy": "default/db", "direction": "ingress"}]

    async def check(
        self,
        source: str | None,
        destination: str | None,
        port: str | None,
        *,
        repair: bool = True,
        record: bool = False,
    ) -> CheckReport:
        state: Literal["ok", "broken"] = "ok" if destination in (None, "c2") else "broken"
        packets: ProbeResultReport = {
            "Flow": port or "tcp/80",
            "Sent": 3,
            "Answered": 3 if state == "ok" else 0,
            "RTTms": 0.25,
            "Hops": [{"Host": "h1", "Place": "the veth of c1", "There": 3, "Back": 0}],
            "Verdict": step_to_json(step("packets", state, "three packets")),
        }
        paths: list[PathCheckReport] = (
            []
            if destination is None
            else [
                {
                    "Trace": a_trace(str(source), destination, state),
                    "Packets": [packets],
                    "Names": [],
                    "Services": [packets["Flow"]],
                }
            ]
        )
        broken = finding("broken", "container", "h2", "eth0 it is", "set it up", "ip link set eth0 up")
        findings = [] if state == "ok" else [broken]
        result = check_report(findings, hosts=["h1", "h2"], unresponsive=[], summary="2 hosts", paths=paths)
        if record and source and destination:
            observed = ConnectionObservations(source, destination, HOST1, findings=findings)
            result["Observations"] = observations_to_json(observed)
        elif record:
            result["Observations"] = observations_to_json(
                NetworkObservations(findings, [*map(host_of, result["Hosts"])])
            )
        return result

    async def quote_containers(self, container_ids: Sequence[str], age_s: float) -> Quotes:
        return {container: [Quote("log", f"a secret of {container}")] for container in container_ids}

    async def accept_closed_port(self, target: str) -> None:
        if target != "h1:80":
            raise LocalError("there is nothing to accept")

    async def check_site(self, name: str, *, record: bool = False) -> CheckReport:
        request = IngressProbe(HOST1, name, "e/t", self.site_fault)
        return build_report(SiteObservations(name, (), ingress=[request]), record=record)

    async def collect_from_all_hosts(self) -> Mapping[str, Mapping[str, str]]:
        return {"h1": {"router.log": "all is well\n"}}

    async def connect(self, targets: Sequence[str], *, replace: bool) -> None:
        if "bad" in targets:
            raise LocalError("'bad' is no host; write name or address, optionally :port")
        self.targets = [*([] if replace else self.targets), *targets]

    async def forget_peer_targets(self, targets: Sequence[str]) -> None:
        self.targets = [target for target in self.targets if target not in targets]
        known = self.the_report["Router"]["Targets"]
        self.the_report["Router"]["Targets"] = [target for target in known if target not in targets]

    def create_invitation(self) -> Invitation:
        return Invitation(
            "a" * 32, "192.0.2.1", 600, has_password=self.the_report["Router"]["Encryption"], id="5f2c9a01"
        )

    async def take_over_ranges(self, peer: str, *, force: bool = False) -> int:
        if peer == "crash":
            raise ZeroDivisionError("a secret")
        if peer not in ("h2", YOU):
            raise NotFound(f"no peer is called {peer}")
        return 42

    async def hand_over_ranges(self) -> None:
        self.surrendered = True

    async def stop(self, *, wipe: bool) -> None:
        self.wiped = wipe
        self.stopped.set()

    async def prime(self) -> None:
        self.waiting.set()
        try:
            await self.primed.wait()
        except trio.Cancelled:
            self.cancelled.set()
            raise

    async def allocate(self, ident: str, subnet: IPNetwork | None) -> IPInterface:
        if self.the_report["IPAM"] is None:
            raise FeatureDisabled("this router manages no addresses")
        network = subnet or ip_network("10.32.0.0/12")
        for held in self.lookup(ident, subnet):
            return held
        taken = {str(item.ip) for items in self.held.values() for item in items}
        free = next(host for host in network.hosts() if str(host) not in taken)
        found = ip_interface(f"{free}/{network.prefixlen}")
        self.held.setdefault(ident, []).append(found)
        return found

    async def claim(self, ident: str, interface: IPInterface) -> None:
        for other, items in self.held.items():
            if other != ident and any(item.ip == interface.ip for item in items):
                raise Conflict(f"{interface.ip} is held by {other}")
        if interface not in self.held.setdefault(ident, []):
            self.held[ident].append(interface)

    async def release(self, ident: str, address: IPAddress | None) -> None:
        if ident not in self.held:
            raise NotFound(f"{ident} holds no address")
        self.held[ident] = [item for item in self.held[ident] if address is not None and item.ip != address]

    def lookup(self, ident: str, subnet: IPNetwork | None) -> Sequence[IPInterface]:
        return [item for item in self.held.get(ident, []) if subnet is None or item.ip in subnet]

    def owned(self) -> Mapping[str, Sequence[IPInterface]]:
        return self.held

    async def attach(self, spec: AttachSpec) -> ContainerAttachment:
        self.specs.append(spec)
        if str(spec.netns) == "/run/netns/broken":
            raise EnvironmentFailure("the kernel would not have it")
        addresses = tuple([await self._fulfil(spec.container, request) for request in spec.address_requests])
        self.attached[spec.container] = ContainerAttachment(
            spec.container,
            spec.interface,
            spec.mac or "02:00:00:00:00:01",
            addresses,
            spec.mtu or 1450,
            spec.netns,
            None,
            spec.fqdns,
            spec.labels,
        )
        return self.attached[spec.container]

    async def detach(self, spec: DetachSpec) -> Sequence[IPInterface]:
        self.attached.pop(spec.container, None)
        return self.held.pop(spec.container, [])

    def attachments(self) -> Sequence[ContainerAttachment]:
        return [self.attached[key] for key in sorted(self.attached)]

    async def handle_request(self, plugin: str, body: bytes) -> tuple[int, str]:
        self.asked.append((plugin, body))
        return 3, '{"code": 100}'

    async def endpoints(self, after: int | None) -> tuple[int, Sequence[EndpointReport]]:
        while after == self.generation:
            await trio.sleep_forever()
        return self.generation, self.the_report["Endpoints"]

    def host_addresses(self) -> tuple[Sequence[HostAddresses], bool]:
        return [], True

    def foreign_interfaces(self):
        return []

    def bridge_services(self):
        return ()

    def local_networks(self):
        return []

    def host_resolvers(self):
        return []

    def policy_selector_keys(self) -> Sequence[str] | None:
        return self.selector_keys

    def set_policy_selector_keys(self, keys: Sequence[str]) -> None:
        self.selector_keys = keys

    def are_endpoints_synced(self) -> bool:
        return True

    def local_cluster(self) -> LocalClusterReport | None:
        return None

    async def wait_for_joined_cluster_endpoints(self, after: int | None) -> int:
        if after == 3:
            await trio.sleep_forever()
        return 3

    def joined_cluster_endpoints(self) -> Sequence[JoinedClusterEndpointReport]:
        return []

    async def expose(
        self, requests: Sequence[AddressRequest], fqdn: str | None, *, masquerade: bool
    ) -> Sequence[IPInterface]:
        self.masquerade = masquerade
        done = [await self._fulfil(EXPOSE, request) for request in requests]
        if fqdn:
            self.names += [(EXPOSE, fqdn, item.ip) for item in done]
        return done

    async def unexpose(self, requests: Sequence[AddressRequest]) -> Sequence[IPInterface]:
        return self.held.pop(EXPOSE, [])

    async def _fulfil(self, ident: str, request: AddressRequest) -> IPInterface:
        match request:
            case StaticIpRequest(interface):
                await self.claim(ident, interface)
                return interface
            case DynamicIpRequest(subnet):
                return await self.allocate(ident, subnet)

    async def ensure_dns_server_address(self) -> IPAddress:
        return ip_address("10.32.0.1")

    async def add_dns_name(self, container: str, fqdn: str, address: IPAddress) -> None:
        self.names.append((container, fqdn, address))

    async def remove_dns_name(self, container: str | None, fqdn: str | None, address: IPAddress | None) -> None:
        wanted = (container, fqdn, address)
        self.names = [
            row
            for row in self.names
            if any(want is not None and want != have for want, have in zip(wanted, row, strict=True))
        ]

    async def apply_service_changes(self, data: bytes) -> None:
        self.service_updates.append(data)

    def resolve(self, name: str) -> Sequence[IPAddress]:
        full = name if name.endswith(".") else f"{name}.weave.local."
        return [address for _, fqdn, address in self.names if fqdn == full]


FLOWS: list[FlowReport] = [
    {
        "From": {"Name": "c2", "Address": "10.40.0.1", "NickName": "h2", "ContainerID": "beef" * 16},
        "To": {"Name": "shop/db", "Address": "10.32.0.9", "NickName": "h1", "ContainerID": "c0ffee"},
        "Protocol": "tcp",
        "Port": 5432,
        "Connections": 1204,
        "Bytes": 5_400_000,
        "SecondsAgo": 2.0,
        "Verdict": "allowed",
        "Policy": "",
        "Host": "h2",
    },
    {
        "From": {"Name": "198.51.100.7", "Address": "198.51.100.7", "NickName": "", "ContainerID": ""},
        "To": {"Name": "shop/db", "Address": "10.32.0.9", "NickName": "h1", "ContainerID": "c0ffee"},
        "Protocol": "udp",
        "Port": 53,
        "Connections": 1,
        "Bytes": None,
        "SecondsAgo": 90.0,
        "Verdict": "denied",
        "Policy": "shop/db-only-web (ingress)",
        "Host": "h1",
    },
]
UNREACHABLE = {"Reachable": False, "State": "unreachable", "CarriesTraffic": False}
"""The keys of a peer whose host is down."""
REPORT: Report = {
    "Ready": True,
    "Version": "3.0.0",
    "Router": {
        "Protocol": "weave",
        "ProtocolMinVersion": 3,
        "ProtocolMaxVersion": 3,
        "Name": ME,
        "NickName": "h1",
        "UID": 1,
        "Port": 6783,
        "Encryption": True,
        "PeerDiscovery": True,
        "Targets": ["10.0.0.10", "10.0.0.9"],
        "TrustedSubnets": [],
        "TerminationCount": 3,
        "ConnLimit": 30,
        "MetricsAddress": "",
        "Connections": [
            {
                "Address": "10.0.0.10:6783",
                "Outbound": True,
                "State": "failed",
                "Info": "connection refused, retry in 3 s",
                "Failure": {"Code": "refused", "Cause": "connection refused", "Remedy": ""},
                "Name": None,
                "NickName": None,
                "Attrs": {},
            },
            {
                "Address": "10.0.0.9:6783",
                "Outbound": True,
                "State": "established",
                "Info": "",
                "Reason": "",
                "Name": YOU,
                "NickName": "h2",
                "Attrs": {"mtu": 1450, "encrypted": True, "mode": "vxlan", "name": "x"},
            },
        ],
        "ClusterConnections": [],
        "Peers": [
            {
                "Name": YOU,
                "NickName": "h2",
                "UID": 2,
                "Version": 4,
                "Release": "4.0.0",
                "Reachable": True,
                "State": "up",
                "CarriesTraffic": True,
                "Connections": [
                    {"Name": ME, "NickName": "h1", "Address": "10.0.0.1:40000", "Outbound": False, "Established": True}
                ],
            },
            {
                "Name": ME,
                "NickName": "h1",
                "UID": 1,
                "Version": 9,
                "Release": "4.0.0",
                "Reachable": True,
                "State": "up",
                "CarriesTraffic": True,
                "Connections": [
                    {"Name": YOU, "NickName": "h2", "Address": "10.0.0.9:6783", "Outbound": True, "Established": True}
                ],
            },
        ],
        "Isolated": False,
        "SecondsUnreachable": {},
        "UnicastRoutes": [{"Dest": YOU, "Via": YOU}],
        "BroadcastRoutes": [{"Source": ME, "Via": [YOU]}],
        "Refused": {"bad signature": 2},
        "Warnings": [],
        "Findings": [],
    },
    "IPAM": {
        "Status": "ready",
        "Code": "ready",
        "Range": "10.32.0.0/12",
        "RangeNumIPs": 1048576,
        "ActiveIPs": 2,
        "DefaultSubnet": "10.32.0.0/12",
        "Paxos": None,
        "Entries": [
            {"Token": "10.32.0.0", "Size": 524288, "Peer": ME, "Nickname": "h1", "IsKnownPeer": True, "Version": 1},
            {"Token": "10.40.0.0", "Size": 524288, "Peer": YOU, "Nickname": "h2", "IsKnownPeer": False, "Version": 1},
        ],
        "Owners": [
            {"Peer": YOU, "Nickname": "h2", "IPs": 524288, "Percent": 50.0, "Active": None, "Reachable": False},
            {"Peer": ME, "Nickname": "h1", "IPs": 524288, "Percent": 50.0, "Active": 2, "Reachable": True},
        ],
        "PendingAllocates": [],
        "PendingSubnets": [],
        "PendingClaims": [],
        "Conflicts": [],
        "AwaitedPeers": [],
    },
    "IPAM6": None,
    "DNS": {
        "Domain": "weave.local.",
        "Upstream": ["192.0.2.53"],
        "Address": "10.32.0.1:53",
        "SharedAddresses": [],
        "ClusterDomain": "",
        "Services": 0,
        "TTL": 1,
        "Entries": [
            {
                "Hostname": "c2.weave.local.",
                "Origin": YOU,
                "ContainerID": "beef" * 16,
                "Address": "10.40.0.1",
                "Reachable": False,
            },
            {
                "Hostname": "c1.weave.local.",
                "Origin": ME,
                "ContainerID": "c0ffee",
                "Address": "10.32.0.10",
                "Reachable": True,
            },
            {
                "Hostname": "c1.weave.local.",
                "Origin": ME,
                "ContainerID": "c0ffee",
                "Address": "10.32.0.9",
                "Reachable": True,
            },
        ],
        "Counters": {"queries": 5},
    },
    "Endpoints": [
        {
            "MAC": "02:00:00:00:00:02",
            "Addresses": ["10.40.0.1/12"],
            "ContainerID": "beef" * 16,
            "Interface": "eth0",
            "Peer": YOU,
            "NickName": "h2",
            "Local": False,
            "Labels": {},
        },
        {
            "MAC": "02:00:00:00:00:01",
            "Addresses": ["10.32.0.9/12", "10.32.0.10/12"],
            "ContainerID": "c0ffee",
            "Interface": "ethwe",
            "Peer": ME,
            "NickName": "h1",
            "Local": True,
            "Labels": {"app": "web"},
        },
    ],
    "Links": [
        {
            "Peer": YOU,
            "NickName": "h2",
            "Mode": "vxlan",
            "Address": "10.0.0.9",
            "MTU": 1450,
            "Reason": "",
            "Codes": [],
            "Quality": None,
        }
    ],
    "BGP": [
        {
            "Router": "192.0.2.9",
            "AS": 64512,
            "State": "established",
            "Seconds": 7260,
            "Info": "",
            "Routes": ["10.32.0.0/13", "10.41.0.7/32"],
            "Omitted": ["10.32.0.9 (shop) is not announced: no container of it is up here"],
        }
    ],
    "Bridge": {
        "Name": "weave",
        "MAC": "7a:00:00:00:00:01",
        "MTU": 1450,
        "MTUReason": "",
        "Addresses": ["10.32.0.1/12"],
    },
    "SlowPaths": [],
    "Services": [],
    "Outside": [],
    "Egress": [],
}
C1 = ip_address("10.32.0.9")


OPERATIONS = all_operations(FakeControl(), FakeControl().features)
