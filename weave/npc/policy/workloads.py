"""Parse workloads and services from manifest files. A workload's pod template represents its pods. No I/O.

A workload is read as one pod with the workload's name, the labels and ports of its template, and no address yet.
"""

from collections.abc import Callable, Mapping

from weave.npc.policy.fields import Fields, ManifestError, fields, items, labels, number
from weave.npc.policy.model import EndpointSlice, Pod, PolicyService, PolicyServicePort
from weave.npc.policy.objects import identity_fields, parse_addresses, parse_pod
from weave.npc.policy.parts import parse_port_name, parse_protocol

_JOB_LABELS = ("batch.kubernetes.io/job-name", "job-name")
"""The labels that Kubernetes itself gives the pods of a job."""
SERVICE_NAME_LABEL = "kubernetes.io/service-name"
_NO_ADDRESS = "None"
"""The `clusterIP` of a headless service."""


def parse_workload(manifest: object) -> Pod:
    """Parse a Deployment, StatefulSet, DaemonSet, ReplicaSet or ReplicationController."""
    read = fields(manifest, "the workload")
    return _from_template(read, fields(read.get("spec"), "spec").get("template"), "spec.template", {})


def parse_job(manifest: object) -> Pod:
    """Parse a Job."""
    read = fields(manifest, "the job")
    _, name, _ = identity_fields(read)
    return _from_template(
        read, fields(read.get("spec"), "spec").get("template"), "spec.template", dict.fromkeys(_JOB_LABELS, name)
    )


def parse_cron_job(manifest: object) -> Pod:
    """Parse a CronJob."""
    read = fields(manifest, "the job")
    job = fields(fields(read.get("spec"), "spec").get("jobTemplate"), "spec.jobTemplate")
    return _from_template(
        read, fields(job.get("spec"), "spec.jobTemplate.spec").get("template"), "spec.jobTemplate.spec.template", {}
    )


def _from_template(section: Fields, template: object, field_path: str, extra_labels: Mapping[str, str]) -> Pod:
    namespace, name, _ = identity_fields(section)
    if template is None:
        raise ManifestError(f"{field_path} is missing; it should contain the labels and containers of the pods")
    parts = fields(template, field_path)
    own = labels(fields(parts.get("metadata"), f"{field_path}.metadata").get("labels"), f"{field_path}.metadata.labels")
    return parse_pod(
        {
            "metadata": {"namespace": namespace, "name": name, "labels": {**own, **extra_labels}},
            "spec": parts.get("spec"),
        }
    )


def parse_service(manifest: object) -> PolicyService:
    """Parse a service with the addresses that its manifest lists."""
    read = fields(manifest, "the service")
    namespace, name, own_labels = identity_fields(read)
    spec = fields(read.get("spec"), "spec")
    balancer = fields(fields(read.get("status"), "status").get("loadBalancer"), "status.loadBalancer")
    outside = [
        fields(entry, "status.loadBalancer.ingress").get("ip")
        for entry in items(balancer.get("ingress"), "status.loadBalancer.ingress")
    ]
    listed = [
        spec.get("clusterIP"),
        *items(spec.get("clusterIPs"), "spec.clusterIPs"),
        spec.get("loadBalancerIP"),
        *items(spec.get("externalIPs"), "spec.externalIPs"),
        *outside,
    ]
    return PolicyService(
        namespace,
        name,
        labels(spec.get("selector"), "spec.selector"),
        parse_addresses([entry for entry in listed if entry and entry != _NO_ADDRESS], "the addresses of the service"),
        tuple(_service_port(entry) for entry in items(spec.get("ports"), "spec.ports")),
        own_labels,
    )


def parse_endpoint_slice(manifest: object) -> EndpointSlice:
    """Parse an EndpointSlice. A slice of domain names has no addresses."""
    read = fields(manifest, "the endpoint slice")
    namespace, name, own_labels = identity_fields(read)
    endpoints = () if read.get("addressType") == "FQDN" else items(read.get("endpoints"), "endpoints")
    listed = [
        address
        for entry in endpoints
        for address in items(fields(entry, "endpoints").get("addresses"), "endpoints.addresses")
    ]
    return EndpointSlice(
        namespace, name, own_labels.get(SERVICE_NAME_LABEL, ""), parse_addresses(listed, "endpoints.addresses")
    )


def _service_port(value: object) -> PolicyServicePort:
    field_path = "spec.ports"
    read = fields(value, field_path)
    port = number(read.get("port"), f"{field_path}.port", 1, 65535)
    target = read.get("targetPort") or port
    return PolicyServicePort(
        parse_protocol(read.get("protocol", "TCP"), f"{field_path}.protocol"),
        port,
        parse_port_name(target, f"{field_path}.targetPort")
        if isinstance(target, str)
        else number(target, f"{field_path}.targetPort", 1, 65535),
    )


_APPS = ("apps/v1", "apps/v1beta2", "apps/v1beta1", "extensions/v1beta1")
_BATCH = ("batch/v1", "batch/v1beta1")
READERS: Mapping[tuple[str, str], Callable[[object], Pod | PolicyService | EndpointSlice]] = {
    **{
        (version, kind): parse_workload
        for version in _APPS
        for kind in ("Deployment", "StatefulSet", "DaemonSet", "ReplicaSet")
    },
    ("v1", "ReplicationController"): parse_workload,
    **{(version, "Job"): parse_job for version in _BATCH},
    **{(version, "CronJob"): parse_cron_job for version in _BATCH},
    ("v1", "Service"): parse_service,
    ("discovery.k8s.io/v1", "EndpointSlice"): parse_endpoint_slice,
}
