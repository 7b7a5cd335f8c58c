"""Compute the status updates of services, and the events that report them. No I/O.

The events use MetalLB's reasons and messages, because operators and scripts search for those.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from weave.kube.events import KubeEvent
from weave.kube.loadbalancers.assignment import AllocationResult, Record
from weave.kube.loadbalancers.requests import IpRequest, status_addresses
from weave.kube.resource import Object, as_text, metadata, resource_version_of
from weave.model.addresses import IPAddress

ASSIGNED = "IPAllocated"
FAILED = "AllocationFailed"
ANNOUNCED = "nodeAssigned"
NOT_ANNOUNCED = "AddressNotAnnounced"
"""The event reason for an IP that no node announces. MetalLB has no equivalent."""
UNSUPPORTED = "UnsupportedAnnotation"


@dataclass(frozen=True, slots=True)
class ServiceStatusChange:
    """The desired IPs in the status of a service."""

    service_key: str
    addresses: tuple[IPAddress, ...]


def plan_ip_removals(
    services: Mapping[str, Object], requests: Mapping[str, IpRequest], before: Record, decision: AllocationResult
) -> list[ServiceStatusChange]:
    """Return the status updates that remove external IPs from services.

    The caller applies these updates before those of `plan_ip_additions`, so that an IP never moves to a service while
    another service still lists it.
    """
    changes = []
    for key, service in sorted(services.items()):
        present = status_addresses(service)
        if key in requests:
            kept = _desired_ips(key, present, decision)
        elif key in before and before[key].service_uid == as_text(
            metadata(service).get("uid")
        ):  # no longer a LoadBalancer
            kept = tuple(address for address in present if address not in before[key].addresses)
        else:
            continue
        left = tuple(address for address in present if address in kept)
        if left != present:
            changes.append(ServiceStatusChange(key, left))
    return changes


def plan_ip_additions(
    services: Mapping[str, Object], requests: Mapping[str, IpRequest], decision: AllocationResult
) -> list[ServiceStatusChange]:
    """Return the status updates that add external IPs to services."""
    changes = []
    for key in sorted(requests):
        present = status_addresses(services[key])
        desired = _desired_ips(key, present, decision)
        if desired != present:
            changes.append(ServiceStatusChange(key, desired))
    return changes


def _desired_ips(key: str, current_ips: tuple[IPAddress, ...], decision: AllocationResult) -> tuple[IPAddress, ...]:
    if key in decision.services_with_other_lb_ips:
        return current_ips
    return decision.assignments[key].addresses if key in decision.assignments else ()


def load_balancer_status_patch(service: Object, addresses: tuple[IPAddress, ...]) -> Object:
    """Return the patch that sets the IPs; it fails with a conflict if the service has changed."""
    ingress = [{"ip": str(address)} for address in addresses]
    return {
        "metadata": {"resourceVersion": resource_version_of(service)},
        "status": {"loadBalancer": {"ingress": ingress or None}},
    }


def ip_assigned_event(service: Object) -> KubeEvent:
    """Return the event that reports the IPs allocated to a service."""
    listed = ", ".join(f'"{address}"' for address in status_addresses(service))
    return KubeEvent(
        service, ASSIGNED, f"Assigned IP [{listed}]", is_type_normal=True, dedup_nonce=resource_version_of(service)
    )


def announced_event(service: Object, node: str, nonce: str) -> KubeEvent:
    """Return the event that reports which node now announces the IP of a service."""
    return KubeEvent(
        service,
        ANNOUNCED,
        f'announcing from node "{node}" with protocol "layer2"',
        is_type_normal=True,
        dedup_nonce=nonce,
    )


def not_announced_event(service: Object, address: str, reason: str) -> KubeEvent:
    """Return the event that reports why no node announces an IP of a service."""
    return KubeEvent(service, NOT_ANNOUNCED, f"no node announces {address} ({reason})")


def unsupported_annotations_event(service: Object, annotations: Sequence[str]) -> KubeEvent:
    """Return the event that lists a service's unsupported annotations from other load balancers."""
    return KubeEvent(
        service,
        UNSUPPORTED,
        "weave does not support these annotations of the service, and ignores them: " + ", ".join(annotations),
    )


def allocation_failed_event(key: str, service: Object, reason: str) -> KubeEvent:
    """Return the event that reports why the allocation for a service failed."""
    return KubeEvent(service, FAILED, f'Failed to allocate IP for "{key}": {reason}')
