"""Group containers into workloads, for the web UI, the check, flows and the policy commands. No I/O.

A container's workload name comes from the first matching row:

    a Nomad task group    JOB/GROUP
    a Compose service     PROJECT/SERVICE
    a Kubernetes pod      NAMESPACE/OWNER, where OWNER is the pod's name without its generated suffix or ordinal
    the label `app`       its value, prefixed with the container's policy namespace if there is one
    a DNS name            the name without its trailing number
"""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from weave.api.monitoring.flows import FlowEndpointReport, FlowReport, FlowsReport
from weave.api.presence import hosts_carrying_traffic
from weave.api.report import EndpointReport, Report
from weave.api.text.hosts import EXPOSE
from weave.model.containers.labels import (
    COMPOSE_PROJECT,
    COMPOSE_SERVICE,
    DEFAULT_NAMESPACE,
    NAMESPACE,
    NOMAD_GROUP,
    NOMAD_JOB,
    NOMAD_NAMESPACE,
    POD_NAMESPACE,
    Labels,
    compose_service_of,
    pod_key_of,
    workload_name_of,
)
from weave.model.protocols import DNS_PORT

SHORT_ID = 12
_NUMBER = re.compile(r"(?<=.)[-_.][0-9]{1,9}\Z|(?<=[a-z]{2})[0-9]{1,9}\Z")
_SEPARATOR = re.compile("[-_]")
_NOMAD_LABELS = (NOMAD_NAMESPACE, NOMAD_JOB, NOMAD_GROUP)
WORKLOAD_LABEL_SETS = ((COMPOSE_PROJECT, COMPOSE_SERVICE), _NOMAD_LABELS, (POD_NAMESPACE, "app"), (NAMESPACE, "app"))
"""The sets of labels that identify both a project and a workload in that project."""


class ContainerWorkload(NamedTuple):
    """The display name of a container, and the workload that the container belongs to."""

    container_name: str
    workload_name: str
    project: str = ""
    """The Compose project, the Nomad job or the namespace; empty if the container has none of them."""


def identify_workload(container: str, names: Sequence[str], labels: Labels) -> ContainerWorkload:
    """Return the workload of a container. `names` are the container's DNS names without the domain."""
    name = next((name for name in names if _NUMBER.search(name)), names[0] if names else container[:SHORT_ID])
    if all(key in labels for key in _NOMAD_LABELS):
        return _identify_nomad_group(container, labels)
    if (compose := _compose_project_and_service(names, labels)) is not None:
        return ContainerWorkload(name, "/".join(compose), compose[0])
    if (pod := pod_key_of(labels)) is not None:
        return ContainerWorkload("/".join(pod), _strip_pod_suffix("/".join(pod)), pod[0])
    namespace = labels.get(NAMESPACE, "")
    workload = labels.get("app") or (_NUMBER.sub("", name) if names else name)
    return ContainerWorkload(name, f"{namespace}/{workload}" if namespace else workload, namespace)


def select_workload_labels(labels: Labels) -> dict[str, str]:
    """Return the labels that identify a container's workload; empty if only its name does."""
    for keys in (_NOMAD_LABELS, (COMPOSE_PROJECT, COMPOSE_SERVICE), ("app",)):
        if all(labels.get(key) for key in keys):
            return {key: labels[key] for key in keys}
    return {}


def compose_workload_of(labels: Labels) -> str:
    """Return PROJECT/SERVICE; empty if Compose did not create the container."""
    return "/".join(compose_service_of(labels) or ())


def _identify_nomad_group(allocation: str, labels: Labels) -> ContainerWorkload:
    """Return the workload JOB/GROUP, or JOB.NAMESPACE/GROUP outside Nomad's default namespace."""
    namespace, job, group = (labels[key] for key in _NOMAD_LABELS)
    project = job if namespace == DEFAULT_NAMESPACE else f"{job}.{namespace}"
    short_id = allocation.partition("-")[0][:SHORT_ID]
    return ContainerWorkload(f"{project}/{group}-{short_id}", f"{project}/{group}", project)


def with_compose_labels(names: Collection[str], labels: Labels) -> Labels:
    """Return a container's labels, plus its Compose project and service if its DNS names identify them."""
    compose = _compose_project_and_service(names, labels)
    return labels if compose is None else {**labels, COMPOSE_PROJECT: compose[0], COMPOSE_SERVICE: compose[1]}


def _compose_project_and_service(names: Collection[str], labels: Labels) -> tuple[str, str] | None:
    """Return the Compose project and service of a container, or None.

    Without Compose labels, both follow from the DNS names, SERVICE and PROJECT-SERVICE-NUMBER.
    """
    if (labelled := compose_service_of(labels)) is not None:
        return labelled
    stems = [stem for name in sorted(names) if (stem := _NUMBER.sub("", name)) != name]
    known = set(names)
    return next(
        (
            (stem[: match.start()], stem[match.end() :])
            for stem in stems
            for match in _SEPARATOR.finditer(stem)
            if stem[match.end() :] in known
        ),
        None,
    )


def _strip_pod_suffix(name: str) -> str:
    """Return a pod name without its Kubernetes-generated suffix, or else without its trailing number."""
    owner = workload_name_of(name)
    return owner if owner != name else _NUMBER.sub("", name)


def endpoints_with_workloads(report: Report) -> Iterator[tuple[EndpointReport, ContainerWorkload]]:
    """Yield each container interface of a report with its workload."""
    for row, names in endpoints_with_names(report):
        yield row, identify_workload(row["ContainerID"], names, row["Labels"])


def endpoints_with_names(report: Report) -> Iterator[tuple[EndpointReport, list[str]]]:
    """Yield each container interface of a report with its DNS names, without the domain."""
    names: dict[str, list[str]] = {}
    if (dns := report["DNS"]) is not None:
        for entry in dns["Entries"]:
            name = entry["Hostname"].removesuffix(f".{dns['Domain']}").rstrip(".")
            names.setdefault(entry["Address"], []).append(name)
    for row in report["Endpoints"]:
        if row["ContainerID"] != EXPOSE:
            yield row, next((names[address] for address in endpoint_ips(row) if address in names), [])


def find_endpoints_by_name(report: Report, name: str) -> list[EndpointReport]:
    """Return the interfaces of the container or the workload that the web UI shows as `name`, reachable hosts first."""
    members = list(endpoints_with_workloads(report))
    endpoints = [
        row
        for row, member in members
        if name in (member.container_name, row["ContainerID"], row["ContainerID"][:SHORT_ID])
    ] or [row for row, member in members if name == member.workload_name]
    reachable = hosts_carrying_traffic(report)
    return sorted(endpoints, key=lambda row: row["Peer"] not in reachable)


def endpoint_ips(row: EndpointReport) -> list[str]:
    """Return the IPs of a container interface without their prefix lengths."""
    return [text.partition("/")[0] for text in row["Addresses"]]


def workloads_by_container(report: Report) -> dict[str, str]:
    """Return the workload of each container ID in a report. An IP may have had another owner."""
    return {row["ContainerID"]: member.workload_name for row, member in endpoints_with_workloads(report)}


def workload_of_flow_endpoint(endpoint: FlowEndpointReport, workloads: Mapping[str, str]) -> str:
    """Return the workload of a flow's client or server. A removed container is grouped by its name."""
    if "Workload" in endpoint:
        return endpoint["Workload"]
    if endpoint["ContainerID"] in workloads:
        return workloads[endpoint["ContainerID"]]
    if endpoint["ContainerID"] == EXPOSE:
        return "hosts"
    if not endpoint["ContainerID"] or endpoint["Name"] == endpoint["ContainerID"][:SHORT_ID]:
        return endpoint["Name"]
    return _strip_pod_suffix(endpoint["Name"])


def is_query_to_weave_dns(flow: FlowReport) -> bool:
    """Return whether a flow is allowed, and goes to port 53 of a host's IP in the weave network."""
    return flow["Verdict"] == "allowed" and flow["Port"] == DNS_PORT and flow["To"]["ContainerID"] == EXPOSE


def group_flows_by_workload(report: FlowsReport, workloads: Mapping[str, str]) -> FlowsReport:
    """Merge the flows that have the same client workload, server workload, port and verdict. Keep their order."""
    groups: dict[tuple[object, ...], list[FlowReport]] = {}
    for flow in report["Flows"]:
        key = (
            workload_of_flow_endpoint(flow["From"], workloads),
            workload_of_flow_endpoint(flow["To"], workloads),
            flow["Protocol"],
            flow["Port"],
            flow["Verdict"],
            flow["Policy"],
            flow.get("Probe"),
            *flow.get("DNSNames", ()),
        )
        groups.setdefault(key, []).append(flow)
    return {**report, "Flows": [_merge_flow_group(flows, workloads) for flows in groups.values()]}


def _merge_flow_group(flows: Sequence[FlowReport], workloads: Mapping[str, str]) -> FlowReport:
    counted = [flow["Bytes"] for flow in flows if flow["Bytes"] is not None]
    return {
        **flows[0],
        "From": _merge_endpoints([flow["From"] for flow in flows], workloads),
        "To": _merge_endpoints([flow["To"] for flow in flows], workloads),
        "Connections": sum(flow["Connections"] for flow in flows),
        "Bytes": sum(counted) if counted else None,
        "SecondsAgo": min(flow["SecondsAgo"] for flow in flows),
    }


def _merge_endpoints(endpoints: Sequence[FlowEndpointReport], workloads: Mapping[str, str]) -> FlowEndpointReport:
    """Merge the flow endpoints of one workload into one endpoint.

    The merged name has the number of containers and their host, as in `web (3) on h1`. Outside Compose, a single
    container keeps its own name.
    """
    first, count = endpoints[0], len({(end["ContainerID"], end["NickName"]) for end in endpoints})
    name = (
        first.get("Workload", first["Name"])
        if count == 1
        else f"{workload_of_flow_endpoint(first, workloads)} ({count})"
    )
    if first["ContainerID"] in ("", EXPOSE):
        return {**first, "Name": name}
    hosts = {end["NickName"] for end in endpoints}
    place = first["NickName"] if len(hosts) == 1 else f"{len(hosts)} hosts"
    return {**first, "Name": f"{name} on {place}"}


def name_flow_containers(report: FlowsReport) -> FlowsReport:
    """Name each container by its workload and host. Its IP distinguishes the replicas of Compose."""

    def rename(endpoint: FlowEndpointReport) -> FlowEndpointReport:
        named = _merge_endpoints([endpoint], {})
        return {**named, "Name": f"{named['Name']} ({named['Address']})"} if "Workload" in named else named

    return {
        **report,
        "Flows": [{**row, "From": rename(row["From"]), "To": rename(row["To"])} for row in report["Flows"]],
    }
