"""The CNI plugin `weave-net`: it creates the weave interface, then the pod's secondary interfaces.

The runtime sees only the first interface. CNI ADD stores a record of each secondary interface, so that CNI DEL can
delete them along with the first interface.
"""

import json
from collections.abc import Mapping
from dataclasses import replace

from weave.cni.reading import JsonFields, decode_cni_config
from weave.cni.request import CniCall, parse_cni_call
from weave.cni.result import CniResult, read_result
from weave.cni.selections import MAIN_INTERFACE
from weave.controllers.cni.net import raise_gc_failures
from weave.controllers.cni.server import CniPlugin
from weave.controllers.containers.rollback import rollback_on_error
from weave.errors import WeaveError
from weave.runtimes.secondary.controller import SecondaryInterfaceController
from weave.runtimes.secondary.pods import PodNetworkSelectionStore
from weave.runtimes.secondary.records import PLUGIN_DIRECTORIES, ContainerCniContext


class PodCniPlugin:
    """Handles the CNI requests for all interfaces of a container."""

    def __init__(
        self, weave: CniPlugin, secondary_interfaces: SecondaryInterfaceController, pods: PodNetworkSelectionStore
    ) -> None:
        """`weave` is the plugin that creates the weave interface."""
        self._weave_plugin = weave
        self._secondary_interfaces = secondary_interfaces
        self._pod_selections = pods

    async def add(self, call: CniCall) -> CniResult:
        """Run CNI ADD for all interfaces and return the primary interface's result. Roll back on failure."""
        selection = await self._pod_selections.wait_for_selection(call.cni_args)
        if call.interface == MAIN_INTERFACE:  # Multus also calls this plugin for secondary interfaces
            call = _apply_config_overrides(call, selection.cni_overrides)
        selected = selection.interfaces
        if not selected:
            return await self._weave_plugin.add(call)
        if selected[0].interface == call.interface:  # another default network replaces weave
            made = await self._secondary_interfaces.add(_build_interface_target(call), selected)
            return read_result(JsonFields(made[0].cni_result or {}))
        async with rollback_on_error() as undo:
            result = await self._weave_plugin.add(call)
            undo.push_async_callback(self._weave_plugin.delete, call)
            await self._secondary_interfaces.add(_build_interface_target(call), selected)
        return result

    async def delete(self, call: CniCall) -> None:
        """Run CNI DEL for all interfaces, the weave interface last. Continue after a failure, and raise at the end."""
        failure: WeaveError | None = None
        try:
            await self._secondary_interfaces.remove(call.container, owner=call.interface)
        except WeaveError as exc:
            failure = exc
        await self._weave_plugin.delete(call)
        if failure is not None:
            raise failure

    async def check(self, call: CniCall) -> None:
        """Compare all interfaces with the results of ADD."""
        if not self._is_primary_interface_delegated(call):
            await self._weave_plugin.check(call)
        await self._secondary_interfaces.run_cni_check(call.container, call.interface)

    async def garbage_collect(self, call: CniCall) -> None:
        """Run CNI GC: delete the interfaces of all attachments that the runtime no longer lists as valid."""
        valid = call.conf.valid_attachments
        if valid is None:
            return await self._weave_plugin.garbage_collect(call)  # which rejects the request
        failures = []
        records = [
            record
            for record in self._secondary_interfaces.records()
            if record.cni_context.cni_network_name == call.conf.name
        ]
        for container, owner in sorted(
            {(record.cni_context.container, record.cni_context.cni_ifname) for record in records} - valid
        ):
            try:
                await self._secondary_interfaces.remove(container, owner=owner)
            except WeaveError as exc:
                failures.append(str(exc))
        kept = frozenset(record.key for record in self._secondary_interfaces.records())
        try:
            await self._weave_plugin.garbage_collect(
                replace(call, conf=replace(call.conf, valid_attachments=valid | kept))
            )
        except WeaveError as exc:
            failures.append(str(exc))
        return raise_gc_failures(failures)

    async def status(self, call: CniCall) -> None:
        """Handle CNI STATUS: raise `CniError` if the plugin is not ready for ADD."""
        await self._weave_plugin.status(call)

    def _is_primary_interface_delegated(self, call: CniCall) -> bool:
        return any(record.key == (call.container, call.interface) for record in self._secondary_interfaces.records())


def _apply_config_overrides(call: CniCall, keys: Mapping[str, object]) -> CniCall:
    """Merge the `ipam`, `runtimeConfig` and label settings in `keys` into the configuration of a CNI request.

    In `runtimeConfig`, the container runtime's values take precedence. In `ipam`, the values in `keys` do.
    """
    if not keys:
        return call
    conf = decode_cni_config(call.raw_request.stdin)
    more = JsonFields(keys)
    merged: dict[str, object] = {
        **conf.values,
        "ipam": {**conf.get_object("ipam").values, **more.get_object("ipam").values},
        "runtimeConfig": {**more.get_object("runtimeConfig").values, **conf.get_object("runtimeConfig").values},
    }
    labels = more.get_object("args").get_object("cni").get_objects("labels")
    if labels:
        args = conf.get_object("args").get_object("cni")
        merged["args"] = {
            **conf.get_object("args").values,
            "cni": {**args.values, "labels": [label.values for label in (*labels, *args.get_objects("labels"))]},
        }
    return parse_cni_call(replace(call.raw_request, stdin=json.dumps(merged).encode()))


def _build_interface_target(call: CniCall) -> ContainerCniContext:
    """Return the container and CNI parameters for secondary interfaces, with `IgnoreUnknown` set in `CNI_ARGS`."""
    args = call.raw_request.environment.get("CNI_ARGS", "")
    return ContainerCniContext(
        call.container,
        call.netns,
        call.interface,
        call.conf.name,
        tuple(dict.fromkeys((*call.cni_path, *PLUGIN_DIRECTORIES))),
        args if "IgnoreUnknown" in call.cni_args else f"IgnoreUnknown=1;{args}",
    )
