"""Hosts without Kubernetes for the tests: containers, policies of each origin, and the verdict for a connection."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from hashlib import sha256
from ipaddress import ip_address

import yaml

from weave.controllers.containers.runtime_labels import labels_for_policy_selectors
from weave.model.addresses import IPAddress, IPNetwork
from weave.model.containers.bridge_services import BridgeServices
from weave.model.containers.labels import COMPOSE_PROJECT, COMPOSE_SERVICE, check_labels
from weave.model.containers.withheld_labels import public_labels
from weave.npc.endpoints import HOST, HostNetwork, MeshHost, NetworkEndpoint
from weave.npc.placement import CompilerInputBuilder, PodSource
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.matching import PodConnection, PolicyIndex
from weave.npc.policy.model import ClusterSnapshot, Direction, Protocol
from weave.npc.policy.origins import OriginMerger
from weave.npc.policy.parsing.manifests import build_snapshot, parse_manifest
from weave.npc.policy.unknown_labels import UnknownLabelRewriter
from weave.npc.ruleset.compiler import RulesetCompiler
from weave.npc.ruleset.interpreter import NewConnectionPacket, simulate_packet
from weave.npc.ruleset.model import PolicyRuleset

BRIDGE, RESOLVER = "10.32.0.254", "198.51.100.53"
Labels = Mapping[str, str]


def compose(workload: str, labels: Labels | None = None) -> Labels:
    """Return the labels of the Compose service PROJECT/SERVICE, which also has the label app=SERVICE."""
    project, service = workload.split("/")
    return {COMPOSE_PROJECT: project, COMPOSE_SERVICE: service, "app": service, **(labels or {})}


def network_policy(spec: str, namespace: str = "default", name: str = "p") -> str:
    metadata = f"{{name: {name}, namespace: {namespace}}}"
    return f"---\n{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {metadata}, spec: {spec}}}\n"


def parse(text: str) -> ClusterSnapshot:
    return build_snapshot([parse_manifest(document) for document in yaml.safe_load_all(text)])


def endpoint(number: int, labels: Labels, host: str = "h1") -> NetworkEndpoint:
    """Return a Docker container's endpoint as weave-npc on h1 gets it."""
    return NetworkEndpoint(
        f"02:00:00:00:00:{number:02x}",
        sha256(bytes([number])).hexdigest(),
        (ip_address(f"10.32.0.{number}"),),
        host == "h1",
        host,
        check_labels(public_labels(labels_for_policy_selectors(labels))),
        f"peer-{host}",
    )


@dataclass(frozen=True)
class Host:
    cluster: ClusterSnapshot
    rules: PolicyRuleset

    def address(self, name: str) -> IPAddress:
        pods = {str(key): pod for key, pod in self.cluster.pods.items()}
        return pods[name].addresses[0] if name in pods else ip_address(name)

    def connection(self, source: str, destination: str, port: int, protocol: Protocol = Protocol.TCP) -> PodConnection:
        policies = PolicyIndex(self.cluster)
        client, server = (policies.endpoint_at(self.address(name)) for name in (source, destination))
        return PodConnection(client, server, protocol, port)

    def allows(self, source: str, destination: str, port: int = 6379, protocol: Protocol = Protocol.TCP) -> bool:
        """Return the evaluator's verdict, which the compiled rules must share."""
        verdict = evaluate(PolicyIndex(self.cluster), self.connection(source, destination, port, protocol)).is_allowed
        packet = NewConnectionPacket(self.address(source), self.address(destination), protocol, port)
        assert verdict == all(simulate_packet(self.rules, packet, direction).is_allowed for direction in Direction)
        return verdict


def host(
    containers: Iterable[Labels],
    files: str = "",
    network: str = "",
    bridge_services: BridgeServices = (),
    *,
    local_networks: tuple[IPNetwork, ...] | None = (),
    hosts: Sequence[MeshHost] = (),
) -> Host:
    """Return a host that runs these containers, with the addresses 10.32.0.1, 10.32.0.2 and so on."""
    bridge = NetworkEndpoint("02:00:00:00:00:fe", HOST, (ip_address(BRIDGE),), True, "h1", {}, "peer-h1")
    placed = CompilerInputBuilder(PodSource.CONTAINERS).build(
        OriginMerger().merge(parse(files), parse(network)),
        [bridge, *(endpoint(number, labels) for number, labels in enumerate(containers, 1))],
        hosts,
        HostNetwork(resolvers=(ip_address(RESOLVER),), bridge_services=bridge_services, local_networks=local_networks),
    )
    cluster = UnknownLabelRewriter().add_deny_rules(placed.cluster)
    return Host(cluster, RulesetCompiler().compile(cluster, replace(placed.local_pods, detects_snat_clients=False)))
