"""Suggest NetworkPolicies that allow exactly the recorded flows. No I/O.

Each workload with recorded flows gets one policy for both directions. A pod is selected by its workload's labels, and
any other peer by its address. An unknown client has no address, so its ports are opened to all clients. DNS is allowed
to all destinations, because a pod may not have sent a query yet.

A suggestion allows nothing that the current policies deny, except the denied flows that the caller asks to allow. So a
suggestion omits any rule that would open a port on which HTTP rules now filter requests. It also omits the DNS rule if
the current policies restrict DNS.
"""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, collapse_addresses
from itertools import count

from weave.api.monitoring.flows import FlowQuery, FlowReport, matches_client_or_server
from weave.model.addresses import IPAddress
from weave.model.containers.labels import parse_labels
from weave.model.protocols import DNS_PORT
from weave.npc.explain.recorded import Owners, RecordedConnection, resolve_flows
from weave.npc.explain.suggestions.current_access import CurrentPolicyChecker
from weave.npc.explain.suggestions.identity import Workload, WorkloadIndex
from weave.npc.policy.evaluation.evaluator import evaluate, evaluate_direction
from weave.npc.policy.evaluation.matching import PolicyIndex
from weave.npc.policy.model import ClusterSnapshot, Direction, NamespacedName, Pod, PolicyOrigin, Protocol, Selector
from weave.npc.policy.origins import select_origins
from weave.npc.policy.selectors import select_by_labels, selector_matches

SYSTEM_NAMESPACE = "kube-system"
"""The pods in this namespace serve the whole cluster, including clients that have not used them yet. They get a policy
only on request."""
MAX_TITLE_CHARACTERS = 60
_NOT_IN_NAMES = re.compile(r"[^a-z0-9]+")
Ports = tuple[tuple[Protocol, int], ...]


@dataclass(frozen=True, slots=True)
class SuggestedRule:
    """A rule that allows one workload, some addresses, or else any peer, on some ports."""

    peer_workload: Workload | None
    cidr_blocks: tuple[str, ...]
    ports: Ports
    peer_names: tuple[str, ...] = ()
    """The display names of the peers."""
    connection_count: int = 0
    seconds_since_last_connection: float = 0.0


@dataclass(frozen=True, slots=True)
class SuggestedPolicy:
    """A policy that allows the recorded flows of a workload."""

    name: str
    workload: Workload
    ingress: tuple[SuggestedRule, ...]
    egress: tuple[SuggestedRule, ...]
    includes_dns_egress_rule: bool = True
    directions: tuple[Direction, ...] = (Direction.INGRESS, Direction.EGRESS)


@dataclass(frozen=True, slots=True)
class PolicySuggestions:
    """The suggested policies, and the flows that were skipped because their pod no longer exists."""

    policies: Sequence[SuggestedPolicy]
    unresolved_flows: Sequence[FlowReport]
    flows_that_would_widen_access: Sequence[FlowReport] = ()
    """The flows that got no rule, because the rule would allow more than the current policies do."""
    flows_denied_by_labels: Sequence[FlowReport] = ()
    """The flows that a policy label denies, so that no suggested rule can allow them."""


@dataclass(slots=True)
class _PeerTraffic:
    """The recorded traffic between a workload and one peer."""

    ports: set[tuple[Protocol, int]] = field(default_factory=set)
    peer_names: set[str] = field(default_factory=set)
    connection_count: int = 0
    seconds_since_last_connection: float = float("inf")

    def merge(self, other: _PeerTraffic) -> None:
        """Merge the recorded traffic in `other` into this object."""
        self.ports |= other.ports
        self.peer_names |= other.peer_names
        self.connection_count += other.connection_count
        self.seconds_since_last_connection = min(
            self.seconds_since_last_connection, other.seconds_since_last_connection
        )


_Peer = Workload | IPAddress
_Traffic = dict[tuple[Workload, Direction], list[tuple[_Peer, RecordedConnection]]]


def select_flows_to_allow(
    flows: Sequence[FlowReport], allow: Collection[str] = (), deny: Collection[str] = ()
) -> list[FlowReport]:
    """Return the flows that policies should allow.

    These are the allowed flows plus the denied flows of the endpoints in `allow`, minus all flows of the endpoints in
    `deny`. A probe of `weave check` is not traffic.
    """
    return [
        flow
        for flow in flows
        if (flow["Verdict"] == "allowed" or matches_client_or_server(flow, allow))
        and not flow.get("Probe")
        and not matches_client_or_server(flow, deny)
    ]


def suggest_policies(
    cluster: ClusterSnapshot,
    flows: Sequence[FlowReport],
    owners: Owners,
    query: str = "",
    namespace: str = "",
    *,
    unwanted: Sequence[FlowReport] = (),
    workload_by_container: Mapping[str, str] = frozendict(),
) -> PolicySuggestions:
    """Return a policy for each workload in these flows, or only for the workloads that `query` selects.

    `query` is `NAMESPACE/POD`, a pod in the namespace, labels such as `app=web`, or any filter that `weave flows`
    accepts. An `unwanted` flow gets no rule, but its workloads get a policy, because only a policy can deny the flow.
    """
    policies = PolicyIndex(cluster)
    recorded = resolve_flows(policies, flows, owners)
    workloads = WorkloadIndex(cluster, workload_by_container)
    traffic: _Traffic = {}
    labels = PolicyIndex(select_origins(cluster, [PolicyOrigin.LABEL]))
    for recorded_connection in recorded.connections:
        if not _is_udp_dropped_by_server_label(labels, recorded_connection):
            _add_peer_traffic(traffic, recorded_connection, workloads)
    to_deny = resolve_flows(policies, unwanted, owners).connections
    subjects = {workload for workload, _ in traffic} | {
        workloads.workload_of(pod)
        for recorded_connection in to_deny
        for pod in (recorded_connection.connection.source.pod, recorded_connection.connection.destination.pod)
        if pod is not None
    }
    if query:
        named = select_pods(cluster, [*recorded.connections, *to_deny], query, namespace)
        subjects &= {workloads.workload_of(pod) for pod in named}
    else:
        subjects = {workload for workload in subjects if workload.namespace != SYSTEM_NAMESPACE}
    taken = {NamespacedName(policy.namespace, policy.name): policy.pod_selector for policy in cluster.policies.values()}
    domains = {
        address: name for name, addresses in sorted(cluster.addresses_by_domain.items()) for address in addresses
    }
    # No policy can lift a label's restrictions.
    access = CurrentPolicyChecker(PolicyIndex(select_origins(cluster, set(PolicyOrigin) - {PolicyOrigin.LABEL})))
    suggested = []
    restricted: list[FlowReport] = []
    for workload in sorted(subjects, key=_workload_sort_key):
        has_dns_rule = access.allows_dns_to_all_destinations(workload)
        rules = []
        for direction in (Direction.INGRESS, Direction.EGRESS):
            own = [
                (peer, recorded_connection)
                for peer, recorded_connection in traffic.get((workload, direction), ())
                if not (
                    has_dns_rule and direction is Direction.EGRESS and recorded_connection.connection.port == DNS_PORT
                )
            ]
            rules.append(
                tuple(_suggest_rules(_aggregate_by_peer(workload, direction, own, access, restricted), domains))
            )
        suggested.append(
            SuggestedPolicy(_choose_policy_name(workload, taken), workload, rules[0], rules[1], has_dns_rule)
        )
    return PolicySuggestions(
        suggested, recorded.unresolved, restricted, _list_flows_denied_by_labels(labels, recorded.connections)
    )


def _is_udp_dropped_by_server_label(labels: PolicyIndex, recorded: RecordedConnection) -> bool:
    """Return whether a flow only seems allowed: the client's host counts UDP that the server's host drops."""
    return (
        recorded.flow["Verdict"] == "allowed"
        and recorded.connection.protocol is Protocol.UDP
        and not evaluate_direction(labels, recorded.connection, Direction.INGRESS).is_allowed
    )


def _list_flows_denied_by_labels(labels: PolicyIndex, connections: Sequence[RecordedConnection]) -> list[FlowReport]:
    return [
        recorded.flow
        for recorded in connections
        if recorded.flow["Verdict"] != "allowed" and not evaluate(labels, recorded.connection).is_allowed
    ]


def _add_peer_traffic(traffic: _Traffic, recorded: RecordedConnection, workloads: WorkloadIndex) -> None:
    connection = recorded.connection
    if connection.protocol is None or (connection.source.pod and connection.source.pod == connection.destination.pod):
        return
    for direction, own, other in (
        (Direction.EGRESS, connection.source, connection.destination),
        (Direction.INGRESS, connection.destination, connection.source),
    ):
        peer = other.address if other.pod is None else workloads.workload_of(other.pod)
        if own.pod is not None and peer is not None:
            traffic.setdefault((workloads.workload_of(own.pod), direction), []).append((peer, recorded))


def _aggregate_by_peer(
    workload: Workload,
    direction: Direction,
    connections: Sequence[tuple[_Peer, RecordedConnection]],
    access: CurrentPolicyChecker,
    restricted: list[FlowReport],
) -> Mapping[_Peer, _PeerTraffic]:
    """Aggregate a workload's recorded connections by peer.

    If a rule for a flow would allow more than the current policies do, skip the flow and append it to `restricted`.
    """
    peers: dict[_Peer, _PeerTraffic] = {}
    for peer, recorded_connection in connections:
        flow = recorded_connection.flow
        protocol = recorded_connection.connection.protocol
        port = recorded_connection.connection.port
        assert protocol is not None
        # A denied flow may be allowed, but not for the other workloads that have the same labels.
        may_widen = flow["Verdict"] != "allowed" and all(
            len(end.names) <= 1 for end in (workload, peer) if isinstance(end, Workload)
        )
        if not may_widen and not access.is_allowed(workload, direction, peer, protocol, port):
            restricted.append(flow)
            continue
        name = flow["To"]["Name"] if direction is Direction.EGRESS else flow["From"]["Name"]
        peers.setdefault(peer, _PeerTraffic()).merge(
            _PeerTraffic({(protocol, port)}, {name}, flow["Connections"], flow["SecondsAgo"])
        )
    return peers


def select_pods(
    cluster: ClusterSnapshot, connections: Sequence[RecordedConnection], query: str, namespace: str
) -> list[Pod]:
    """Return the pods that `query` selects: labels (`app=web`), `[NAMESPACE/]POD`, or a filter of `weave flows`."""
    pods = [pod for pod in cluster.pods.values() if not pod.host_network]
    if "=" in query:
        selector = select_by_labels(parse_labels(query.split(",")))
        return [pod for pod in pods if namespace in pod.namespaces and selector_matches(selector, pod.labels)]
    place, slash, name = query.rpartition("/")
    key = NamespacedName(place if slash else namespace, name)
    matching = [pod for pod in pods if NamespacedName(pod.namespace, pod.name) == key or pod.has_container_id(key)]
    client = FlowQuery(source=query)
    server = FlowQuery(destination=query)
    matching += [
        pod
        for recorded_connection in connections
        if (pod := recorded_connection.connection.source.pod) and client.matches(recorded_connection.flow)
    ]
    matching += [
        pod
        for recorded_connection in connections
        if (pod := recorded_connection.connection.destination.pod) and server.matches(recorded_connection.flow)
    ]
    return matching


def _workload_sort_key(workload: Workload) -> tuple[str, str, str]:
    return workload.namespace, workload.display_name, str(workload.pods[0])


def policy_name_stem(workload: Workload) -> str:
    """Return a workload's name in the form that a policy's name allows."""
    return _NOT_IN_NAMES.sub("-", workload.display_name.lower())[:MAX_TITLE_CHARACTERS].strip("-") or "pods"


def _choose_policy_name(workload: Workload, taken: dict[NamespacedName, Selector]) -> str:
    """Return a unique policy name for a workload. An existing policy with the same selector keeps its name."""
    base = policy_name_stem(workload)
    for number in count(1):
        key = NamespacedName(workload.namespace, f"{base}-seen" + (f"-{number}" if number > 1 else ""))
        if taken.setdefault(key, workload.selector) == workload.selector:
            return key.name
    raise AssertionError


def _suggest_rules(peers: Mapping[_Peer, _PeerTraffic], domains: Mapping[IPAddress, str]) -> Iterator[SuggestedRule]:
    """Yield one rule per peer workload, and one rule per group of peer addresses that use the same ports."""
    workloads = {peer: peer_traffic for peer, peer_traffic in peers.items() if isinstance(peer, Workload)}
    for workload in sorted(workloads, key=_workload_sort_key):
        yield _build_rule(workload, (), workloads[workload])
    addresses: dict[Ports, tuple[set[IPAddress], _PeerTraffic]] = {}
    of_unknown_clients = _PeerTraffic()
    for peer, peer_traffic in peers.items():
        if isinstance(peer, Workload):
            continue
        if peer.is_unspecified:
            of_unknown_clients.merge(peer_traffic)
            continue
        together, total = addresses.setdefault(_sorted_ports(peer_traffic), (set(), _PeerTraffic()))
        together.add(peer)
        total.merge(peer_traffic)
        total.peer_names = total.peer_names - {str(peer)} | ({domains[peer]} if peer in domains else set())
    for ports in sorted(addresses, key=lambda ports: [(protocol.value, port) for protocol, port in ports]):
        together, total = addresses[ports]
        yield _build_rule(None, _collapse_to_cidrs(together), total)
    if of_unknown_clients.ports:
        yield _build_rule(None, (), of_unknown_clients)


def _build_rule(workload: Workload | None, blocks: tuple[str, ...], peer_traffic: _PeerTraffic) -> SuggestedRule:
    return SuggestedRule(
        workload,
        blocks,
        _sorted_ports(peer_traffic),
        tuple(sorted(peer_traffic.peer_names)),
        peer_traffic.connection_count,
        peer_traffic.seconds_since_last_connection,
    )


def _sorted_ports(peer_traffic: _PeerTraffic) -> Ports:
    return tuple(sorted(peer_traffic.ports, key=lambda port: (port[0].value, port[1])))


def _collapse_to_cidrs(addresses: Set[IPAddress]) -> tuple[str, ...]:
    """Return the fewest CIDR blocks that cover exactly these addresses."""
    four = collapse_addresses(IPv4Network(address) for address in addresses if isinstance(address, IPv4Address))
    six = collapse_addresses(IPv6Network(address) for address in addresses if isinstance(address, IPv6Address))
    return tuple(map(str, (*four, *six)))
