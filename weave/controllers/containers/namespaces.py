"""Reconcile the nftables tables, ip rules and routes that features need in the network namespaces of containers.

A feature declares its `NamespaceScope`, and calls `sync` from its `Reconciler`, which retries and reports failures::

    errors = await self._namespaces.sync(attachments, self._desired_state)

Each pass reads the kernel, so it also repairs drift and adopts the objects of the previous router process. A namespace
is identified by its inode: its path and its container id change during a Docker start, and a PID can be reused.
No descriptor stays open between passes, because it would keep the namespace of a stopped container alive.
"""

import errno
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

import trio

from weave.api.control import ContainerAttachment
from weave.api.text.ids import short_id
from weave.controllers.containers.ips.leases import read_netns_inode
from weave.errors import EnvironmentFailure, LocalError, WeaveError
from weave.net.containers.namespace_state import NamespaceScope, NamespaceState, plan_routing
from weave.net.host import inspection
from weave.net.host.namespace import namespace, run_in_netns_async
from weave.net.host.sysctl import enabled_ip_versions
from weave.netlink import messages, policy_routing
from weave.netlink.codec import Message
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.replies import NetworkDevice
from weave.nft import runner as nft
from weave.nft.hooks import TableName
from weave.nft.kernel import Nftables
from weave.nft.managed import ADVICE
from weave.nft.table import SetUpdateMethod, Table, TableSchema, table_deletion_script, table_replacement_script


@dataclass(frozen=True, slots=True)
class ContainerNamespace:
    """An open network namespace, from which a feature derives its desired state."""

    descriptor: int
    attachments: Sequence[ContainerAttachment] = ()
    """The interfaces in this namespace that the feature has selected."""
    links: Sequence[NetworkDevice] = ()

    def find_link(self, attachment: ContainerAttachment) -> NetworkDevice | None:
        """Return an attachment's device by its MAC, because a container may have renamed the device."""
        links = (link for link in self.links if link.mac == attachment.mac)
        return next((link for link in links if attachment.container or link.name == attachment.interface), None)

    def require_link(self, attachment: ContainerAttachment, *, must_be_up: bool = True) -> NetworkDevice:
        """Return an attachment's device; raise `LocalError` if the runtime has not yet configured the device."""
        link = self.find_link(attachment)
        if link is None:
            raise LocalError(f"no interface of the container has the MAC {attachment.mac}; attach it again")
        if must_be_up and not link.is_up:
            raise LocalError(f"the container's interface {link.name} is down")
        return link

    async def run[T](self, job: Callable[[], T]) -> T:
        """Run a blocking job in the namespace."""
        return await run_in_netns_async(self.descriptor, lambda _: job())


DesiredState = Callable[[ContainerNamespace], Awaitable[NamespaceState]]
"""Raises `LocalError` while the container is not ready, which leaves the namespace unchanged."""


@dataclass(frozen=True, slots=True)
class _AppliedState:
    attachments: Sequence[ContainerAttachment]
    state: NamespaceState
    cache_generation: int
    cached_until: float


class ManagedNamespaces:
    """Owns the objects of one scope in all local containers."""

    def __init__(self, scope: NamespaceScope) -> None:
        self._scope = scope
        self._attachments_by_inode: dict[str, ContainerAttachment] = {}
        """The namespaces that may have objects of the scope, each with an attachment that has its path."""
        self._applied_by_mac: dict[str, _AppliedState] = {}
        self._cache_generation = 0
        self._lock = trio.Lock()

    @property
    def applied_states(self) -> dict[str, NamespaceState]:
        """Return the state that was last applied to each selected container."""
        return {
            attachment.container: applied.state
            for applied in self._applied_by_mac.values()
            for attachment in applied.attachments
        }

    def adopt(self, attachments: Iterable[ContainerAttachment]) -> None:
        """Treat the state of these containers as unknown, after a restart of the router or of the containers."""
        containers = {attachment.container for group in self._track(attachments).values() for attachment in group}
        self._applied_by_mac = {
            mac: applied
            for mac, applied in self._applied_by_mac.items()
            if containers.isdisjoint(attachment.container for attachment in applied.attachments)
        }

    def invalidate_cache(self) -> None:
        """Make the next `sync` enter every selected namespace, regardless of `NamespaceState.cache_s`."""
        self._cache_generation += 1

    async def sync(self, attachments: Iterable[ContainerAttachment], desired: DesiredState) -> dict[str, WeaveError]:
        """Apply the desired state to the namespaces of these attachments, and empty the scope in all others.

        Return the errors by container id. A `LocalError` means that the container is starting or has stopped.
        """
        selected = self._track(attachments)
        macs = {attachment.mac for group in selected.values() for attachment in group}
        self._applied_by_mac = {mac: applied for mac, applied in self._applied_by_mac.items() if mac in macs}
        errors: dict[str, WeaveError] = {}
        for inode in sorted(self._attachments_by_inode.keys() - selected.keys()):
            try:
                await self._clean_up(inode)
            except WeaveError as exc:
                errors[self._attachments_by_inode[inode].container] = exc
        for group in selected.values():
            try:
                if not all(map(self._is_cached, group)):
                    await self.apply(group, desired)
            except WeaveError as exc:
                errors |= {attachment.container: exc for attachment in group}
        return errors

    async def apply(self, attachments: Sequence[ContainerAttachment], desired: DesiredState) -> None:
        """Apply the desired state to the one namespace of these attachments; raise `WeaveError` if that fails."""
        first = attachments[0]
        assert first.netns is not None
        async with self._lock:
            generation = self._cache_generation
            with namespace(first.netns) as descriptor:
                self._track([first])  # the runtime may have created the namespace during this pass
                links = await run_in_netns_async(descriptor, lambda _: _list_links())
                netns = ContainerNamespace(descriptor, attachments, links)
                state = await desired(netns)
                previous = self._applied_by_mac.get(first.mac)
                await self._write(netns, state, () if previous is None else previous.state.tables)
            cached_until = trio.current_time() + state.cache_s
            for attachment in attachments:
                self._applied_by_mac[attachment.mac] = _AppliedState(attachments, state, generation, cached_until)

    def _track(self, attachments: Iterable[ContainerAttachment]) -> dict[str, list[ContainerAttachment]]:
        """Record the current paths, and group the attachments by inode, or by path if the namespace is missing."""
        groups: dict[str, list[ContainerAttachment]] = {}
        for attachment in attachments:
            if attachment.netns is not None:
                inode = read_netns_inode(str(attachment.netns))
                groups.setdefault(inode or str(attachment.netns), []).append(attachment)
                if inode:
                    self._attachments_by_inode[inode] = attachment
        return groups

    def _is_cached(self, attachment: ContainerAttachment) -> bool:
        applied = self._applied_by_mac.get(attachment.mac)
        return (
            applied is not None
            and attachment in applied.attachments
            and applied.cache_generation == self._cache_generation
            and trio.current_time() < applied.cached_until
        )

    async def _clean_up(self, inode: str) -> None:
        async with self._lock:
            path = self._attachments_by_inode[inode].netns
            if path is not None and read_netns_inode(str(path)) == inode:
                with suppress(LocalError), namespace(path) as descriptor:  # the container may have just stopped
                    await self._write(ContainerNamespace(descriptor), NamespaceState(), ())
            del self._attachments_by_inode[inode]

    async def _write(self, netns: ContainerNamespace, state: NamespaceState, loaded: Sequence[Table]) -> None:
        deletions, schemas = await netns.run(partial(self._add_routing, netns, state))
        obsolete = sorted(schemas.keys() - {table.name for table in state.tables})
        outdated = [table for table in state.tables if _needs_load(table, schemas.get(table.name), loaded)]
        if script := "".join([*map(table_deletion_script, obsolete), *map(table_replacement_script, outdated)]):
            names = " and ".join(map(str, self._scope.tables))
            await nft.load(script, netns.descriptor, f"update the nftables table {names} in a container", ADVICE)
        if deletions:
            await netns.run(partial(_change_routing, deletions))
        if obsolete and self._scope.after_table_deleted is not None:
            await netns.run(self._scope.after_table_deleted)
        if state.after_table_created is not None and any(table.name not in schemas for table in state.tables):
            await netns.run(state.after_table_created)
        if state.after_table_loaded is not None and outdated:
            await netns.run(state.after_table_loaded)

    def _add_routing(
        self, netns: ContainerNamespace, state: NamespaceState
    ) -> tuple[list[Message], dict[TableName, TableSchema]]:
        """Add the missing routes and rules; return the pending deletions, and the scope's existing tables. Blocking."""
        versions = enabled_ip_versions()
        with Netlink() as netlink:
            rules = [
                (version, body)
                for version in (versions if self._scope.rule_priorities else ())
                for body in netlink.dump(policy_routing.dump_rules(version), "list ip rules")
            ]
            routes = [
                body for version in versions for body in netlink.dump(messages.dump_routes(version), "list routes")
            ]
        ifindexes = {link.index for link in map(netns.find_link, netns.attachments) if link is not None}
        plan = plan_routing(self._scope, state, rules, routes, ifindexes)
        _change_routing(plan.before_tables)
        return plan.after_tables, {
            name: schema for name in self._scope.tables if (schema := Nftables().table_schema(name))
        }


def raise_first_failure(errors: Mapping[str, WeaveError]) -> None:
    """Raise `EnvironmentFailure` if `sync` has failed in a container that is neither starting nor stopped."""
    for container, error in errors.items():
        if not isinstance(error, LocalError):
            raise EnvironmentFailure(f"container {short_id(container)}: {error}") from error


def _needs_load(table: Table, actual: TableSchema | None, loaded: Sequence[Table]) -> bool:
    """A schema does not show the elements of sets. A needless load would empty the dynamic sets."""
    has_declared_elements = any(nft_set.update_method is not SetUpdateMethod.DYNAMIC for nft_set in table.sets)
    return actual is None or not actual.matches(table) or (has_declared_elements and table not in loaded)


def _list_links() -> Sequence[NetworkDevice]:
    with Netlink() as netlink:
        return inspection.list_links(netlink)


def _change_routing(batch: Sequence[Message]) -> None:
    with Netlink() as netlink:
        for error in netlink.run_collecting_errors(batch):
            if error.code not in (errno.EEXIST, errno.ENOENT, errno.ESRCH):  # EEXIST: another interface has the route
                raise NetlinkFailure("change a route or an ip rule", error.code, error.reason)
