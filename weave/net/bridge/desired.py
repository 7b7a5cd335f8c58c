"""Compute the desired forwarding and neighbour entries, and their difference from the kernel's entries. No I/O.

Each change marks the MACs and addresses that it affects as dirty. Only marked entries are compared with the kernel's
entries, in batches. So the cost of a change does not depend on the number of endpoints.

If two endpoints have the same MAC or the same address, every host uses the endpoint with the lowest (peer, MAC). The
kernel's entries are kept until both `set_vteps` and `set_endpoints` have been called.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import batched

from weave.model.addresses import mac_bytes
from weave.model.names import PeerName
from weave.net.limits import COMPARE_BATCH
from weave.net.model import Endpoint, ForwardingEntries, Mac, Packed
from weave.net.plan import ForwardingChange, LocalMacsAndIps

NO_LOCAL = LocalMacsAndIps(frozenset(), {}, frozenset())


class DesiredForwarding:
    """Stores the desired FDB entry for every MAC, and the desired neighbour entry for every IP address."""

    def __init__(self) -> None:
        self.bridge_has_ipv6 = True
        """Whether the bridge accepts neighbour entries of IPv6. Call `mark_all_dirty` after a change."""
        self._is_all_dirty = True
        self._local_macs_and_ips = NO_LOCAL
        self._vteps: Mapping[PeerName, Packed] | None = None
        self._last_endpoint_list: Sequence[Endpoint] | None = None
        self._endpoints_by_id: dict[int, Endpoint] = {}
        """The endpoints by `id`: the same object has not changed."""
        self._endpoints_by_mac: dict[Mac, tuple[Endpoint, ...]] = {}
        self._endpoints_by_ip: dict[Packed, tuple[Endpoint, ...]] = {}
        self._dirty_macs: set[Mac] = set()
        self._dirty_addresses: set[Packed] = set()
        self._removed_local_ips: set[Packed] = set()
        """Addresses of containers that have left this host since `clear_dirty`."""

    # The desired state

    def set_vteps(self, vteps: Mapping[PeerName, Packed]) -> None:
        """Replace the set of peers, each with its VTEP (underlay) address."""
        before = self._vteps or {}
        moved = {peer for peer in before.keys() | vteps.keys() if before.get(peer) != vteps.get(peer)}
        for endpoint in self._endpoints_by_id.values() if moved else ():
            if endpoint.peer in moved:
                self._mark_dirty(_mac_of(endpoint))
        self._is_all_dirty |= self._vteps is None
        self._vteps = vteps

    def set_endpoints(self, endpoints: Sequence[Endpoint]) -> Iterator[None]:
        """Replace the remote endpoints. This generator yields after each batch, so that other tasks can run."""
        if endpoints is self._last_endpoint_list:
            return
        current = {id(endpoint): endpoint for endpoint in endpoints}
        for keys in batched(self._endpoints_by_id.keys() - current.keys(), COMPARE_BATCH):
            for key in keys:
                self._remove_endpoint(self._endpoints_by_id.pop(key))
            yield
        for keys in batched(current.keys() - self._endpoints_by_id.keys(), COMPARE_BATCH):
            for key in keys:
                self._add_endpoint(current[key])
                self._endpoints_by_id[key] = current[key]
            yield
        self._is_all_dirty |= self._last_endpoint_list is None
        self._last_endpoint_list = endpoints

    def set_local_macs_and_ips(
        self, local: LocalMacsAndIps, macs: Collection[Mac], addresses: Collection[Packed]
    ) -> None:
        """Replace the local MACs and IPs.

        `macs` and `addresses` are the container MACs and IPs that may have changed since the last call.
        """
        self._dirty_addresses |= local.bridge_addresses ^ self._local_macs_and_ips.bridge_addresses
        self._local_macs_and_ips = local
        self._dirty_addresses.update(addresses)
        self._removed_local_ips.update(address for address in addresses if address not in local.container_macs_by_ip)
        for mac in macs:
            self._mark_dirty(mac)

    def mark_all_dirty(self) -> None:
        """Mark all FDB and neighbour entries as dirty, so that `plan_changes` compares them all with the kernel."""
        self._is_all_dirty = True

    # The difference

    def plan_changes(self, actual: ForwardingEntries) -> Iterator[ForwardingChange]:
        """Yield the FDB and neighbour changes in batches. Only entries marked as dirty are compared with the kernel."""
        if self._is_all_dirty:
            self._dirty_macs |= self._endpoints_by_mac.keys() | actual.vtep_by_mac.keys()
            self._dirty_addresses |= (
                self._endpoints_by_ip.keys()
                | actual.neighbours.keys()
                | self._local_macs_and_ips.container_macs_by_ip.keys()
            )
        for macs in batched(sorted(self._dirty_macs), COMPARE_BATCH):
            pairs = [(mac, actual.vtep_by_mac.get(mac), self.vtep_for(mac, actual)) for mac in macs]
            yield ForwardingChange(
                fdb_entries=[(mac, vtep) for mac, current, vtep in pairs if vtep is not None and vtep != current],
                stale_fdb_entries=[
                    (mac, current)
                    for mac, current, vtep in pairs
                    if current is not None and (vtep is None or len(vtep) != len(current))
                ],
            )
        for addresses in batched(sorted(self._dirty_addresses), COMPARE_BATCH):
            owners = [(ip, actual.neighbours.get(ip), self.mac_for(ip, actual)) for ip in addresses]
            yield ForwardingChange(
                neighbours=[(ip, mac) for ip, current, mac in owners if mac is not None and mac != current],
                stale_neighbours=[(ip, current) for ip, current, mac in owners if current is not None and mac is None],
            )

    def clear_dirty(self) -> None:
        """Clear the dirty marks of all FDB and neighbour entries, because the kernel is now in sync."""
        self._dirty_macs = set()
        self._dirty_addresses = set()
        self._removed_local_ips = set()
        self._is_all_dirty = False

    def vtep_for(self, mac: Mac, actual: ForwardingEntries) -> Packed | None:
        """Return the VTEP address for a MAC; None if the MAC needs no FDB entry."""
        if mac in self._local_macs_and_ips.macs:
            return None
        if self._vteps is None or self._last_endpoint_list is None:
            return actual.vtep_by_mac.get(mac)
        best = self._preferred_endpoint(mac)
        return None if best is None or best.peer is None else self._vteps[best.peer]

    def mac_for(self, address: Packed, actual: ForwardingEntries) -> Mac | None:
        """Return the MAC with which the bridge answers ARP or NDP for an IP; None if the bridge must not answer."""
        if len(address) != 4 and not self.bridge_has_ipv6:
            return None
        local = self._local_macs_and_ips.container_macs_by_ip.get(address)
        if local is not None or address in self._local_macs_and_ips.bridge_addresses:
            return local
        if self._vteps is None or self._last_endpoint_list is None:
            return None if address in self._removed_local_ips else actual.neighbours.get(address)
        candidates = [
            (endpoint.peer or "", mac)
            for endpoint in self._endpoints_by_ip.get(address, ())
            if (mac := _mac_of(endpoint)) not in self._local_macs_and_ips.macs
            and self._preferred_endpoint(mac) is endpoint
        ]
        return min(candidates)[1] if candidates else None

    def _preferred_endpoint(self, mac: Mac) -> Endpoint | None:
        """Return the remote endpoint with this MAC, or None. In a MAC conflict, the lowest peer name wins."""
        vteps = self._vteps or {}
        candidates = [endpoint for endpoint in self._endpoints_by_mac.get(mac, ()) if endpoint.peer in vteps]
        if len(candidates) == 1:
            return candidates[0]
        return min(candidates, key=_peer_of, default=None)

    # Marking

    def _add_endpoint(self, endpoint: Endpoint) -> None:
        mac = _mac_of(endpoint)
        self._endpoints_by_mac[mac] = (*self._endpoints_by_mac.get(mac, ()), endpoint)
        for interface_address in endpoint.addresses:
            address = Packed(interface_address.packed)
            self._endpoints_by_ip[address] = (*self._endpoints_by_ip.get(address, ()), endpoint)
        self._mark_dirty(mac)

    def _remove_endpoint(self, endpoint: Endpoint) -> None:
        mac = _mac_of(endpoint)
        self._mark_dirty(mac)
        _remove_from_index(self._endpoints_by_mac, mac, endpoint)
        for address in endpoint.addresses:
            _remove_from_index(self._endpoints_by_ip, Packed(address.packed), endpoint)

    def _mark_dirty(self, mac: Mac) -> None:
        """Mark the FDB and neighbour entries of a MAC and its IPs as dirty, so they are compared with the kernel."""
        self._dirty_macs.add(mac)
        for endpoint in self._endpoints_by_mac.get(mac, ()):
            self._dirty_addresses.update(Packed(address.packed) for address in endpoint.addresses)


def _mac_of(endpoint: Endpoint) -> Mac:
    return Mac(mac_bytes(endpoint.mac))


def _peer_of(endpoint: Endpoint) -> str:
    return endpoint.peer or ""


def _remove_from_index[K: (Mac, Packed)](index: dict[K, tuple[Endpoint, ...]], key: K, endpoint: Endpoint) -> None:
    left = tuple(other for other in index.get(key, ()) if other is not endpoint)
    if left:
        index[key] = left
    else:
        index.pop(key, None)
