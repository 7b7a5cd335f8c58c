"""Suggest the label `weave.egress` that admits a workload's recorded flows. No I/O.

A destination is its Compose service, else the names that the client has resolved to it, else its IP. The flows alone
identify the workloads, so a stopped service gets a suggestion too. For a running workload, a recorded flow counts as
denied if the current policies deny it.

A container chooses the names that it asks for. So a name is used only if it is a plain host name, which can never be
a wildcard, a service or a second entry.
"""

import json
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum

from weave.api.monitoring.flows import FlowEndpointReport, FlowReport, add_dns_names, list_flow_containers
from weave.api.monitoring.workloads import compose_workload_of, workload_of_flow_endpoint
from weave.api.text.formatting import abbreviate_list, format_age
from weave.model.addresses import IPAddress, parse_address
from weave.model.containers.labels import is_label_value
from weave.model.containers.policy_labels import EGRESS_LABEL, MAX_TEXT_BYTES
from weave.model.dns.domain_names import MAX_NAMES_PER_IP, is_host_name
from weave.model.protocols import DNS_PORT
from weave.npc.endpoints import HOST
from weave.npc.explain.suggestions.suggestion import select_flows_to_allow
from weave.npc.policy.evaluation.evaluator import evaluate_direction
from weave.npc.policy.evaluation.matching import ConnectionEndpoint, PodConnection, PolicyIndex, matches_peer
from weave.npc.policy.model import ClusterSnapshot, Direction, LocalNetworks, Pod, Protocol
from weave.npc.policy.parsing.label_policies import INTERNET, list_internet_peers

MAX_LISTED = 10
"""A comment lists at most this many destinations."""


class _PeerKind(IntEnum):
    """The kinds of entries, in their order in a label."""

    SERVICE = 1
    INTERNET = 2
    NAME = 3
    IP = 4


@dataclass(frozen=True, slots=True, order=True)
class _Entry:
    """An entry of a label."""

    kind: _PeerKind
    peer: str
    port: int = 0
    """0 for all ports."""
    protocol: str = "tcp"

    def __str__(self) -> str:
        if not self.port:
            return self.peer
        peer = f"[{self.peer}]" if ":" in self.peer else self.peer
        return f"{peer}:{self.port}" if self.protocol == "tcp" else f"{peer}:{self.port}/{self.protocol}"


@dataclass(frozen=True, slots=True)
class SuggestedLabel:
    """The value of `weave.egress` for one workload, and what its reviewer must know."""

    workload: str
    value: str | None
    """None if no label that admits the flows fits into `MAX_TEXT_BYTES`."""
    watched_s: int | None
    """None if the workload's host runs an older version."""
    unnamed: Sequence[str]
    """The entries that are IPs, because no name was recorded."""
    denied: Sequence[str]
    """The entries that are left out, because their connections were denied."""
    replaced_by_internet: Sequence[str]
    crowded_ips: Sequence[str]
    """The IPs that may have more names than a flow lists."""


def group_containers_by_workload(
    flows: Iterable[FlowReport], workload_by_container: Mapping[str, str]
) -> dict[str, list[FlowEndpointReport]]:
    """Return the containers in these flows by workload. Labels do not apply to hosts, or to pods (`NAMESPACE/POD`)."""
    workloads = defaultdict(list)
    for container, endpoint in list_flow_containers(flows).items():
        if container != HOST and ("Workload" in endpoint or "/" not in endpoint["Name"]):
            workloads[workload_of_flow_endpoint(endpoint, workload_by_container)].append(endpoint)
    return dict(sorted(workloads.items()))


class LabelSuggester:
    """Suggests labels from the flows of all hosts. `allow` and `deny` are those of `select_flows_to_allow`."""

    def __init__(
        self,
        cluster: ClusterSnapshot,
        flows: Iterable[FlowReport],
        watched_s: Mapping[str, int],
        *,
        allow: Collection[str] = (),
        deny: Collection[str] = (),
    ) -> None:
        self._policies = PolicyIndex(cluster)
        self._local_networks = cluster.local_networks or LocalNetworks("", ())
        self._internet_peers = list_internet_peers(self._local_networks)
        self._running_pods = {
            key: pod
            for pod in cluster.pods.values()
            for key in (compose_workload_of(pod.labels), pod.container_id)
            if key and pod.addresses
        }
        """By workload and by container ID."""
        self._watched_s = watched_s
        self._allow = allow
        self._deny = deny
        self._flows_by_client: defaultdict[str, list[FlowReport]] = defaultdict(list)
        for flow in filter(self._needs_entry, flows):
            self._flows_by_client[flow["From"]["ContainerID"]].append(flow)

    def suggest(self, workload: str, containers: Collection[str]) -> SuggestedLabel:
        """Return the label for the flows of a workload's containers."""
        flows = [flow for container in containers for flow in self._flows_by_client[container]]
        flows_by_name = [single for flow in flows for single in _split_by_name(flow)]
        if client := self._find_running_pod(workload, *containers):
            flows_by_name = [self._reevaluate(flow, client) for flow in flows_by_name]
        admitted = select_flows_to_allow(flows_by_name, self._allow, self._deny)
        recorded = set(map(_to_entry, admitted))
        value, entries = self._fit_into_label(recorded, admitted)
        denied = {_to_entry(flow) for flow in flows_by_name if flow["Verdict"] == "denied"}
        crowded_ips = {flow["To"]["Address"] for flow in flows if len(flow.get("DNSNames", ())) >= MAX_NAMES_PER_IP}
        watched_s = (self._watched_s[container] for container in containers if container in self._watched_s)
        return SuggestedLabel(
            workload=workload,
            value=value,
            watched_s=max(watched_s, default=None),
            unnamed=_format_entries(entry for entry in entries if entry.kind is _PeerKind.IP),
            denied=_format_entries(denied - recorded),
            replaced_by_internet=_format_entries(recorded - entries),
            crowded_ips=sorted(crowded_ips),
        )

    def _find_running_pod(self, *workloads_or_ids: str) -> Pod | None:
        return next(filter(None, map(self._running_pods.get, workloads_or_ids)), None)

    def _reevaluate(self, flow: FlowReport, client: Pod) -> FlowReport:
        """Mark a flow as denied if the client's current egress rules deny it. The flow may be older than its label."""
        server = flow["To"]
        if server["ContainerID"] in ("", HOST):
            destination = self._policies.endpoint_at(parse_address(server["Address"]))
        elif pod := self._find_running_pod(server.get("Workload", ""), server["ContainerID"]):
            destination = ConnectionEndpoint(pod.addresses[0], pod)
        else:
            return flow
        connection = PodConnection(
            source=ConnectionEndpoint(client.addresses[0], client),
            destination=replace(destination, domain_name=min(flow.get("DNSNames", ()), default="")),
            protocol=Protocol[flow["Protocol"].upper()],
            port=flow["Port"],
        )
        is_allowed = evaluate_direction(self._policies, connection, Direction.EGRESS).is_allowed
        return flow if is_allowed else {**flow, "Verdict": "denied"}

    def _needs_entry(self, flow: FlowReport) -> bool:
        """Return whether a label can admit a flow by its port, and would deny the flow without an entry."""
        client, server = flow["From"], flow["To"]
        address = parse_address(server["Address"])
        if flow.get("Probe") or not flow["Port"] or flow["Protocol"].upper() not in Protocol.__members__:
            return False
        if flow["Port"] != DNS_PORT:
            return not address.is_multicast
        is_weave_dns = server["ContainerID"] == HOST and server["NickName"] == client["NickName"]
        is_local_client = client["NickName"] == self._local_networks.node  # other hosts' resolvers are unknown
        return not (is_weave_dns or (is_local_client and address in self._policies.snapshot.host_dns.resolvers))

    def _fit_into_label(self, recorded: set[_Entry], flows: Sequence[FlowReport]) -> tuple[str | None, set[_Entry]]:
        """Return the narrowest label that is short enough, and its entries."""
        for entries in self._widen(recorded, flows):
            value = ", ".join(_format_entries(entries))
            if len(value.encode()) <= MAX_TEXT_BYTES:
                return value, entries
        return None, recorded

    def _widen(self, recorded: set[_Entry], flows: Sequence[FlowReport]) -> Iterator[set[_Entry]]:
        """Yield the recorded entries, then with `@internet` on the recorded ports, then on all ports."""
        yield recorded
        private = {_to_entry(flow) for flow in flows if not self._is_public(flow["To"])}
        private |= {entry for entry in recorded if entry.port == DNS_PORT}  # a DNS server is trusted by its own entry
        if public := recorded - private:
            yield private | {replace(entry, kind=_PeerKind.INTERNET, peer=INTERNET) for entry in public}
            yield private | {_Entry(_PeerKind.INTERNET, INTERNET)}

    def _is_public(self, server: FlowEndpointReport) -> bool:
        return not server["ContainerID"] and self._matches_internet(parse_address(server["Address"]))

    def _matches_internet(self, address: IPAddress) -> bool:
        endpoint = self._policies.endpoint_at(address)
        return any(matches_peer(self._policies, peer, endpoint, own_namespace=None) for peer in self._internet_peers)


def _split_by_name(flow: FlowReport) -> list[FlowReport]:
    """Return a flow for each name, so that `--allow` and `--deny` can select one name of an IP."""
    return [add_dns_names(flow, [name]) for name in flow.get("DNSNames", ())] or [flow]


def _to_entry(flow: FlowReport) -> _Entry:
    port = flow["Port"], flow["Protocol"].lower()
    project, _, service = flow["To"].get("Workload", "").partition("/")
    if "." not in project and all(name and is_label_value(name) for name in (project, service)):
        is_own_project = flow["From"].get("Workload", "").startswith(f"{project}/")
        is_ambiguous = "." in service or service.isdecimal()
        return _Entry(
            _PeerKind.SERVICE, service if is_own_project and not is_ambiguous else f"{project}/{service}", *port
        )
    name = min(flow.get("DNSNames", ()), default="")
    if is_host_name(name) and flow["Port"] != DNS_PORT:
        return _Entry(_PeerKind.NAME, name, *port)
    return _Entry(_PeerKind.IP, str(parse_address(flow["To"]["Address"])), *port)


def _format_entries(entries: Iterable[_Entry]) -> list[str]:
    return [str(entry) for entry in sorted(entries)]


# Output


def label_json(label: SuggestedLabel) -> Mapping[str, object]:
    """Return a suggestion for scripts."""
    return {
        "workload": label.workload,
        "labels": {} if label.value is None else {EGRESS_LABEL: label.value},
        "watched_seconds": label.watched_s,
        "unnamed": label.unnamed,
        "denied": label.denied,
        "replaced_by_internet": label.replaced_by_internet,
        "crowded_ips": label.crowded_ips,
    }


def label_yaml(label: SuggestedLabel) -> str:
    """Return a suggestion as lines to paste below `labels:` in a Compose file."""
    workload = label.workload if label.workload.isprintable() else ascii(label.workload)
    period = "an unknown time" if label.watched_s is None else format_age(label.watched_s)
    lines = [f"# {workload}, watched for {period}"]
    for title, destinations in (
        ("No name", label.unnamed),
        ("Denied, so left out unless you pass --allow", label.denied),
        (f"Too many for one label, so replaced by {INTERNET}", label.replaced_by_internet),
        (f"May have more than the {MAX_NAMES_PER_IP} recorded names", label.crowded_ips),
    ):
        if destinations:
            lines.append(f"# {title}: {abbreviate_list(destinations, MAX_LISTED)}")
    if label.value is not None:
        lines.append(f"{EGRESS_LABEL}: {json.dumps(label.value)}")
    return "\n".join(lines)
