"""What users must observe in a configuration: DNS answers, policy verdicts and connected peers. No I/O.

An observation maps each probe to a set of answers: the addresses of a name, the source IP that a server saw, or the
peers of a host. A denied connection has no answer. So "more restrictive" means "a subset".
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum
from itertools import permutations

from tests.system.properties.configuration import (
    ALIASES,
    CONTAINER_SLOTS,
    DEVICE_SERVICE,
    DEVICE_SERVICE_ADDRESS,
    DOMAIN,
    HTTP_PORT,
    LAN_ADDRESS,
    LAN_MACHINE,
    SERVICE_PORT,
    SERVICE_SLOTS,
    SITES,
    Configuration,
    Container,
    East,
    container_name,
    egress_ip,
    external_ip,
    host_address,
    service_address,
    service_name,
)


class Kind(StrEnum):
    """What a probe does."""

    PEERS = "peers"
    LOOKUP = "lookup"
    GET = "GET"
    POST = "POST"


@dataclass(frozen=True, slots=True, order=True)
class Probe:
    """A request of a container, a host or the LAN machine."""

    client: str
    kind: Kind
    target: str = ""
    """An IP or a DNS name."""
    port: int = 0

    def __str__(self) -> str:
        return f"{self.client}: {self.kind} {self.target}{f' port {self.port}' if self.port else ''}".strip()


Observation = Mapping[Probe, frozenset[str]]
_Row = tuple[Probe, set[str], set[str | None]]
"""A probe, its answers, and the hosts whose state decides about the answers."""


def expect(configuration: Configuration, *, lost: str | None = None) -> Observation:
    """Return the right answers of all probes, except for probes that depend on the state of the host `lost`."""
    rows = [*_peers(configuration), *_pairs(configuration), *_external_clients(configuration)]
    for slot in configuration.containers:
        rows += [*_lookups(configuration, slot), *_services(configuration, slot), *_sites(configuration, slot)]
        rows.append(_device(configuration, slot))
    return {probe: frozenset(answers) for probe, answers, hosts in rows if lost is None or lost not in hosts}


def gained(observed: Observation, allowed: Observation) -> list[str]:
    """Describe the answers that are not allowed."""
    return [
        f"{probe}: got {_text(answers)}, but only {_text(allowed[probe])} is right"
        for probe, answers in sorted(observed.items())
        if answers - allowed[probe]
    ]


def missing(observed: Observation, required: Observation) -> list[str]:
    """Describe the required answers that are missing."""
    return [
        f"{probe}: got {_text(observed[probe])} instead of {_text(answers)}"
        for probe, answers in sorted(required.items())
        if answers - observed[probe]
    ]


def _text(answers: frozenset[str]) -> str:
    return ", ".join(sorted(answers)) or "no answer"


def _peers(configuration: Configuration) -> Iterator[_Row]:
    for host in configuration.hosts:
        peers = {other for other in configuration.hosts if other != host and configuration.are_connected(host, other)}
        yield Probe(host, Kind.PEERS), peers, set()


def _pairs(configuration: Configuration) -> Iterator[_Row]:
    for (client_slot, client), (server_slot, server) in permutations(configuration.containers.items(), 2):
        sources = configuration.container_addresses(client_slot)
        for source, address in zip(sources, configuration.container_addresses(server_slot), strict=True):
            for method in (Kind.GET, Kind.POST):
                is_answered = configuration.are_connected(client.host, server.host) and _is_allowed(
                    configuration, client, server, method
                )
                probe = Probe(container_name(client_slot), method, address, HTTP_PORT)
                yield probe, {source} if is_answered else set(), {client.host, server.host}


def _is_allowed(configuration: Configuration, client: Container | None, server: Container, method: Kind) -> bool:
    """Return the verdict of the server's ingress policy. `client` is None for the LAN machine."""
    policy = configuration.ingress.get(server.app)
    if policy is None or not configuration.hosts[server.host].runs_npc:
        return True
    is_listed = (
        client is not None
        and client.app in policy.apps
        and (policy.selects_all_clusters or configuration.same_cluster(client.host, server.host))
    )
    return is_listed != policy.is_deny_list and (method is Kind.GET or not policy.allows_only_get)


def _lookups(configuration: Configuration, client_slot: int) -> Iterator[_Row]:
    client = container_name(client_slot)
    host = configuration.containers[client_slot].host
    for name in (*map(container_name, CONTAINER_SLOTS), *ALIASES):
        named = {
            slot: container.host
            for slot, container in configuration.containers.items()
            if name in (container_name(slot), *container.aliases) and configuration.are_connected(host, container.host)
        }
        local = [slot for slot, other in named.items() if configuration.same_cluster(host, other)]
        was_local = any(
            used == name and configuration.same_cluster(host, other) for other, used in configuration.used_names
        )
        if named and not local and was_local:
            continue  # the name falls back to the other cluster only if the router has not noticed its local use
        addresses = {configuration.container_addresses(slot)[0] for slot in local or named}
        yield Probe(client, Kind.LOOKUP, f"{name}.{DOMAIN}"), addresses, {host}
    for slot in () if configuration.is_east(host) else SERVICE_SLOTS:
        addresses = {service_address(slot)} if slot in configuration.services else set()
        yield Probe(client, Kind.LOOKUP, f"{service_name(slot)}.{DOMAIN}"), addresses, {host}


def _services(configuration: Configuration, client_slot: int) -> Iterator[_Row]:
    client = configuration.containers[client_slot]
    for slot, service in configuration.services.items():
        backends = configuration.backends(service)
        verdicts = {_is_allowed(configuration, client, backend, Kind.GET) for backend in backends.values()}
        if client.app == service.app or len(verdicts) > 1:
            continue  # the result depends on the backend that the load balancer picks
        is_east = configuration.is_east(client.host)
        is_answered = verdicts == {True} and (not is_east or configuration.east is East.JOINED)
        target = f"{service_name(slot)}.west.{DOMAIN}" if is_east else service_address(slot)
        yield (
            Probe(container_name(client_slot), Kind.GET, target, SERVICE_PORT),
            {configuration.container_addresses(client_slot)[0]} if is_answered else set(),
            {client.host, *(backend.host for backend in backends.values())},
        )


def _device(configuration: Configuration, client_slot: int) -> _Row:
    """Return the probe of the service with `--via`. An egress policy allows only the default namespace, not `via`."""
    client = configuration.containers[client_slot]
    is_east = configuration.is_east(client.host)
    target = f"{DEVICE_SERVICE}.west.{DOMAIN}" if is_east else DEVICE_SERVICE_ADDRESS
    probe = Probe(container_name(client_slot), Kind.GET, target, SERVICE_PORT)
    if configuration.device is None:
        return probe, set(), {client.host}
    host = configuration.device.host
    is_served = host in configuration.hosts and not configuration.hosts[host].is_drained
    is_denied = client.app in configuration.domains and configuration.hosts[client.host].runs_npc
    is_answered = is_served and not is_denied and configuration.are_connected(client.host, host)
    return probe, {host_address(host)} if is_answered else set(), {client.host, host}


def _external_clients(configuration: Configuration) -> Iterator[_Row]:
    for slot, service in configuration.services.items():
        backends = configuration.backends(service).values()
        verdicts = {_is_allowed(configuration, None, backend, Kind.GET) for backend in backends}
        if len(verdicts) > 1:
            continue
        owner = None if service.owners is None else configuration.owner(service.owners)
        yield (
            Probe(LAN_MACHINE, Kind.GET, external_ip(slot), SERVICE_PORT),
            {LAN_ADDRESS} if owner and verdicts == {True} else set(),
            {owner, *(backend.host for backend in backends)},
        )
        if (host := configuration.published.get(slot)) is not None:
            yield (
                Probe(LAN_MACHINE, Kind.GET, host_address(host), SERVICE_PORT),
                {LAN_ADDRESS} if host in configuration.hosts and verdicts == {True} else set(),
                {host, *(backend.host for backend in backends)},
            )


def _sites(configuration: Configuration, client_slot: int) -> Iterator[_Row]:
    client = configuration.containers[client_slot]
    settings = configuration.hosts[client.host]
    slots = [slot for slot, rule in configuration.egress.items() if rule.app == client.app]
    via_hosts = [host for host, app in configuration.egress_hosts.items() if app == client.app]
    gateway: str | None
    if via_hosts and client.host in configuration.west:
        gateway = min(via_hosts)
        sources = {host_address(gateway)} if gateway in configuration.hosts else set()
    elif slots and client.host in configuration.west:
        gateway = configuration.owner(configuration.egress[min(slots)].owners)
        sources = {egress_ip(min(slots))} if gateway else set()
    else:
        gateway = client.host
        sources = {host_address(client.host)} if settings.masquerades else set()
    allowed = configuration.domains.get(client.app, SITES) if settings.runs_npc else SITES
    for name, address in SITES.items():
        probe = Probe(container_name(client_slot), Kind.GET, address, HTTP_PORT)
        yield probe, sources if name in allowed else set(), {client.host, gateway}
