"""Parse workloads and services from manifest files. A workload's pod template represents its pods. No I/O.

A workload is read as one pod with the workload's name, the labels and ports of its template, and no address yet.
"""

from collections.abc import Callable, Mapping

from weave.npc.policy.model import EndpointSlice, Pod, PolicyService, PolicyServicePort
from weave.npc.policy.parsing.fields import (
    Fields,
    ManifestError,
    expect_int,
    expect_list,
    expect_object,
    parse_label_map,
)
from weave.npc.policy.parsing.objects import parse_addresses, parse_object_metadata, parse_pod
from weave.npc.policy.parsing.parts import parse_port_name, parse_protocol

_JOB_LABELS = ("batch.kubernetes.io/job-name", "job-name")
"""The labels that Kubernetes itself gives the pods of a job."""
SERVICE_NAME_LABEL = "kubernetes.io/service-name"
_NO_ADDRESS = "None"
"""The `clusterIP` of a headless service."""


def parse_workload(manifest: object) -> Pod:
    """Parse a Deployment, StatefulSet, DaemonSet, ReplicaSet or ReplicationController."""
    read = expect_object(manifest, "the workload")
    return _template_to_pod(read, expect_object(read.get("spec"), "spec").get("template"), "spec.template", {})


def parse_job(manifest: object) -> Pod:
    """Parse a Job."""
    read = expect_object(manifest, "the job")
    _, name, _ = parse_object_metadata(read)
    return _template_to_pod(
        read, expect_object(read.get("spec"), "spec").get("template"), "spec.template", dict.fromkeys(_JOB_LABELS, name)
    )


def parse_cron_job(manifest: object) -> Pod:
    """Parse a CronJob."""
    read = expect_object(manifest, "the job")
    job = expect_object(expect_object(read.get("spec"), "spec").get("jobTemplate"), "spec.jobTemplate")
    return _template_to_pod(
        read,
        expect_object(job.get("spec"), "spec.jobTemplate.spec").get("template"),
        "spec.jobTemplate.spec.template",
        {},
    )


def _template_to_pod(section: Fields, template: object, field_path: str, extra_labels: Mapping[str, str]) -> Pod:
    namespace, name, _ = parse_object_metadata(section)
    if template is None:
        raise ManifestError(f"{field_path} is missing; it should contain the labels and containers of the pods")
    parts = expect_object(template, field_path)
    own = parse_label_map(
        expect_object(parts.get("metadata"), f"{field_path}.metadata").get("labels"), f"{field_path}.metadata.labels"
    )
    return parse_pod(
        {
            "metadata": {"namespace": namespace, "name": name, "labels": {**own, **extra_labels}},
            "spec": parts.get("spec"),
        }
    )


def parse_service(manifest: object) -> PolicyService:
    """Parse a service with the addresses that its manifest lists."""
    read = expect_object(manifest, "the service")
    namespace, name, own_labels = parse_object_metadata(read)
    spec = expect_object(read.get("spec"), "spec")
    balancer = expect_object(expect_object(read.get("status"), "status").get("loadBalancer"), "status.loadBalancer")
    outside = [
        expect_object(entry, "status.loadBalancer.ingress").get("ip")
        for entry in expect_list(balancer.get("ingress"), "status.loadBalancer.ingress")
    ]
    listed = [
        spec.get("clusterIP"),
        *expect_list(spec.get("clusterIPs"), "spec.clusterIPs"),
        spec.get("loadBalancerIP"),
        *expect_list(spec.get("externalIPs"), "spec.externalIPs"),
        *outside,
    ]
    return PolicyService(
        namespace,
        name,
        parse_label_map(spec.get("selector"), "spec.selector"),
        parse_addresses([entry for entry in listed if entry and entry != _NO_ADDRESS], "the addresses of the service"),
        tuple(_parse_service_port(entry) for entry in expect_list(spec.get("ports"), "spec.ports")),
        own_labels,
    )


def parse_endpoint_slice(manifest: object) -> EndpointSlice:
    """Parse an EndpointSlice. A slice of domain names has no addresses."""
    read = expect_object(manifest, "the endpoint slice")
    namespace, name, own_labels = parse_object_metadata(read)
    endpoints = () if read.get("addressType") == "FQDN" else expect_list(read.get("endpoints"), "endpoints")
    listed = [
        address
        for entry in endpoints
        for address in expect_list(expect_object(entry, "endpoints").get("addresses"), "endpoints.addresses")
    ]
    return EndpointSlice(
        namespace, name, own_labels.get(SERVICE_NAME_LABEL, ""), parse_addresses(listed, "endpoints.addresses")
    )


def _parse_service_port(value: object) -> PolicyServicePort:
    field_path = "spec.ports"
    read = expect_object(value, field_path)
    port = expect_int(read.get("port"), f"{field_path}.port", 1, 65535)
    target = read.get("targetPort") or port
    return PolicyServicePort(
        parse_protocol(read.get("protocol", "TCP"), f"{field_path}.protocol"),
        port,
        parse_port_name(target, f"{field_path}.targetPort")
        if isinstance(target, str)
        else expect_int(target, f"{field_path}.targetPort", 1, 65535),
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
