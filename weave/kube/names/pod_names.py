"""Compute the shared DNS names (names that several pods can have) of the pods on this node. No I/O.

    hostname web-0, subdomain shop, namespace prod    shop.prod.weave.local    all ready pods of the subdomain
                                                      web-0.shop.prod.weave.local
    hostname web-0 alone                              web-0.prod.weave.local
    annotation weave.network/name: api, v2.api        api.prod.weave.local, v2.api.prod.weave.local

A pod has these names while it is ready. It has `web-0.shop` before that too, if the Service `shop` sets
`publishNotReadyAddresses`: the members of a StatefulSet may need each other to become ready.

Every name ends with the pod's namespace, so a pod cannot claim a name in another namespace. The router registers the
pod's primary name, POD.NAMESPACE, when the pod joins the network; this module does not.
"""

from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass

from weave.kube.resource import as_list, as_mapping, as_text, metadata
from weave.model.containers.labels import POD_NAME, POD_NAMESPACE

ANNOTATION = "weave.network/name"
MAX_NAMES = 16
"""The limit on the names in one pod's annotation."""
OWNER_SUFFIX = ":pod"
"""Shared names are registered under CONTAINER:pod, which distinguishes them from manually added names."""


@dataclass(frozen=True, slots=True, order=True)
class PodDnsRecord:
    """A pod's DNS name, with the IP address and the owner of the DNS record."""

    owner_id: str
    fqdn: str
    address: str


def shared_dns_names_of(pod: object) -> tuple[str, ...]:
    """Return a pod's shared DNS names, which other pods can also have.

    Each name has the form `NAME.NAMESPACE`, without weave's domain.
    """
    meta = metadata(pod)
    spec = as_mapping(as_mapping(pod).get("spec"))
    namespace = as_text(meta.get("namespace"))
    hostname = as_text(spec.get("hostname"))
    subdomain = as_text(spec.get("subdomain"))
    names = [entry.strip(". \t\n") for entry in as_text(as_mapping(meta.get("annotations")).get(ANNOTATION)).split(",")]
    shared = [name.lower() for name in names if name][:MAX_NAMES]
    if subdomain:
        shared.append(subdomain)
    if hostname:
        shared.append(f"{hostname}.{subdomain}" if subdomain else hostname)
    return tuple(dict.fromkeys(f"{name}.{namespace}" for name in shared))


def is_ready(pod: object) -> bool:
    """Return whether a pod is Ready. A DNS name that several pods share resolves only to the ready pods."""
    conditions = as_list(as_mapping(as_mapping(pod).get("status")).get("conditions"))
    return any(
        as_mapping(condition).get("type") == "Ready" and as_mapping(condition).get("status") == "True"
        for condition in conditions
    )


def governing_service_of(pod: object) -> str | None:
    """Return `namespace/name` of the Service under which a pod has a name of its own; None if it has no such name."""
    spec = as_mapping(as_mapping(pod).get("spec"))
    subdomain = as_text(spec.get("subdomain"))
    return f"{as_text(metadata(pod).get('namespace'))}/{subdomain}" if subdomain and spec.get("hostname") else None


def publishes_unready_pods(service: object) -> bool:
    """Return whether a Service publishes the addresses of pods that are not ready."""
    return as_mapping(as_mapping(service).get("spec")).get("publishNotReadyAddresses") is True


def _current_names_of(pod: object, publishing_services: Container[str]) -> tuple[str, ...]:
    if is_ready(pod):
        return shared_dns_names_of(pod)
    service = governing_service_of(pod)
    if service is None or service not in publishing_services:
        return ()
    namespace, _, subdomain = service.partition("/")
    hostname = as_text(as_mapping(as_mapping(pod).get("spec")).get("hostname"))
    return (f"{hostname}.{subdomain}.{namespace}",)


def desired_dns_records(
    pods: Mapping[str, object], attachments: Iterable[object], domain: str, publishing_services: Container[str] = ()
) -> set[PodDnsRecord]:
    """Return the DNS records for the shared names of the pods on the weave bridge.

    `publishing_services` has `namespace/name` of the Services that publish the addresses of unready pods.
    """
    names = set()
    for attachment in map(as_mapping, attachments):
        labels = as_mapping(attachment.get("labels"))
        pod = pods.get(f"{as_text(labels.get(POD_NAMESPACE))}/{as_text(labels.get(POD_NAME))}")
        if pod is None:
            continue
        owner = as_text(attachment.get("container")) + OWNER_SUFFIX
        addresses = [as_text(address).partition("/")[0] for address in as_list(attachment.get("addresses"))]
        names |= {
            PodDnsRecord(owner, f"{name}.{domain}", address)
            for name in _current_names_of(pod, publishing_services)
            for address in addresses
        }
    return names


def registered_dns_records(entries: Iterable[object], local_peer: str) -> set[PodDnsRecord]:
    """Return the DNS entries that the router `local_peer` has registered for names that several pods can share."""
    return {
        PodDnsRecord(as_text(entry.get("ContainerID")), as_text(entry.get("Hostname")), as_text(entry.get("Address")))
        for entry in map(as_mapping, entries)
        if entry.get("Origin") == local_peer and as_text(entry.get("ContainerID")).endswith(OWNER_SUFFIX)
    }
