"""Run netlink jobs in the network namespaces of the clients of services: the containers and the host."""

import errno
import fcntl
import socket
import struct
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from dataclasses import dataclass, replace
from itertools import batched
from pathlib import Path

from weave.api.control import ContainerAttachment
from weave.errors import EnvironmentFailure, WeaveError
from weave.model.addresses import IPAddress, IPInterface, IPNetwork
from weave.net.host.namespace import OWN, namespace, run_in_each_netns
from weave.netlink.connection import Netlink
from weave.netlink.constants import NETLINK_NETFILTER
from weave.system.daemon.resources import max_concurrent_operations

SIOCGIFHWADDR = 0x8927
BATCH_SIZE = 200
"""The number of namespaces that are open at one time. Each namespace takes two file descriptors."""
_IFREQ = struct.Struct("16sH6s16x")
"""`struct ifreq`: interface name, address family, MAC."""


@dataclass(frozen=True, slots=True)
class ServiceClient:
    """A container, or the host itself, with the addresses from which it connects to services."""

    container: str
    """The container id; empty if the client is the host."""
    interface: str
    mac: str
    addresses: tuple[IPInterface, ...]
    netns: Path = OWN

    def __hash__(self) -> int:
        return hash(self.mac)  # hashing addresses and paths is slow

    @property
    def subnets(self) -> frozenset[IPNetwork]:
        """Return the subnets of the client's addresses. The client can use only the services in these subnets."""
        return frozenset(address.network for address in self.addresses)

    def source_address(self, vip: IPAddress) -> IPAddress:
        """Return the address that identifies the client for session affinity at a service IP or external IP."""
        addresses = [address for address in self.addresses if address.version == vip.version]
        return next((address for address in addresses if vip in address.network), addresses[0]).ip


def attachments_to_clients(attachments: Iterable[ContainerAttachment]) -> list[ServiceClient]:
    """Return the containers whose network namespace is known. A container with several interfaces is one client."""
    clients: dict[str, ServiceClient] = {}
    for attachment in attachments:
        if (known := clients.get(attachment.container)) is not None and known.netns == attachment.netns:
            clients[attachment.container] = replace(known, addresses=(*known.addresses, *attachment.addresses))
        elif attachment.netns is not None:
            clients[attachment.container] = ServiceClient(
                attachment.container, attachment.interface, attachment.mac, attachment.addresses, attachment.netns
            )
    return [*clients.values()]


async def run_in_client_namespaces[T](
    clients: Iterable[ServiceClient], job: Callable[[ServiceClient, Netlink], T]
) -> dict[ServiceClient, T | WeaveError]:
    """Run a short job in the network namespace of each client; return each client's result or error.

    The job receives a netfilter netlink socket of that namespace.
    """
    results = dict[ServiceClient, T | WeaveError]()
    batch_size = max_concurrent_operations("namespaces", BATCH_SIZE, descriptors_each=2)
    for batch in batched(list(clients), batch_size):
        results |= await _run_batch_in_namespaces(batch, job)
    return results


async def _run_batch_in_namespaces[T](
    clients: Iterable[ServiceClient], job: Callable[[ServiceClient, Netlink], T]
) -> dict[ServiceClient, T | WeaveError]:
    results: dict[ServiceClient, T | WeaveError] = {}
    with ExitStack() as opened:
        descriptors: dict[ServiceClient, int] = {}
        for client in clients:
            try:
                descriptors[client] = opened.enter_context(namespace(client.netns))
            except WeaveError as exc:
                results[client] = exc
        present = list(descriptors)

        def enter(index: int, cleanup: ExitStack) -> T:
            client = present[index]
            if client.container:
                require_interface_in_netns(client.interface, client.mac)
            netlink = Netlink(NETLINK_NETFILTER)
            cleanup.callback(netlink.close)
            return job(client, netlink)

        if present:
            results |= zip(present, await run_in_each_netns(list(descriptors.values()), enter), strict=True)
    return results


def require_interface_in_netns(interface: str, mac: str) -> None:
    """Raise `EnvironmentFailure` unless the current network namespace has this interface with this MAC.

    This detects a namespace path whose PID now belongs to another process.
    """
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            reply = fcntl.ioctl(probe, SIOCGIFHWADDR, _IFREQ.pack(interface.encode(), 0, b""))
    except OSError as exc:
        if exc.errno != errno.ENODEV:
            raise EnvironmentFailure(f"cannot read the MAC of {interface} in a container: {exc.strerror}") from exc
        reply = bytes(_IFREQ.size)
    if _IFREQ.unpack(reply)[2].hex(":") != mac:
        raise EnvironmentFailure("the container's network namespace was not found; restart the container")
