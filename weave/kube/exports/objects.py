"""Convert between the objects of the multi-cluster services API and the router's exports and imports. No I/O.

`weave/features/clusters/exports/gossip.py` describes the document of an export.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import NamedTuple

from weave.api import exports as api
from weave.api.exports import ServiceImportReport
from weave.kube.delta import Document
from weave.kube.loadbalancers.endpoints import ParsedEndpointSlice
from weave.kube.resource import SERVICE_IMPORTS, Object, as_list, as_mapping, as_text, metadata

MANAGED_BY = {"app.kubernetes.io/managed-by": "weave"}
"""The label of the ServiceImports that weave may change and delete."""


class StatusCondition(NamedTuple):
    """The desired state of one status condition."""

    type: str
    status: bool
    reason: str
    message: str


def export_validity_condition(service: Object | None) -> StatusCondition:
    """Return the `Valid` condition of a service's ServiceExport. `service` is None if the service does not exist."""
    if service is None:
        return StatusCondition(
            "Valid", False, "NoService", "this namespace has no Service of this name; create the Service"
        )
    if as_mapping(service.get("spec")).get("type") == "ExternalName":
        return StatusCondition(
            "Valid", False, "InvalidServiceType", "a Service of type ExternalName cannot be exported"
        )
    return StatusCondition("Valid", True, "Valid", "the Service can be exported")


def build_export_json(
    key: str, export: Object, service: Object, slices: Iterable[ParsedEndpointSlice], node: str, *, is_leader: bool
) -> Document | None:
    """Return an exported service's settings and its ready endpoints on `node`, as a JSON document for the router.

    Return None if the node has no ready endpoint and is not a leader (a node that writes the ServiceImports).
    """
    spec = as_mapping(service.get("spec"))
    export_spec = as_mapping(export.get("spec"))
    ports = [as_mapping(port) for port in as_list(spec.get("ports"))]
    names = [(as_text(port.get("name")), as_text(port.get("protocol")) or "TCP") for port in ports]
    backends = {
        str(endpoint.address): [endpoint.hostname, [endpoint_slice.target_ports.get(name, 0) for name in names]]
        for endpoint_slice in slices
        for endpoint in endpoint_slice.endpoints
        if endpoint.is_ready and endpoint.node in (node, "")
    }  # the router skips the IPs of other nodes
    if not backends and not is_leader:
        return None
    document = {
        "service": key,
        "created": _parse_timestamp(as_text(metadata(export).get("creationTimestamp"))),
        "headless": spec.get("clusterIP") == "None",
        "families": sorted({6 if name == "IPv6" else 4 for name in as_list(spec.get("ipFamilies"))})
        or _families_from_cluster_ip(spec),
        "ports": [
            [name, protocol.lower(), port.get("port"), 0, as_text(port.get("appProtocol"))]
            for (name, protocol), port in zip(names, ports, strict=True)
        ],
        "properties": _traffic_policy_properties(spec),
        "labels": as_mapping(export_spec.get("exportedLabels")),
        "annotations": as_mapping(export_spec.get("exportedAnnotations")),
        "backends": [[address, *rest] for address, rest in sorted(backends.items())],
    }
    return document if len(json.dumps(document)) <= api.MAX_EXPORT_BYTES else {"service": key, "oversized": True}


def _families_from_cluster_ip(spec: Object) -> list[int]:
    """Return the IP family of a service without `ipFamilies`, as in Kubernetes 1.20."""
    return [6 if ":" in as_text(spec.get("clusterIP")) else 4]


def _parse_timestamp(timestamp: str) -> int:
    try:
        return int(datetime.fromisoformat(timestamp).timestamp())
    except ValueError:
        return -1  # the router refuses the export


def _traffic_policy_properties(spec: Object) -> dict[str, str]:
    timeout_s = as_mapping(as_mapping(spec.get("sessionAffinityConfig")).get("clientIP")).get("timeoutSeconds")
    properties = {
        api.SESSION_AFFINITY: as_text(spec.get("sessionAffinity")) or "None",
        api.SESSION_AFFINITY_CONFIG: str(timeout_s or ""),
        api.INTERNAL_TRAFFIC_POLICY: as_text(spec.get("internalTrafficPolicy")) or "Cluster",
        api.TRAFFIC_DISTRIBUTION: as_text(spec.get("trafficDistribution")),
    }
    return {name: value for name, value in properties.items() if value}


def service_export_status(
    export: Object, service: Object | None, imported: ServiceImportReport | None, cluster: str, refusal: str, now: str
) -> Object:
    """Return the status of a ServiceExport. `refusal` is the router's reason to refuse the export, if it has one."""
    valid = export_validity_condition(service)
    exporters = [] if imported is None else [exporter["Name"] for exporter in imported["Clusters"]]
    conflict = StatusCondition(
        "Conflict", False, "NoConflicts", "no export of another cluster conflicts with this export"
    )
    if not valid.status or refusal:
        ready = StatusCondition("Ready", False, "Failed", f"cannot export the Service: {refusal or valid.message}")
    elif imported is None or cluster not in exporters:
        ready = StatusCondition("Ready", False, "Pending", "the routers have not published the export yet")
    else:
        ready = StatusCondition("Ready", True, "Exported", "the Service is exported to all joined clusters")
        if imported["Conflicts"]:
            conflict = StatusCondition(
                "Conflict",
                True,
                ",".join(imported["Conflicts"]),
                (
                    f"the exports of the clusters {', '.join(exporters)} differ; the oldest export, in {exporters[0]}, "
                    "takes precedence"
                ),
            )
    return {"conditions": _merge_conditions(export, (valid, ready, conflict), now)}


def build_service_import(imported: ServiceImportReport, existing: Object | None) -> Object:
    """Return the ServiceImport for an imported service.

    `existing` is the existing ServiceImport, if any. Its status is kept, and so is its metadata other than labels and
    annotations.
    """
    namespace, _, name = imported["Name"].partition("/")
    properties = imported["Properties"]
    timeout_s = properties.get(api.SESSION_AFFINITY_CONFIG, "")
    optional = {
        "ips": imported["Addresses"],
        "ipFamilies": ["IPv6" if ":" in ip else "IPv4" for ip in imported["Addresses"]],
        "sessionAffinity": properties.get(api.SESSION_AFFINITY),
        "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": int(timeout_s)}} if timeout_s.isdecimal() else None,
        "internalTrafficPolicy": properties.get(api.INTERNAL_TRAFFIC_POLICY),
        "trafficDistribution": properties.get(api.TRAFFIC_DISTRIBUTION),
    }
    ports = [
        _omit_empty_values(
            {
                "name": port["Name"],
                "protocol": port["Protocol"].upper(),
                "port": port["Port"],
                "appProtocol": port["AppProtocol"],
            }
        )
        for port in imported["Ports"]
    ]
    return {
        **(existing or {}),
        "apiVersion": f"{SERVICE_IMPORTS.group}/{SERVICE_IMPORTS.version}",
        "kind": SERVICE_IMPORTS.kind,
        "metadata": _omit_empty_values(
            {
                **metadata(existing),
                "namespace": namespace,
                "name": name,
                "labels": imported["Labels"] | MANAGED_BY,
                "annotations": imported["Annotations"],
            }
        ),
        "spec": {
            "type": "Headless" if imported["Headless"] else "ClusterSetIP",
            "ports": ports,
            **_omit_empty_values(optional),
        },
    }


def needs_update(desired: Object, existing: Object) -> bool:
    """Return whether a ServiceImport must be updated."""
    return desired["spec"] != existing.get("spec") or any(
        as_mapping(metadata(desired).get(key)) != as_mapping(metadata(existing).get(key))
        for key in ("labels", "annotations")
    )


def service_import_status(imported: ServiceImportReport, existing: Object, now: str) -> Object:
    """Return the status of a ServiceImport."""
    ready = StatusCondition("Ready", True, "Ready", f"the service resolves in {api.CLUSTERSET_DOMAIN}")
    if not imported["Headless"] and not imported["Addresses"]:
        ready = StatusCondition(
            "Ready",
            False,
            "Pending",
            "no ClusterSet IP is allocated yet, or the pod network lacks the "
            "service's IP family; if this persists, run `weave status`",
        )
    return {
        "clusters": [{"cluster": name} for name in sorted(exporter["Name"] for exporter in imported["Clusters"])],
        "conditions": _merge_conditions(existing, (ready,), now),
    }


def is_managed_by_weave(value: Object) -> bool:
    """Return whether weave has created a ServiceImport."""
    return MANAGED_BY.items() <= as_mapping(metadata(value).get("labels")).items()


def _merge_conditions(value: Object, desired: Sequence[StatusCondition], now: str) -> list[Object]:
    """Return an object's status conditions, updated with the `desired` conditions.

    A condition's `lastTransitionTime` changes only when the condition's `status` changes.
    """
    by_type: dict[str, Object] = {
        as_text(condition.get("type")): condition
        for condition in map(as_mapping, as_list(as_mapping(value.get("status")).get("conditions")))
    }
    for condition in desired:
        before = by_type.get(condition.type, {})
        status = str(condition.status)
        by_type[condition.type] = _omit_empty_values(
            {
                **condition._asdict(),
                "status": status,
                "observedGeneration": metadata(value).get("generation"),
                "lastTransitionTime": before.get("lastTransitionTime") if before.get("status") == status else now,
            }
        )
    return list(by_type.values())


def _omit_empty_values(values: Mapping[str, object]) -> dict[str, object]:
    return {key: value for key, value in values.items() if value}
