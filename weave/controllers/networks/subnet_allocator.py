"""Assign subnets from weave's IPAM range to new networks. The first matching row applies:

with a requested subnet             that subnet, unless it overlaps another network or covers an address in use
with the option subnet=common       the common subnet, shared with `weave attach`
with the option scope=host          a dedicated subnet that no other host uses
dedicated on other hosts            the existing subnet, unless only unreachable hosts own its addresses
created by Compose, or internal     a dedicated subnet, derived from the name
all others                          the common subnet
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.controllers.containers.ips.addresses import AddressManager
from weave.controllers.networks.registry import HOST_SEPARATOR, NetworkEntry, NetworkRegistry
from weave.controllers.networks.spec import COMMON, HOST, SCOPE_OPTION, SUBNET_OPTION, NetworkOptions, NetworkSpec
from weave.controllers.networks.subnets import choose_subnet, find_used_address_in_subnet
from weave.errors import LocalError
from weave.model.addresses import IPAddress, IPInterface, IPNetwork, is_subnet_of
from weave.model.networks import most_specific_subnet

MIN_PROJECT_ADDRESSES = 32


class SubnetAllocator:
    """Validates and chooses the subnets of networks."""

    def __init__(
        self,
        registry: NetworkRegistry,
        address_manager: AddressManager,
        ranges: Sequence[IPNetwork],
        used_addresses: Callable[[], Collection[IPInterface]],
    ) -> None:
        """`used_addresses` returns the addresses that are in use on any host."""
        self.ipam_ranges = tuple(ranges)
        self.default_subnets = address_manager.default_subnets
        self._registry = registry
        self._address_manager = address_manager
        self._list_addresses_in_use = used_addresses
        self._reservations: dict[str, NetworkEntry] = {}
        """The networks that are being created, by gossiped name."""

    def is_in_ipam_range(self, subnet: IPNetwork) -> bool:
        """Return whether a subnet is within one of weave's ranges."""
        return any(is_subnet_of(subnet, range_) for range_ in self.ipam_ranges)

    def check_subnet_in_range(self, subnet: IPNetwork) -> None:
        """Raise `LocalError` for a subnet outside weave's ranges."""
        if not self.is_in_ipam_range(subnet):
            raise LocalError(
                f"{subnet} is not part of weave's range {', '.join(map(str, self.ipam_ranges)) or '(none)'}; choose a "
                "subnet within that range, or omit --subnet"
            )

    def require_range_for_ip_version(self, version: int) -> None:
        """Raise `LocalError` if weave has no range of this IP version."""
        if all(range_.version != version for range_ in self.ipam_ranges):
            raise LocalError(
                f"weave has no IPv{version} range; omit --ipv{version}, or add an "
                f"IPv{version} range to `weave launch --ipalloc-range`",
                router_option="--ipalloc-range",
            )

    def check_host_scope_not_shared(self, options: NetworkOptions, subnets: Sequence[IPNetwork]) -> None:
        """Raise `LocalError` if a network with `scope=host` would share a subnet with another network."""
        if not options.is_host_scoped:
            return
        requested = [subnet for subnet in subnets if self.is_in_ipam_range(subnet)]
        if (
            options.wants_dedicated_subnet is False
            or len(self.exclude_shared_subnets(requested)) < len(requested)
            or any(map(self._registry.find_overlapping_networks, requested))
        ):
            raise LocalError(
                f"a network with {SCOPE_OPTION}={HOST} cannot share its subnet with another network; "
                f"create it without --subnet and without {SUBNET_OPTION}={COMMON}"
            )

    def check_subnets_unused(self, subnets: Sequence[IPNetwork], name: str | None) -> None:
        """Raise `LocalError` if a new network's subnet overlaps another network or covers an address in use.

        `name` is the gossiped name. If it is None, a global network with exactly the same subnet counts as the same
        network, until `check_not_owned_by_other_network` has compared the names.
        """
        for subnet in filter(self.is_in_ipam_range, self.exclude_shared_subnets(subnets)):
            overlaps = self._registry.find_overlapping_networks(subnet)
            if any(other == subnet and _may_be_same_network(name, owner) for owner, other in overlaps):
                continue
            if overlaps:
                raise build_overlap_error(subnet, *overlaps[0])
            if address := find_used_address_in_subnet(subnet, self._list_addresses_in_use()):
                raise LocalError(
                    f"{subnet} contains {address.ip}, which a container or a host uses in {address.network}; choose "
                    "an unused subnet, or omit --subnet"
                )

    def check_not_owned_by_other_network(self, subnets: Sequence[IPNetwork], name: str) -> None:
        """Raise `LocalError` if a subnet belongs to another network, and on no host to the network `name`."""
        for subnet in subnets:
            owners = {
                owner for owner, other in self._registry.find_overlapping_networks(subnet) if owner and other == subnet
            }
            if owners and name not in owners:
                raise LocalError(
                    f"the subnet {subnet} of the network {name} belongs to the network {min(owners)}; remove the "
                    f"network {name}, and create it with an unused subnet or without --subnet"
                )

    def check_static_ip(self, address: IPAddress, subnet: IPNetwork) -> None:
        """Raise `LocalError` if a static IP of `subnet` is in the smaller, dedicated subnet of another network."""
        for owner, other in self._registry.find_overlapping_networks(subnet):
            if other.prefixlen > subnet.prefixlen and address in other:
                raise LocalError(
                    f"the static IP {address} is in the subnet {other} of the network {owner}; choose an address "
                    "outside that subnet"
                )

    def subnet_overlap_findings(self) -> list[Finding]:
        """Return the conflicts of this host's subnets that no check at creation could prevent, as in a partition."""
        entries = (*self._registry.local_docker_networks.values(), *self._registry.local_podman_networks.values())
        local = [(entry.name, subnet) for entry in entries if entry.name for subnet in entry.subnets]
        used = self._list_addresses_in_use() if local else ()
        findings = []
        for name, subnet in local:
            others = [owner for owner, _ in self._registry.find_overlapping_networks(subnet) if owner not in (name, "")]
            if others:
                findings.append(codes.NETWORK_SUBNETS_OVERLAP.finding(network=name, subnet=subnet, other=others[0]))
            elif address := find_used_address_in_subnet(subnet, used):
                findings.append(codes.NETWORK_COVERS_ADDRESS.finding(network=name, subnet=subnet, address=address))
        return findings

    def exclude_shared_subnets(self, subnets: Sequence[IPNetwork]) -> tuple[IPNetwork, ...]:
        """Return the `subnets` that belong to a single network: those not containing weave's default subnet."""
        return tuple(
            subnet for subnet in subnets if not any(is_subnet_of(default, subnet) for default in self.default_subnets)
        )

    def list_used_ips(self) -> set[IPAddress]:
        """Return the IPs that are in use on any host."""
        return {address.ip for address in self._list_addresses_in_use()}

    def find_subnet(self, address: IPAddress) -> IPNetwork | None:
        """Return the subnet of the network to which an address belongs."""
        return most_specific_subnet(address, (*self._registry.isolated_subnets(), *self.default_subnets))

    def find_project_networks(self) -> dict[IPNetwork, str]:
        """Return the isolated networks in which weave may allocate an address unasked, by subnet.

        Internal networks are omitted. So are small subnets, whose containers may need every address.
        """
        return {
            subnet: name
            for subnet, name in self._registry.network_map.names_by_subnet.items()
            if self._registry.allows_external_access(name)
            and self.is_in_ipam_range(subnet)
            and subnet.num_addresses >= MIN_PROJECT_ADDRESSES
        }

    def choose_subnets(self, spec: NetworkSpec) -> tuple[IPNetwork, ...]:
        """Return the subnets of a new network; raise `LocalError` if the range has no free subnet."""
        if spec.requested_subnets:
            return spec.requested_subnets
        name = self._registry.cluster_wide_network_name(spec.name, spec.options)
        if not spec.needs_dedicated_subnet(
            has_one_elsewhere=bool(self._registry.subnets(name)),
            is_shared_elsewhere=self._registry.is_shared_on_other_host(name),
        ):
            return tuple(subnet for subnet in self.default_subnets if subnet.version in spec.ip_versions)
        return tuple(
            self._choose_dedicated_subnet(name, range_)
            for range_ in self.ipam_ranges
            if range_.version in spec.ip_versions
        )

    @contextmanager
    def reserve_subnets(self, spec: NetworkSpec, subnets: Sequence[IPNetwork]) -> Iterator[None]:
        """Keep other networks of this host from getting these subnets, until the registry has them."""
        name = self._registry.cluster_wide_network_name(spec.name, spec.options)
        self._reservations[name] = NetworkEntry(
            name, self.exclude_shared_subnets(subnets), has_automatic_subnets=not spec.requested_subnets
        )
        try:
            yield
        finally:
            self._reservations.pop(name, None)  # Docker may have two networks of one name

    def find_reserving_network(self, subnets: Sequence[IPNetwork]) -> NetworkEntry | None:
        """Return the network for which these subnets are reserved."""
        return next((entry for entry in self._reservations.values() if set(entry.subnets) == set(subnets)), None)

    def ranges_of_reachable_hosts(self, range_: IPNetwork) -> list[tuple[int, int]]:
        """Return the parts of an IPAM range that reachable hosts own; empty until the ring is initialised."""
        [view] = [view for view in self._address_manager.ipam.views() if view.network.version == range_.version]
        reachable = {owner.peer for owner in view.owners if owner.reachable}
        return [
            (int(part.token), int(part.token) + part.size)
            for part in view.ranges
            if part.peer in reachable and part.size > 1
        ]  # a single address is a claimed static IP

    def _choose_dedicated_subnet(self, name: str, range_: IPNetwork) -> IPNetwork:
        """Return a network's dedicated subnet. If another host has a network of the same name, reuse its subnet."""
        space = self.ranges_of_reachable_hosts(range_)

        def is_usable(subnet: IPNetwork) -> bool:
            first = int(subnet.network_address)
            last = int(subnet.broadcast_address)
            return not space or any(start <= last and first < end for start, end in space)

        reserved = self._reservations[name].subnets if name in self._reservations else ()
        known = [
            subnet
            for subnet in (*reserved, *self._registry.subnets(name))
            if subnet.version == range_.version and is_usable(subnet)
        ]
        taken = {
            *self._registry.isolated_subnets(),
            *(subnet for entry in self._reservations.values() for subnet in entry.subnets),
            *(subnet for subnet in self.default_subnets if subnet != range_),
        }
        subnet = known[0] if known else choose_subnet(name, range_, taken, self._list_addresses_in_use(), is_usable)
        if subnet is None:
            raise LocalError(
                f"the range {range_} has no free subnet for the network {name}; specify a subnet with "
                f"--subnet, or create the network with --opt {SUBNET_OPTION}={COMMON}"
            )
        return subnet


def _may_be_same_network(name: str | None, other_name: str) -> bool:
    """Return whether a new network may be a gossiped one. None and an empty name stand for an unknown name."""
    if name is None:
        return HOST_SEPARATOR not in other_name
    return other_name in (name, "")


def build_overlap_error(subnet: IPNetwork, other_network: str, other_subnet: IPNetwork) -> LocalError:
    """Return the error for a requested subnet that overlaps the subnet of another network."""
    return LocalError(
        f"{subnet} overlaps the subnet {other_subnet} of the network {other_network or '(being created)'}; choose an "
        "unused subnet, or omit --subnet"
    )
