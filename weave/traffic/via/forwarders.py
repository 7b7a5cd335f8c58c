"""Attach forwarders as containers, and load their nftables tables. Every step is idempotent."""

import socket
from collections.abc import Collection, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import trio

from weave.api.address_request import DynamicIpRequest
from weave.api.control import AttachSpec, ContainerAttachment, DetachSpec
from weave.api.traffic.via import FORWARDER_PREFIX
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.errors import EnvironmentFailure
from weave.model.addresses import IPAddress, IPNetwork
from weave.net.host import sysctl
from weave.net.host.namespace import namespace, run_in_netns, run_in_netns_async
from weave.netlink.connection import Netlink
from weave.netlink.constants import NETLINK_NETFILTER
from weave.nft.conntrack import StaleEntryFilter, delete_stale
from weave.nft.hooks import FORWARDER
from weave.nft.kernel import Nftables
from weave.nft.managed import ADVICE
from weave.nft.table import table_replacement_script
from weave.traffic.via import namespaces
from weave.traffic.via.ruleset import forwarder_table
from weave.traffic.via.state import Forwarder

ATTACH_TIMEOUT_S = 10.0
"""The wait for an address and for weave-npc. The free addresses of a subnet may all belong to an unreachable host."""
UNTRANSLATED_UDP_FLOWS = StaleEntryFilter(lambda entry: entry.protocol == socket.IPPROTO_UDP, has_dnat=False)


class ForwarderManager:
    """Owns the network namespaces and the attachments of this host's forwarders."""

    def __init__(
        self, containers: AttachmentManager, bridge: str, common_subnet: IPNetwork | None, domain: str
    ) -> None:
        """`common_subnet` is the subnet of the bridge's primary IP. `domain` is empty if the router serves no DNS."""
        self._containers = containers
        self._bridge = bridge
        self._gateway_subnets = () if common_subnet is None else (common_subnet,)
        self._domain = domain
        self._kept_containers: frozenset[str] | None = None

    def attachments(self) -> dict[str, ContainerAttachment]:
        """Return the attached forwarders by container ID."""
        attachments = self._containers.attachments()
        return {row.container: row for row in attachments if row.container.startswith(FORWARDER_PREFIX)}

    async def remove_all_except(self, containers: Collection[str]) -> None:
        """Delete the namespaces of all other forwarders, and detach them."""
        if self._kept_containers != frozenset(containers):  # the search reads every process
            namespaces.delete_namespaces(self._bridge, keep=containers)
            self._kept_containers = frozenset(containers)
        for container in sorted(self.attachments().keys() - containers):
            await self._containers.detach(DetachSpec(container))

    async def start(self, forwarder: Forwarder) -> None:
        """Create a forwarder if it does not exist, attach it to the common subnet, and load its table."""
        netns = namespaces.find_namespace(self._bridge, forwarder.container)
        if netns is None:
            await self._containers.detach(DetachSpec(forwarder.container))
            netns = await namespaces.create_namespace(self._bridge, forwarder.container)
        attachment = await self._attach(forwarder, netns, self._base_subnets(forwarder))
        source = find_source(forwarder, attachment)
        assert source is not None, "the forwarder has just been attached to the common subnet"
        await _configure_namespace(netns, forwarder, source)

    async def join_networks(self, forwarder: Forwarder, *, may_leave: bool) -> None:
        """Give a started forwarder an address in each network of its clients, and remove its other addresses."""
        attachment = self.attachments().get(forwarder.container)
        if attachment is None or attachment.netns is None:
            return  # `start` attaches it again
        joined = {address.network for address in attachment.addresses}
        unwanted = joined.difference(forwarder.client_subnets, self._base_subnets(forwarder))
        if unwanted and may_leave:
            requests = tuple(map(DynamicIpRequest, sorted(unwanted, key=str)))
            await self._containers.detach(DetachSpec(forwarder.container, address_requests=requests))
        failures = []
        for subnet in [subnet for subnet in forwarder.client_subnets if subnet not in joined]:
            if forwarder.container not in (self._kept_containers or ()):
                return  # removed in the meantime
            try:
                await self._attach(forwarder, attachment.netns, [subnet])
            except EnvironmentFailure as exc:
                failures.append(exc)
        if failures:
            raise failures[0]

    def _base_subnets(self, forwarder: Forwarder) -> list[IPNetwork]:
        """Return the subnets that a forwarder needs for its default route."""
        return [*dict.fromkeys([*self._gateway_subnets, forwarder.common_subnet])]

    async def _attach(self, forwarder: Forwarder, netns: Path, subnets: Sequence[IPNetwork]) -> ContainerAttachment:
        spec = AttachSpec(
            forwarder.container,
            netns,
            address_requests=tuple(map(DynamicIpRequest, subnets)),
            fqdns=(f"{forwarder.hostname}.{self._domain}",) if self._domain else (),
            default_route=True,
            multicast_route=False,
            labels=forwarder.labels,
        )
        with trio.move_on_after(ATTACH_TIMEOUT_S):
            return await self._containers.attach(spec)
        raise EnvironmentFailure(
            f"timed out waiting for an address in {subnets[-1]}; `weave status ipam` shows the free addresses"
        )


def find_source(forwarder: Forwarder, attachment: ContainerAttachment) -> IPAddress | None:
    """Return the IP from which a forwarder connects to its target."""
    return next((address.ip for address in attachment.addresses if address.network == forwarder.common_subnet), None)


async def _configure_namespace(netns: Path, forwarder: Forwarder, source: IPAddress) -> None:
    table = forwarder_table(forwarder, source)
    with namespace(netns) as descriptor:
        kernel = Nftables(descriptor, partial(run_in_netns, descriptor))
        loaded = kernel.table_schema(FORWARDER)
        if loaded is None or not loaded.matches(table):
            await kernel.load(table_replacement_script(table), f"load the nftables table {FORWARDER}", ADVICE)
        await run_in_netns_async(descriptor, partial(_start_forwarding, forwarder.target.version))


def _start_forwarding(version: int, cleanup: ExitStack) -> None:
    """In a forwarder's namespace, enable forwarding, and delete the UDP flows that began before their DNAT rule."""
    try:
        if version == 4:
            sysctl.enable_ipv4_forwarding()
        else:
            sysctl.enable_ipv6_forwarding()
    except OSError as exc:
        raise EnvironmentFailure(
            f"cannot enable IP forwarding in a forwarder: {exc.strerror}; mount /proc/sys writable for the router"
        ) from exc
    delete_stale(cleanup.enter_context(Netlink(NETLINK_NETFILTER)), UNTRANSLATED_UDP_FLOWS)
