"""Find the IPs that have two users, and decide whether the local user must release its IP. No I/O.

Containers, forwarders, gateways and services all get their IPs from IPAM, so the detection reads the allocations. The
local user loses only on evidence that this host assigned the IP without knowing the network's state:

* the IP is from the solo ring that this host has left;
* the state file is a backup or a snapshot;
* this peer has itself defined the service that has the IP, and so must have lost that allocation.

Without such evidence, the other host may be at fault, and the conflict is only reported.
"""

from collections.abc import Callable, Iterator
from typing import NamedTuple

from weave.controllers.containers.gossip.remote_endpoints import GossipedAddressTracker
from weave.defaults import IMPORT_OWNER_PREFIX, SERVICE_OWNER_PREFIX
from weave.ipam.core import IpamCore
from weave.model.addresses import IPAddress, IPInterface


class AddressConflict(NamedTuple):
    """An allocation of this host whose IP has another user."""

    address: IPInterface
    owner_id: str
    other_user: str
    must_release: bool


def find_address_conflicts(
    allocator: IpamCore, gossiped: GossipedAddressTracker, describe_remote_user: Callable[[IPAddress], str]
) -> Iterator[AddressConflict]:
    """Yield the conflicts of one allocator. `describe_remote_user` names the remote endpoint that has an IP, if any.

    A conflict of two endpoints is found by the host that does not own the IP.
    """
    space, address_range = allocator.space, allocator.address_range
    unowned = allocator.unowned_addresses()
    service_ips = (int(ip) for ip in gossiped.services_by_ip if ip.version == address_range.network.version)
    for number in sorted(unowned.union(service_ips)):
        if (allocation := space.allocation(number)) is None:
            continue
        address = address_range.to_interface(number, allocation.prefix_length)
        services = gossiped.services_by_ip.get(address.ip, {})
        is_service = allocation.owner_id.startswith((SERVICE_OWNER_PREFIX, IMPORT_OWNER_PREFIX))
        if is_service and allocation.owner_id not in services:
            continue  # the allocation of a removed service
        user = gossiped.find_other_service(allocation.owner_id, address.ip)
        if not user and number in unowned:
            user = describe_remote_user(address.ip) or allocator.contested.get(number)
        is_uninformed = (
            (allocator.is_claiming and number in unowned)
            or space.is_state_file_cloned
            or any(service.is_defined_locally for service in services.values())
        )
        if user:
            yield AddressConflict(address, allocation.owner_id, user, is_uninformed and not is_service)
