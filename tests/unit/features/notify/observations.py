"""Build the input of a round. The real judge turns the findings of the hosts into the evaluation."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from weave.api import codes
from weave.api.diagnosis.findings import ContainerRef, Finding, Host
from weave.api.diagnosis.subjects import list_workloads, with_workload
from weave.controllers.presence.view import Presence
from weave.diagnosis.findings.sites import attribute_to_site
from weave.diagnosis.judge.verdict import build_evaluation
from weave.diagnosis.observations import DependencyObservations, IngressProbe, NetworkObservations
from weave.features.notify.survey import Observations
from weave.model.containers.labels import COMPOSE_PROJECT, COMPOSE_SERVICE
from weave.model.names import PeerName


def container(host: Host, service: str = "db") -> ContainerRef:
    return ContainerRef(f"{service}-of-{host}", f"shop-{service}-1", f"shop/{service}")


def crash(host: Host, service: str = "db") -> Finding:
    """Return the error that a host reports about a crashed container."""
    reference = container(host, service)
    finding = codes.CONTAINER_NOT_RUNNING.finding(host, container=reference.name, status="Exited (3) 5 seconds ago")
    return replace(finding, container=reference)


def endpoint(host: Host, service: str = "db") -> dict[str, Any]:
    labels = {COMPOSE_PROJECT: "shop", COMPOSE_SERVICE: service}
    return {"ContainerID": container(host, service).container_id, "Peer": host.peer, "Labels": labels}


def observe(
    nicknames: Mapping[PeerName, str],
    presence: Presence,
    findings: Iterable[Finding] = (),
    dependencies: Sequence[DependencyObservations] = (),
    ingress: Sequence[IngressProbe] = (),
    **report_rows: object,
) -> Observations:
    findings = [*findings]
    silent = {finding.host.peer for finding in findings if finding.has_code(codes.ROUTER_UNRESPONSIVE)}
    checked = [
        Host(peer, name) for peer, name in nicknames.items() if peer in presence.connected and peer not in silent
    ]
    peers = [
        {"Name": peer, "NickName": name, "Reachable": peer in presence.connected} for peer, name in nicknames.items()
    ]
    router = {"Name": presence.local_peer, "Peers": peers}
    report: Any = {"Router": router, "IPAM": None, "IPAM6": None, "DNS": None, "Endpoints": [], **report_rows}
    workloads = list_workloads(report)
    visits = (replace(row, fault=row.fault and with_workload(row.fault, workloads)) for row in ingress)
    observed = NetworkObservations(
        [with_workload(finding, workloads) for finding in findings],
        checked,
        ingress=[*map(attribute_to_site, visits)],
        dependencies=[replace(row, workloads=workloads) for row in dependencies],
    )
    return Observations(evaluation=build_evaluation(observed), report=report, nicknames=nicknames, presence=presence)
