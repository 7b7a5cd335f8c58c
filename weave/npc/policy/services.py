"""Find the backends of the services that a `toServices` rule names. No I/O.

Policies are evaluated after DNAT, so the rule matches the backends and not the service's own address. The backends are
the pods that the service selects. For a service without a selector, they are the addresses in its EndpointSlices.
"""

from dataclasses import dataclass

from weave.model.addresses import IPAddress
from weave.npc.policy.model import ClusterSnapshot, NamespacedName, Selector, ServicePeer
from weave.npc.policy.selectors import select_by_labels, selector_matches


@dataclass(frozen=True, slots=True)
class ServiceBackends:
    """The backends of the services that a `toServices` peer matches, as pod selectors and IP addresses."""

    pod_selectors: tuple[tuple[str, Selector], ...]
    """The namespace and the pod selector of each service that has a selector."""
    addresses: frozenset[IPAddress]


def backends_of(peer: ServicePeer, cluster: ClusterSnapshot) -> ServiceBackends:
    """Return the backends of the services that a `toServices` entry selects."""
    matched = {
        key: service
        for key, service in cluster.services.items()
        if peer.name in (None, key.name)
        and peer.namespace in (None, key.namespace)
        and selector_matches(peer.service_selector, service.labels)
    }
    pods = tuple(
        (key.namespace, select_by_labels(service.selector)) for key, service in matched.items() if service.selector
    )
    without_selector = {key for key, service in matched.items() if not service.selector}
    return ServiceBackends(
        pods,
        frozenset(
            address
            for endpoint_slice in cluster.endpoint_slices.values()
            if NamespacedName(endpoint_slice.namespace, endpoint_slice.service) in without_selector
            for address in endpoint_slice.addresses
        ),
    )
