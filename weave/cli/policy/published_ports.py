"""Resolve a published port to the connections that network policy evaluates."""

from collections.abc import Sequence

from weave.api.client import Refused, Unreachable
from weave.cli.diagnosis.trace import DEFAULT_PORT, request_path_diagnosis
from weave.cli.policy.manifests import warn
from weave.cli.policy.network_set import fetch_npc_status
from weave.cli.policy.options import npc_socket_path
from weave.model.addresses import ip_address, is_address, parse_address
from weave.npc.explain.endpoints import parse_port
from weave.npc.policy.evaluation.matching import ConnectionEndpoint, PodConnection, PolicyIndex


def resolve_published_port(
    policies: PolicyIndex, source: str, destination: str, port: str | None
) -> Sequence[PodConnection]:
    """Return the connections to a port that this host publishes for a container; none for any other destination."""
    if not is_address(destination):
        return []
    address = parse_address(destination)
    if not address.is_loopback and not policies.nodes_with_address(address):
        return []
    try:
        published = request_path_diagnosis("trace", source, destination, port or DEFAULT_PORT).get("Published", [])
    except Refused, Unreachable:  # the router traces from an external client only to a published port
        published = []
    if not published and fetch_npc_status(npc_socket_path()).get("mode") != "kubernetes":
        warn(f"{destination} is evaluated as a host; if another host publishes this port, run the command on that host")
    return [
        PodConnection(
            ConnectionEndpoint(ip_address(row["From"]), is_unknown_client=True)
            if row["UnknownClient"]
            else policies.endpoint_at(ip_address(row["From"])),
            policies.endpoint_at(ip_address(row["To"])),
            *parse_port(row["Port"]),
        )
        for row in published
    ]
