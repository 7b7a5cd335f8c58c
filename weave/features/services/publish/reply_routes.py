"""Program the reply routes (`ruleset`) in the network namespaces of the local backends of published services.

The rules stay while no router runs. Each pass reads them back, so it also repairs them and adopts those of the
previous router process.
"""

import errno
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import trio

from weave.addresses import IPAddress, IPInterface, IPNetwork
from weave.api.control import ContainerAttachment
from weave.api.services import ServicePort
from weave.api.text.ids import short_id
from weave.controllers.containers.leases import read_netns_inode
from weave.errors import EnvironmentFailure, LocalError, WeaveError
from weave.features.services.publish.ruleset import (
    PRIORITIES,
    PublishedAddress,
    TargetPorts,
    choose_gateway,
    reply_rules,
    reply_source_table,
)
from weave.net.host import inspection
from weave.net.host.namespace import namespace, run_in_netns_async
from weave.net.host.sysctl import enabled_ip_versions
from weave.netlink import policy_routing
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.nft import runner as nft
from weave.nft.hooks import REPLY_SOURCE
from weave.nft.kernel import Nftables
from weave.nft.managed import ADVICE
from weave.nft.routing import FIRST_REPLY_TABLE
from weave.nft.table import table_deletion_script, table_replacement_script
from weave.system.reconciler import Reconciler
from weave.ticks import ALIGNMENT_S

START_POLL_INTERVAL_S = 0.2
"""How often a backend is checked while its runtime has not yet moved the interface into the container."""

LocalBackend = tuple[ContainerAttachment, IPAddress, Sequence[ServicePort]]
"""An interface, its address that is a backend, and the ports of the service."""


@dataclass(frozen=True, slots=True)
class _Namespace:
    """A network namespace. The inode shows whether the path has passed to another container."""

    path: Path
    inode: str


class ReplyRouteController:
    """Owns the ip rules, the routing tables and the table `weave_replies` in local containers."""

    def __init__(
        self, container_ranges: Collection[IPNetwork], bridge_addresses: Callable[[], Collection[IPInterface]]
    ) -> None:
        self._container_ranges = container_ranges
        self._bridge_addresses = bridge_addresses
        self._backends: Sequence[LocalBackend] | None = None
        """None while the rules of the previous router process must stay unchanged."""
        self._containers_by_namespace: dict[_Namespace, str] = {}
        """The namespaces that may have rules."""
        self.reconciler = Reconciler(
            "published-ports-replies",
            self._reconcile,
            impact="a backend cannot reply to the clients of published ports",
        )

    def adopt(self, attachments: Iterable[ContainerAttachment]) -> None:
        """Assume that the previous router process has added rules to these containers."""
        for attachment in attachments:
            self._remember(attachment)

    def set_backends(self, backends: Sequence[LocalBackend]) -> None:
        """Replace the local backends of all published services."""
        if backends != self._backends:
            self._backends = backends
            self.reconciler.trigger()

    async def remove_all(self) -> None:
        """Remove the rules from all containers."""
        self._backends = ()
        await self.reconciler.reconcile_now()

    def _remember(self, attachment: ContainerAttachment) -> _Namespace | None:
        if attachment.netns is None:
            return None
        inode = read_netns_inode(str(attachment.netns))
        netns = _Namespace(attachment.netns, inode)
        # Docker's driver replaces the path of a namespace once the container's process runs.
        for former in [known for known in self._containers_by_namespace if known.inode == inode]:
            del self._containers_by_namespace[former]
        self._containers_by_namespace[netns] = attachment.container
        return netns

    async def _reconcile(self) -> None:
        if self._backends is None:
            return
        ports_by_namespace = self._group_ports(self._backends)
        failures = []
        for netns, container in list(self._containers_by_namespace.items()):
            ports = ports_by_namespace.get(netns.inode, {})
            try:
                is_done = await self._sync_namespace(netns, ports)
            except WeaveError as exc:
                failures.append(f"container {short_id(container)}: {exc}")
                continue
            if not ports:
                self._containers_by_namespace.pop(netns, None)
            elif is_done:
                self.reconciler.trigger_at((trio.current_time() // ALIGNMENT_S + 1) * ALIGNMENT_S)
            else:
                self.reconciler.trigger_at(trio.current_time() + START_POLL_INTERVAL_S)
        if failures:
            raise EnvironmentFailure(failures[0])

    def _group_ports(
        self, backends: Iterable[LocalBackend]
    ) -> dict[str, dict[tuple[IPInterface, str], set[TargetPorts]]]:
        """Return the ports of each address and MAC, by the inode of the namespace."""
        grouped: dict[str, dict[tuple[IPInterface, str], set[TargetPorts]]] = {}
        for attachment, ip, ports in backends:
            if (netns := self._remember(attachment)) is not None:
                address = next(address for address in attachment.addresses if address.ip == ip)
                grouped.setdefault(netns.inode, {}).setdefault((address, attachment.mac), set()).update(
                    (port.protocol, port.target_port, port.target_port + port.port_count - 1) for port in ports
                )
        return grouped

    async def _sync_namespace(
        self, netns: _Namespace, ports: Mapping[tuple[IPInterface, str], Collection[TargetPorts]]
    ) -> bool:
        """Give a namespace exactly the rules for these ports; return False if it or an interface is missing."""
        if not netns.inode or netns.inode != read_netns_inode(str(netns.path)):
            return False
        backends = [
            PublishedAddress(address, mac, gateway, frozenset(ports[address, mac]))
            for address, mac in sorted(ports, key=lambda key: key[0].ip.packed)
            if (gateway := choose_gateway(address, self._bridge_addresses())) is not None
        ]
        try:
            with namespace(netns.path) as descriptor:
                if not await run_in_netns_async(descriptor, lambda _: _sync_routing(backends, self._container_ranges)):
                    return False
                await _sync_table(descriptor, backends)
        except LocalError:  # the container has just stopped
            return False
        return True


def _sync_routing(backends: Sequence[PublishedAddress], container_ranges: Collection[IPNetwork]) -> bool:
    """Write the routes and the ip rules of the current namespace; return False if an interface is not up."""
    with Netlink() as netlink:
        indexes = {link.mac: link.index for link in inspection.list_links(netlink) if link.is_up}
        if any(backend.mac not in indexes for backend in backends):
            return False
        desired = [*reply_rules(backends, container_ranges)]
        actual = [
            rule
            for version in enabled_ip_versions()
            for body in netlink.dump(policy_routing.dump_rules(version), "list ip rules")
            if (rule := policy_routing.read_socket_rule(version, body)) is not None and rule.priority in PRIORITIES
        ]
        unused_tables = {(rule.version, rule.table) for rule in actual if rule.table >= FIRST_REPLY_TABLE}
        unused_tables -= {(rule.version, rule.table) for rule in desired}
        batch = [
            *(
                policy_routing.set_default_route(
                    backend.address.version, table, indexes[backend.mac], backend.gateway, is_on_link=True
                )
                for table, backend in enumerate(backends, FIRST_REPLY_TABLE)
            ),
            *(policy_routing.add_socket_rule(rule) for rule in desired if rule not in actual),
            *(policy_routing.delete_socket_rule(rule) for rule in actual if rule not in desired),
            *(policy_routing.delete_default_route(*table) for table in sorted(unused_tables)),
        ]
        for error in netlink.run_collecting_errors(batch):
            if error.code not in (errno.EEXIST, errno.ENOENT, errno.ESRCH):
                raise NetlinkFailure("route the replies through weave", error.code, error.reason)
    return True


async def _sync_table(descriptor: int, backends: Sequence[PublishedAddress]) -> None:
    # Recent kernels forbid header rewrites in a user namespace.
    table = None if nft.is_in_user_namespace() else reply_source_table(backends)
    schema = await run_in_netns_async(descriptor, lambda _: Nftables().table_schema(REPLY_SOURCE))
    if table is not None and not (schema and schema.matches(table)):
        await nft.load(table_replacement_script(table), descriptor, "set the source of UDP replies", ADVICE)
    elif table is None and schema is not None:
        await nft.load(table_deletion_script(REPLY_SOURCE), descriptor, f"remove the table {REPLY_SOURCE}", ADVICE)
