"""Map addresses to container and host names. A removed container's name is retained for a limited time. No I/O.

Names are cached as soon as an endpoint or a DNS name changes, because a container may be gone by the time that its
flows are read from the kernel.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from math import inf

from weave.api.monitoring.flows import UNKNOWN_CLIENT, FlowEndpointReport, build_flow_endpoint, matches_endpoint
from weave.api.monitoring.workloads import compose_workload_of, identify_workload
from weave.api.report import EndpointReport
from weave.controllers.containers.ips.addresses import EXPOSE_OWNER_ID
from weave.features.flows.dns_names import DnsNameStore
from weave.features.flows.foreign_addresses import ForeignAddressTable
from weave.model.addresses import IPAddress, IPNetwork, ip_interface
from weave.model.containers.labels import pod_key_of

MAX_REMOVED = 10_000
"""The number of addresses of removed containers whose names are kept: about 5 MB."""
GOSSIP_DELAY_S = 5.0
"""A new container's first packets can precede its endpoint by this time."""
SHORT_ID = 12
UPDATE_BATCH = 128
"""The number of addresses to update before yielding to other tasks: about 2 ms of work."""


class EndpointNameResolver:
    """Maps the IP addresses in flows to the names of containers and hosts."""

    def __init__(
        self,
        ranges: Sequence[IPNetwork],
        domain: str,
        names: Callable[[IPAddress], Sequence[str]] | None,
        joined_names: Callable[[IPAddress], Iterable[str]] = lambda _address: (),
    ) -> None:
        """`names` returns the registered names of an address; None if this router runs without DNS.

        `joined_names` returns the qualified names of an address in a joined cluster.
        """
        self.foreign_addresses = ForeignAddressTable()
        self.dns_names = DnsNameStore()
        self._names_in_joined_clusters = joined_names
        self._container_ranges = ranges
        self._domain = f".{domain}"
        self._dns_names_of = names
        self._endpoints_by_object_id: dict[int, EndpointReport] = {}
        """The current endpoints by `id()`, for change detection: an unchanged endpoint is the same object."""
        self._latest_endpoints: Sequence[EndpointReport] = ()
        self._endpoints_by_address: dict[IPAddress, EndpointReport] = {}
        self._flow_endpoint_cache: dict[IPAddress, FlowEndpointReport] = {}
        self._removed_container_ips: dict[IPAddress, None] = {}
        """The addresses of removed containers, oldest first."""
        self._former_owners: dict[tuple[IPAddress, str], FlowEndpointReport] = {}
        """The containers whose addresses others have now, by address and container ID, oldest first."""
        self._assigned_at: dict[IPAddress, float] = {}
        """The time at which the latest owner of each address became known."""
        self._local_addresses: set[IPAddress] = set()
        """Addresses on this host."""
        self._addresses_with_stale_names: dict[IPAddress, None] = {}
        """Addresses whose names may have changed."""

    def invalidate_names(self, address: IPAddress) -> None:
        """Mark the cached names of an address as stale."""
        if address in self._endpoints_by_address:
            self._addresses_with_stale_names[address] = None

    def update_in_batches(self, endpoints: Sequence[EndpointReport], now: float = 0.0) -> Iterator[None]:
        """Replace the known endpoints. This generator yields after each batch, so that other tasks can run."""
        if endpoints is not self._latest_endpoints:
            current = {id(row): row for row in endpoints}
            for number, key in enumerate([*(self._endpoints_by_object_id.keys() - current.keys())], 1):
                self._remove_endpoint(self._endpoints_by_object_id.pop(key))
                if not number % UPDATE_BATCH:
                    yield
            for number, key in enumerate([key for key in current if key not in self._endpoints_by_object_id], 1):
                self._endpoints_by_object_id[key] = current[key]
                self._add_endpoint(current[key])
                if not number % UPDATE_BATCH:
                    yield
            self._latest_endpoints = endpoints
        while self._addresses_with_stale_names:
            for address in list(self._addresses_with_stale_names)[:UPDATE_BATCH]:
                del self._addresses_with_stale_names[address]
                if address in self._endpoints_by_address:
                    self._set_owner(
                        address, self._build_flow_endpoint(self._endpoints_by_address[address], address), now
                    )
            yield

    def _set_owner(self, address: IPAddress, owner: FlowEndpointReport, now: float) -> None:
        former = self._flow_endpoint_cache.get(address)
        self._flow_endpoint_cache[address] = owner
        if former is not None and former["ContainerID"] == owner["ContainerID"]:
            return
        self._assigned_at[address] = now
        if former is not None:
            self._former_owners[address, former["ContainerID"]] = former
        if len(self._former_owners) > MAX_REMOVED:
            del self._former_owners[next(iter(self._former_owners))]

    def _add_endpoint(self, row: EndpointReport) -> None:
        for address in _parse_endpoint_ips(row):
            self._endpoints_by_address[address] = row
            self._addresses_with_stale_names[address] = None
            self._removed_container_ips.pop(address, None)
            (self._local_addresses.add if row["Local"] else self._local_addresses.discard)(address)

    def _remove_endpoint(self, row: EndpointReport) -> None:
        for address in _parse_endpoint_ips(row):
            if self._endpoints_by_address.get(address) is row:
                del self._endpoints_by_address[address]
                self._removed_container_ips[address] = None
        while len(self._removed_container_ips) > MAX_REMOVED:
            oldest = next(iter(self._removed_container_ips))
            del self._removed_container_ips[oldest]
            self._flow_endpoint_cache.pop(oldest, None)
            self._assigned_at.pop(oldest, None)
            self._local_addresses.discard(oldest)

    def evict_removed_dns_names(self) -> None:
        """Bound the DNS names of the containers that no longer run on this host."""
        endpoints = (self._endpoints_by_address.get(address) for address in self._local_addresses)
        self.dns_names.evict_removed({endpoint["ContainerID"] for endpoint in endpoints if endpoint is not None})

    def endpoint_at(self, address: IPAddress) -> FlowEndpointReport:
        """Return the endpoint that owns an address, or else the address's most recent owner."""
        known = self._flow_endpoint_cache.get(address)
        if known is not None:
            return known
        if address.is_unspecified:
            return {"Name": UNKNOWN_CLIENT, "Address": str(address), "NickName": "", "ContainerID": ""}
        name = min(self._names_in_joined_clusters(address), default=str(address)).removesuffix(self._domain)
        return {"Name": name, "Address": str(address), "NickName": "", "ContainerID": ""}

    def endpoint_of_denial(self, address: IPAddress, container_id: str, denied_at: float) -> FlowEndpointReport:
        """Return the endpoint that had an address at the time of a denial, and never a later owner.

        `container_id` is the owner that weave-npc knew at that time; empty if it knew none.
        """
        latest = self.endpoint_at(address)
        if container_id:
            is_latest = container_id == latest["ContainerID"]
        else:
            is_latest = self._assigned_at.get(address, -inf) <= denied_at + GOSSIP_DELAY_S
        if is_latest:
            return latest
        name = container_id[:SHORT_ID] or str(address)
        unknown: FlowEndpointReport = {
            "Name": name,
            "Address": str(address),
            "NickName": "",
            "ContainerID": container_id,
        }
        return self._former_owners.get((address, container_id), unknown)

    def find_workload_ips(self, selector: str) -> frozenset[str] | None:
        """Return the IPs of the workload or the container `selector`; None if flows match that filter as it is."""
        if any(matches_endpoint(selector, self.endpoint_at(address)) for address in self._endpoints_by_address):
            return None
        addresses = set()
        for address, row in self._endpoints_by_address.items():
            names = [] if self._dns_names_of is None else self._dns_names_of(address)
            short_names = [name.removesuffix(self._domain) for name in names]
            member = identify_workload(row["ContainerID"], short_names, row["Labels"])
            if selector in (member.workload_name, member.container_name):
                addresses.add(str(address))
        return frozenset(addresses) or None

    def is_remote(self, address: IPAddress) -> bool:
        """Return whether an address belongs to a remote container or a remote host on the weave network."""
        return address not in self._local_addresses and (
            address in self._flow_endpoint_cache or self._is_in_container_range(address)
        )

    def is_container(self, address: IPAddress) -> bool:
        """Return whether an address belongs to a container. Unknown addresses in an IPAM range count as containers."""
        endpoint = self._flow_endpoint_cache.get(address)
        if endpoint is not None:
            return endpoint["ContainerID"] != EXPOSE_OWNER_ID
        return self._is_in_container_range(address)

    def _is_in_container_range(self, address: IPAddress) -> bool:
        return any(address.version == range_.version and address in range_ for range_ in self._container_ranges)

    def _build_flow_endpoint(self, endpoint: EndpointReport, address: IPAddress) -> FlowEndpointReport:
        pod = pod_key_of(endpoint["Labels"])
        names = [] if self._dns_names_of is None else self._dns_names_of(address)
        if endpoint["ContainerID"] == EXPOSE_OWNER_ID:
            name = endpoint["NickName"]
        elif pod is not None:
            name = "/".join(pod)
        elif names:
            name = names[0].removesuffix(self._domain)
        elif (known := self.endpoint_at(address))["ContainerID"] == endpoint["ContainerID"]:
            name = known["Name"]  # the DNS record of a removed container can be withdrawn before its endpoint
        else:
            name = endpoint["ContainerID"][:SHORT_ID]
        container = endpoint["ContainerID"]
        workloads = {container: compose_workload_of(endpoint["Labels"])}
        return build_flow_endpoint((name, str(address), endpoint["NickName"], container), workloads)


def _parse_endpoint_ips(row: EndpointReport) -> list[IPAddress]:
    return [ip_interface(text).ip for text in row["Addresses"]]
