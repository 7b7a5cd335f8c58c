"""Select this host's containers that have site labels or are proxies, and build their gossip entries. No I/O."""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace

from weave.api.monitoring.workloads import identify_workload
from weave.api.traffic.services import ONE_OFF_LABEL
from weave.api.traffic.sites import (
    ENABLE_LABEL,
    NETWORK_LABEL,
    SITE_LABEL,
    BackendState,
    has_ignored_traefik_labels,
    is_traefik_enabled,
)
from weave.api.traffic.via import FORWARDER_LABEL
from weave.model.addresses import IPAddress, IPInterface, parse_ip_interface
from weave.model.containers.labels import compose_service_of, is_label_value
from weave.model.containers.runtime_containers import ContainerDetails, Health, HeldContainer, Unready
from weave.net.model import Endpoint
from weave.traffic.sites.gossip import MAX_ADDRESSES, MAX_LABEL_BYTES, MAX_LABELS, MAX_NAME, SiteContainer
from weave.traffic.sites.state import SiteSettings
from weave.traffic.sites.traefik.access_control import find_login_typo
from weave.traffic.sites.traefik.objects import lacks_enable_label

_STATES = {
    Health.HEALTHY: BackendState.UP,
    Health.STARTING: BackendState.STARTING,
    Health.UNHEALTHY: BackendState.UNHEALTHY,
}
_STATES_BY_REASON = {
    Unready.UNHEALTHY: BackendState.UNHEALTHY,
    Unready.PAUSED: BackendState.UNHEALTHY,
    Unready.STANDBY: BackendState.DRAINING,
}


def select_site_containers(
    running: Iterable[ContainerDetails],
    endpoints: Iterable[Endpoint],
    excluded_ips: Collection[IPAddress],
    settings: SiteSettings,
    drained: Collection[str],
    unready: Mapping[str, Unready],
) -> dict[str, SiteContainer]:
    """Return the entries to publish, by container id. `drained` has the containers that are drained in other ways."""
    addresses: dict[str, list[tuple[IPInterface, str]]] = {}
    for endpoint in sorted(endpoints, key=lambda endpoint: (endpoint.network_name, endpoint.interface)):
        usable = [address for address in endpoint.addresses if address.ip not in excluded_ips]
        addresses.setdefault(endpoint.container, []).extend((a, endpoint.network_name[:MAX_NAME]) for a in usable)
    entries = {}
    for details in running:
        container = _build_entry(details, tuple(addresses.get(details.container_id, ())[:MAX_ADDRESSES]))
        if reason := unready.get(details.container_id):
            container = replace(container, state=_STATES_BY_REASON[reason], is_paused=reason is Unready.PAUSED)
        is_proxy = settings.proxy_workload_of(container) is not None
        if is_proxy:
            container = replace(container, lacks_web_ports=details.lacks_web_ports)
        elif details.netns_owner:  # the router serves a proxy only in a namespace of its own
            container = replace(container, addresses=tuple(addresses.get(details.netns_owner, ())[:MAX_ADDRESSES]))
        is_wanted = container.labels or container.has_too_many_labels or is_proxy
        if is_wanted and details.labels.get(ONE_OFF_LABEL) != "True":
            is_drained = container.container_id in drained or container.container_id in settings.drained
            entries[container.container_id] = (
                replace(container, state=BackendState.DRAINING, is_paused=False) if is_drained else container
            )
    return entries


def retain_held_containers(
    published: Mapping[str, SiteContainer], held: Mapping[str, HeldContainer], settings: SiteSettings
) -> dict[str, SiteContainer]:
    """Return the entries that keep the held backends as a last resort, like paused containers."""
    entries = {}
    for container_id in held.keys() & published.keys():
        entry, targets = published[container_id], held[container_id].backend_ips
        if (entry.state is BackendState.UP or entry.is_paused) and settings.proxy_workload_of(entry) is None:
            addresses = tuple(
                (parse_ip_interface(f"{targets.get(address.ip, address.ip)}/{address.network.prefixlen}"), network)
                for address, network in entry.addresses
            )
            entries[container_id] = replace(entry, state=BackendState.UNHEALTHY, is_paused=True, addresses=addresses)
    return entries


def _build_entry(details: ContainerDetails, addresses: tuple[tuple[IPInterface, str], ...]) -> SiteContainer:
    name = details.name[:MAX_NAME]
    if FORWARDER_LABEL in details.labels:  # no runtime names its networks
        addresses = tuple(
            (ip, network or details.labels.get(NETWORK_LABEL, "")[:MAX_NAME]) for ip, network in addresses
        )
    compose = compose_service_of(details.labels) if details.has_own_compose_labels else None
    if compose is None or not all(map(is_label_value, compose)):
        compose = identify_workload(details.container_id, [name], {}).workload_name, ""
    labels = _select_site_labels(details.labels)
    size = sum(len(f"{key}{value}".encode(errors="replace")) for key, value in labels)
    has_too_many = len(labels) > MAX_LABELS or size > MAX_LABEL_BYTES
    return SiteContainer(
        details.container_id,
        name,
        *compose,
        created_at=details.created_at,
        state=_STATES[details.health],
        is_restarting=details.is_restarting,
        addresses=addresses,
        lowest_port=min(details.exposed_ports, default=0),
        labels=() if has_too_many else labels,
        has_too_many_labels=has_too_many,
        has_ignored_labels=has_ignored_traefik_labels(details.labels),
    )


def _select_site_labels(labels: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    if lacks_enable_label(labels):  # no login leaves the host
        return (ENABLE_LABEL, ""), (SITE_LABEL, labels[SITE_LABEL])
    is_enabled = is_traefik_enabled(labels)
    typo = find_login_typo(labels) if is_enabled else None
    other_keys = (SITE_LABEL, typo.key) if typo else (SITE_LABEL,)
    return tuple(
        (key, value)
        for key, value in sorted(labels.items())
        if key in other_keys or (is_enabled and key.lower().startswith("traefik."))
    )
