"""Serve netavark's requests `create`, `setup` and `teardown` through the CNI plugin `weave-net`.

netavark leaves DNS and published ports to a plugin, so this module also registers the names and publishes the ports.
"""

import json
import logging
from collections.abc import Iterable, Iterator
from dataclasses import replace

from weave.cni import netavark
from weave.cni.netconf import NetConf
from weave.cni.plan import CniSettings, qualified
from weave.cni.reading import Fields, decode
from weave.cni.request import CniCall, RawCniRequest, Verb, read_variables
from weave.controllers.cni.server import Plugin
from weave.controllers.containers.addresses import AddressManager
from weave.controllers.containers.rollback import rollback_on_error
from weave.dns.labels import registered_name
from weave.errors import LocalError
from weave.features.podman.ports import PublishedPorts
from weave.logs import fields

log = logging.getLogger("weave.podman")


class NetavarkPlugin:
    """Handles the requests of netavark and Podman."""

    def __init__(self, host: CniSettings, net: Plugin, address_manager: AddressManager, ports: PublishedPorts) -> None:
        self._host = host
        self._net = net
        self._address_manager = address_manager
        self._ports = ports

    async def perform(self, request: RawCniRequest) -> str:
        """Handle a netavark `create`, `setup` or `teardown` request; return the output of the plugin."""
        if request.environment.get("CNI_COMMAND") == netavark.CREATE:
            return json.dumps(netavark.created_network(decode(request.stdin), self._host))
        call = read_variables(request, NetConf("", ""))
        if call.verb is Verb.ADD:
            return json.dumps(await self._setup(call, decode(request.stdin)))
        if call.verb is not Verb.DEL:
            raise LocalError(f"the netavark plugin does not support the CNI command {call.verb.value}")
        await self._net.delete(call)
        await self._ports.publish(call.container, call.interface, ())
        return ""

    async def _setup(self, call: CniCall, request: Fields) -> dict[str, object]:
        network = netavark.read_network(request.fields("network"), self._host)
        mappings = () if network.is_internal else netavark.read_port_mappings(request)
        bridge = await self._address_manager.bridge_address() if self._host.domain else None
        conf = netavark.netconf_of(request, network, self._host, None if bridge is None else bridge.ip)
        call = replace(call, conf=replace(conf, aliases=tuple(self._valid(netavark.names_of(request, network)))))
        async with rollback_on_error() as undo:
            result = await self._net.add(call)
            undo.push_async_callback(self._net.delete, call)
            await self._ports.publish(call.container, call.interface, mappings)
        return netavark.status_block(result, network)

    def _valid(self, names: Iterable[str]) -> Iterator[str]:
        """Yield the names that weave DNS can register. Podman accepts container names that are not valid in DNS."""
        for name in names if self._host.domain else ():
            try:
                yield registered_name(qualified(name, self._host.domain), self._host.domain)
            except LocalError as exc:
                log.warning("cannot register a name of a Podman container in DNS", extra=fields(name=name, reason=exc))
