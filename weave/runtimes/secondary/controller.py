"""Create and delete the secondary interfaces of containers by invoking the CNI plugins of their networks.

The configuration and arguments are stored before the first plugin runs, and the result afterwards. Deletion therefore
works without the API server, after the network definition has changed, and after a reboot. If one interface fails, the
earlier interfaces are rolled back in reverse order. Interfaces whose network namespace has disappeared are garbage
collected.
"""

import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path

import trio

from store import Store
from weave.api import codes
from weave.api.control import SecondaryInterfaceAttachment
from weave.api.errors import Conflict
from weave.clock import sleep_until_multiple_of
from weave.cni.chain import Values, build_plugin_stdin
from weave.cni.errors import CniError, ErrorCode
from weave.cni.extra import SecondaryInterfaceSpec, read_secondary_interface
from weave.cni.reading import decode_cni_config, invalid_config_error
from weave.cni.request import CniCommand, RawCniRequest, parse_cni_call
from weave.cni.result import result_to_json
from weave.cni.versions import OLDEST, supports_check
from weave.controllers.cni.delegation import run_plugin
from weave.controllers.cni.server import CniPlugin, to_cni_error
from weave.controllers.component import Component
from weave.controllers.containers.ips.leases import read_netns_inode
from weave.controllers.containers.records import ContainerLocks
from weave.controllers.containers.rollback import rollback_on_error
from weave.errors import WeaveError
from weave.hooks import AsyncHook
from weave.logs import fields
from weave.model.addresses import IPAddress
from weave.net.containers.secondary_links import SecondaryInterfaceManager
from weave.net.naming import short_id
from weave.runtimes.secondary.records import RECORDS, ContainerCniContext, SecondaryInterfaceRecord

log = logging.getLogger("weave.cni")

SWEEP_INTERVAL_S = 15.0
GRACE_S = 60.0
"""The grace period before an interface without a namespace is deleted. A slow runtime may still call DEL."""
MAX_PLUGINS = 8
"""The limit on concurrent plugin processes. Each needs several MiB, and a node may start 100 pods at once."""
HOST_NAMESPACE = "/proc/self/ns/net"
MOVE_DEVICES = ("host-device", "sriov")
"""The plugins that move an existing device into the container. Only these plugins may remove that device again."""
UseGateways = Callable[[Path, str, Sequence[IPAddress]], Awaitable[None]]


class SecondaryInterfaceController:
    """Manages the secondary interfaces of this host's containers."""

    def __init__(
        self,
        store: Store,
        builtin: Mapping[str, CniPlugin],
        use_gateways: UseGateways,
        socket: Path,
        links: SecondaryInterfaceManager,
        mount_namespace: Path | None = None,
    ) -> None:
        """`socket` is the router's API socket.

        The plugins in `builtin` run in-process. All other plugins run in `mount_namespace`, if it is set.
        """
        self.on_attached = AsyncHook[[SecondaryInterfaceRecord]]()
        """Called after `weave attach --plugin` has created an interface."""
        self._store = store
        self._builtin_plugins = builtin
        self._set_default_gateways = use_gateways
        self._control_socket = socket
        self._interface_manager = links
        self._plugin_mount_namespace = mount_namespace
        self._records: dict[tuple[str, str], SecondaryInterfaceRecord] = {}
        """The records by container and interface, in creation order."""
        self._container_locks = ContainerLocks()
        self._plugin_semaphore = trio.Semaphore(MAX_PLUGINS)
        self._delete_errors: dict[tuple[str, str], str] = {}
        """The error of each interface that could not be deleted."""
        self._orphaned_since_by_key: dict[tuple[str, str], float] = {}

    @property
    def component(self) -> Component:
        """Return the garbage collection task and the warnings that the router registers."""
        return Component(
            name="interfaces of other networks",
            restore_state=self.load_stored_records,
            tasks=(self.run_garbage_collector,),
            warnings=codes.INTERFACE_NOT_REMOVED.make_warnings_callback(self._delete_errors.values),
        )

    async def load_stored_records(self) -> None:
        """Load the stored records of the secondary interfaces after a router restart."""
        records = (await RECORDS.read(self._store)).values()
        self._records = {record.key: record for record in sorted(records, key=lambda record: record.creation_sequence)}

    def records(self) -> list[SecondaryInterfaceRecord]:
        """Return all secondary interfaces in creation order, including those whose CNI ADD or DEL has not completed."""
        return list(self._records.values())

    def attachments(self) -> list[SecondaryInterfaceAttachment]:
        """Return the API representation of the secondary interfaces whose CNI ADD has succeeded.

        The other interfaces have no MAC and no IPs yet, and the node agent would publish that in the pod's annotation.
        """
        return [record.attachment for record in self.records() if record.cni_result is not None]

    # -- ADD ------------------------------------------------------------------------------------------------------

    async def attach(self, container: str, netns: Path, description: bytes) -> SecondaryInterfaceAttachment:
        """Create a secondary interface in a container, from the JSON description in an API request."""
        [made] = await self.add(
            ContainerCniContext(container, str(netns)), [read_secondary_interface(decode_cni_config(description))]
        )
        async with rollback_on_error() as undo:
            undo.push_async_callback(self.remove, container, owner="", interface=made.spec.interface)
            await self.on_attached(made)
        return made.attachment

    async def add(
        self, target: ContainerCniContext, desired: Sequence[SecondaryInterfaceSpec]
    ) -> list[SecondaryInterfaceRecord]:
        """Create interfaces in order. If one fails, roll back the earlier interfaces in reverse order."""
        async with self._container_locks.hold(target.container), rollback_on_error() as undo:
            made = []
            for extra in desired:
                before = self._records.get((target.container, extra.interface))
                if before is not None and before.is_netns_deleted:  # the container has started again
                    await self._remove(before)
                elif before is not None:
                    raise Conflict(
                        f"{extra.interface} of container {short_id(target.container)} exists already; "
                        "detach it first, or choose another interface name"
                    )
                record = SecondaryInterfaceRecord(
                    target, extra, _require_container_netns(target.netns), self._next_creation_sequence()
                )
                if await self._interface_manager.exists(
                    Path(target.netns), extra.interface
                ):  # a rollback would delete it
                    raise Conflict(
                        f"container {short_id(target.container)} already has an interface "
                        f"{extra.interface}; choose another interface name"
                    )
                undo.push_async_callback(self._delete_leftover_interface, record)
                undo.push_async_callback(self._remove, record)
                made.append(await self._add_interface(record))
            return made

    async def _add_interface(self, record: SecondaryInterfaceRecord) -> SecondaryInterfaceRecord:
        extra = record.spec
        await self._save_record(record)
        result: Values | None = None
        for plugin in extra.plugin_chain.plugins:
            result = await self._invoke_plugin(CniCommand.ADD, record, plugin, result)
        record = record.with_cni_result(result or {})
        await self._save_record(record)
        _verify_requested_mac(record)
        if extra.gateways:
            await self._set_default_gateways(Path(record.cni_context.netns), extra.interface, extra.gateways)
        log.info(
            "created a secondary interface",
            extra=fields(
                container=record.cni_context.container,
                interface=extra.interface,
                network=extra.network,
                addresses=",".join(record.addresses),
            ),
        )
        return record

    # -- later requests -------------------------------------------------------------------------------------------

    async def remove(
        self, container: str, *, owner: str, interface: str | None = None
    ) -> list[SecondaryInterfaceRecord]:
        """Delete one interface, or all interfaces of one CNI request, newest first. Return the deleted records.

        If a deletion fails, the remaining interfaces are still deleted, and the first error is raised.
        """
        async with self._container_locks.hold(container):
            records = [
                record
                for record in reversed(self._records.values())
                if (record.cni_context.container, record.cni_context.cni_ifname) == (container, owner)
                and interface in (None, record.spec.interface)
            ]
            failures: list[WeaveError] = []
            for record in records:
                try:
                    await self._remove(record)
                except WeaveError as exc:
                    failures.append(exc)
            if failures:
                raise failures[0]
            return records

    async def run_cni_check(self, container: str, owner: str) -> None:
        """Run CNI CHECK for the interfaces of one CNI request. Raise `CniError` if a plugin's check fails."""
        for record in self.records():
            chain = record.spec.plugin_chain
            if (
                (record.cni_context.container, record.cni_context.cni_ifname) == (container, owner)
                and chain.allows_cni_check
                and supports_check(chain.cni_version or OLDEST)
            ):
                for plugin in chain.plugins:
                    await self._invoke_plugin(CniCommand.CHECK, record, plugin, record.cni_result)

    async def run_garbage_collector(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Garbage collect the interfaces whose network namespace no longer exists, until cancelled."""
        task_status.started()
        while True:
            await sleep_until_multiple_of(SWEEP_INTERVAL_S)
            for record in self._find_orphaned_records(trio.current_time()):
                try:
                    await self.remove(
                        record.cni_context.container,
                        owner=record.cni_context.cni_ifname,
                        interface=record.spec.interface,
                    )
                except WeaveError as exc:
                    log.warning(
                        "cannot delete a secondary interface of a container that has exited; retrying",
                        extra=fields(container=record.cni_context.container, reason=exc),
                    )

    def _find_orphaned_records(self, now: float) -> list[SecondaryInterfaceRecord]:
        dead = [record for record in self._records.values() if record.is_netns_deleted]
        self._orphaned_since_by_key = {record.key: self._orphaned_since_by_key.get(record.key, now) for record in dead}
        return [record for record in reversed(dead) if now - self._orphaned_since_by_key[record.key] >= GRACE_S]

    # -- one record -----------------------------------------------------------------------------------------------

    async def _remove(self, record: SecondaryInterfaceRecord) -> None:
        """Delete a secondary interface: call CNI DEL on its plugins in reverse order, then delete its stored record.

        If DEL fails, the record is kept for a retry, unless ADD never succeeded: with an invalid configuration, DEL
        would fail forever and block the removal of the container.
        """
        if record.key not in self._records:
            return
        record = self._records[record.key]
        failures: list[WeaveError] = []
        for plugin in reversed(record.spec.plugin_chain.plugins):
            try:
                await self._invoke_plugin(CniCommand.DEL, record, plugin, record.cni_result)
            except WeaveError as exc:
                failures.append(exc)
        if failures and record.cni_result is not None:
            name = record.attachment.pod or short_id(record.cni_context.container)
            self._delete_errors[record.key] = f"cannot remove an interface of container {name}: {failures[0]}"
            raise failures[0]
        if failures:
            log.warning(
                "cannot roll back a secondary interface whose creation failed",
                extra=fields(
                    container=record.cni_context.container, interface=record.spec.interface, reason=failures[0]
                ),
            )
        await self._store.commit([RECORDS.delete(record.key)])
        self._records.pop(record.key, None)
        self._delete_errors.pop(record.key, None)

    async def _delete_leftover_interface(self, record: SecondaryInterfaceRecord) -> None:
        """Delete the interface that a failed CNI ADD left behind, if the plugin's DEL did not delete it."""
        if not record.is_netns_deleted and not any(
            plugin["type"] in MOVE_DEVICES for plugin in record.spec.plugin_chain.plugins
        ):
            await self._interface_manager.delete(Path(record.cni_context.netns), record.spec.interface)

    async def _save_record(self, record: SecondaryInterfaceRecord) -> None:
        await self._store.commit([RECORDS.put(record.key, record)])
        self._records[record.key] = record

    def _next_creation_sequence(self) -> int:
        return max((record.creation_sequence for record in self._records.values()), default=0) + 1

    async def _invoke_plugin(
        self, verb: CniCommand, record: SecondaryInterfaceRecord, plugin: Values, previous: Values | None
    ) -> Values:
        """Invoke one CNI plugin. Prefix any error message with the interface name and the network name."""
        extra = record.spec
        target = record.cni_context
        stdin = build_plugin_stdin(extra.plugin_chain, plugin, extra.capability_args, extra.args, previous)
        environment = {
            "CNI_COMMAND": verb.value,
            "CNI_CONTAINERID": target.container,
            "CNI_IFNAME": extra.interface,
            "CNI_NETNS": "" if verb is CniCommand.DEL and record.is_netns_deleted else target.netns,
            "CNI_PATH": ":".join(target.cni_path),
            "CNI_ARGS": extra.cni_args_with_mac(target.cni_args),
        }
        kind = str(plugin["type"])
        try:
            if kind in self._builtin_plugins:
                return await _call_builtin_plugin(self._builtin_plugins[kind], RawCniRequest(environment, stdin))
            async with self._plugin_semaphore:
                return (
                    await run_plugin(
                        kind,
                        target.cni_path,
                        {**environment, "WEAVE_SOCKET": str(self._control_socket)},
                        stdin,
                        self._plugin_mount_namespace,
                    )
                ).values
        except WeaveError as exc:
            error = to_cni_error(exc)
            raise CniError(error.code, f"{extra.interface} in network {extra.network}: {error}", error.details) from exc


def _verify_requested_mac(record: SecondaryInterfaceRecord) -> None:
    """Raise `CniError` if the plugins ignored the requested MAC. For a pod, log a warning instead."""
    requested = record.spec.mac or record.spec.capability_args.get("mac")
    actual = record.attachment.mac
    if not requested or not actual or requested == actual.lower():
        return
    message = (
        f"the plugins of network {record.spec.network} gave {record.spec.interface} the MAC {actual} instead "
        f"of {requested}; append the plugin tuning to the configuration, or request no MAC"
    )
    if not record.cni_context.cni_ifname:
        raise invalid_config_error(message)
    log.warning("%s", message, extra=fields(container=record.cni_context.container))


def _require_container_netns(path: str) -> str:
    """Return an identifier of the network namespace at `path`; raise `CniError` if it is missing or the host's."""
    identifier = read_netns_inode(path)
    if not identifier:
        raise CniError(
            ErrorCode.UNKNOWN_CONTAINER, f"there is no network namespace at {path}; is the container running?"
        )
    if identifier == read_netns_inode(HOST_NAMESPACE):
        raise invalid_config_error(f"{path} is the host's own network namespace, not a container's")
    return identifier


async def _call_builtin_plugin(plugin: CniPlugin, request: RawCniRequest) -> Mapping[str, object]:
    call = parse_cni_call(request)
    match call.command:
        case CniCommand.ADD:
            return result_to_json(await plugin.add(call), call.conf.cni_version)
        case CniCommand.DEL:
            await plugin.delete(call)
        case _:
            await plugin.check(call)
    return {}
