"""Query the policy controller of this host."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import click

from weave.api.client import Client, NotRunning
from weave.api.diagnosis.destinations import ServiceFrontend
from weave.defaults import DEFAULT_NPC_SOCKET
from weave.errors import RemoteError
from weave.model.addresses import ip_address, ip_network
from weave.model.containers.bridge_services import bridge_services_from_json
from weave.npc.endpoints import parse_cluster_identity, parse_joined_cluster_endpoints
from weave.npc.policy.domain_backends import find_domain_frontends
from weave.npc.policy.model import ClusterSnapshot, HostDns, LocalNetworks, PolicyOrigin
from weave.npc.policy.origins import add_network_policies
from weave.npc.policy.parsing.label_policies import LabelPolicyBuilder
from weave.npc.policy.parsing.manifests import build_snapshot, parse_manifest
from weave.npc.policy.unknown_labels import UnknownLabelRewriter

npc_option = click.option(
    "--npc-socket",
    metavar="PATH",
    envvar="WEAVE_NPC_SOCKET",
    default=DEFAULT_NPC_SOCKET,
    help=f"Path of weave-npc's socket (WEAVE_NPC_SOCKET; {DEFAULT_NPC_SOCKET}).",
)


def query_npc(path: str, *arguments: str, **query: str) -> dict[str, Any]:
    """Send a GET request to the policy controller (weave-npc), and return the response."""
    try:
        response = Client(path).request_json("GET", "policy", *arguments, query=query)
    except NotRunning as exc:
        raise NotRunning(
            f"no weave-npc listens at {path}: start it, or give its socket with --npc-socket before the subcommand"
        ) from exc
    if not isinstance(response, dict):
        raise RemoteError(
            f"weave-npc at {path} sent an unexpected response; restart weave-npc, so that it runs the "
            "same version as this CLI"
        )
    return response


def fetch_cluster_snapshot(path: str) -> ClusterSnapshot:
    """Return the pods, namespaces and policies that the running controller has loaded."""
    state = query_npc(path, "state")
    cluster = build_snapshot([parse_manifest(manifest) for manifest in (*state["manifests"], *state["services"])])
    for key, origin in (("network_manifests", PolicyOrigin.NETWORK), ("local_manifests", PolicyOrigin.LOCAL)):
        cluster = add_network_policies(cluster, build_snapshot(list(map(parse_manifest, state[key]))), origin)
    if containers := state["containers"]:
        local_networks = _parse_local_networks(state["local_networks"])
        cluster = restore_containers(replace(cluster, local_networks=local_networks), containers)
    learned = {name: frozenset(map(ip_address, addresses)) for name, addresses in state["domains"].items()}
    frontends = [ServiceFrontend.from_json(row) for row in state["frontends"]]
    dns = state["host_dns"]
    return replace(
        UnknownLabelRewriter().add_deny_rules(_prefer_weave_ips(cluster, state["foreign_addresses"])),
        addresses_by_domain=learned,
        frontends_by_domain=find_domain_frontends(learned, frontends),
        cluster_identity=parse_cluster_identity(state),
        joined_cluster_endpoints=parse_joined_cluster_endpoints(state)[1] or (),
        host_dns=HostDns(tuple(map(ip_address, dns["addresses"])), tuple(map(ip_address, dns["resolvers"]))),
    )


def _parse_local_networks(networks: Mapping[str, Any] | None) -> LocalNetworks | None:
    if networks is None:
        return None
    return LocalNetworks(networks["node"], tuple(map(ip_network, networks["prefixes"])))


def restore_containers(cluster: ClusterSnapshot, containers: dict[str, Any]) -> ClusterSnapshot:
    """Add what a Pod manifest cannot describe: each container's ID, its second namespace and its label policy."""
    pods = {
        key: replace(
            pod,
            container_id=row["id"],
            is_also_in_default=row["also_in_default"],
            bridge_services=bridge_services_from_json(row["bridge_services"]),
        )
        if (row := containers.get(str(key)))
        else pod
        for key, pod in cluster.pods.items()
    }
    return LabelPolicyBuilder().add_policies(replace(cluster, pods=pods))


def _prefer_weave_ips(cluster: ClusterSnapshot, foreign_ips: list[str]) -> ClusterSnapshot:
    """Move the IPs of foreign interfaces to the end of each pod's IPs, which the manifest parser has sorted."""
    foreign = set(map(ip_address, foreign_ips))
    pods = {
        key: replace(pod, addresses=tuple(sorted(pod.addresses, key=lambda address: address in foreign)))
        for key, pod in cluster.pods.items()
    }
    return replace(cluster, pods=pods)
