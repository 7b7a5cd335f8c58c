"""The plugin `weave-ipam`: allocate addresses from weave's range for interfaces that another plugin creates."""

from weave.cni import plan
from weave.cni.errors import CniError, ErrorCode
from weave.cni.plan import RouterCniSettings
from weave.cni.reading import invalid_config_error
from weave.cni.request import CniCall
from weave.cni.result import CniResult, ResultAddress
from weave.controllers.cni.net import raise_gc_failures, require_attachments_to_keep
from weave.controllers.cni.readiness import CniAddPreconditions
from weave.controllers.containers.ips.addresses import AddressManager
from weave.controllers.containers.ips.leases import IpamLease, IpamLeases, read_netns_inode
from weave.controllers.containers.records import ipam_owner_id
from weave.errors import WeaveError
from weave.model.addresses import IPAddress


class IpamPlugin:
    """Handles the CNI requests for `weave-ipam`."""

    def __init__(
        self,
        *,
        host: RouterCniSettings,
        address_manager: AddressManager,
        leases: IpamLeases,
        readiness: CniAddPreconditions,
    ) -> None:
        self._settings = host
        self._address_manager = address_manager
        self._leases = leases
        self._cni_add_preconditions = readiness

    async def add(self, call: CniCall) -> CniResult:
        """Allocate addresses; return the existing addresses if the interface already has some."""
        conf = call.conf
        lease = IpamLease(call.container, call.interface, conf.name, call.netns, read_netns_inode(call.netns))
        allocated = await self._leases.acquire(lease, plan.build_address_requests(call, self._settings))
        gateways: dict[int, IPAddress] = {gateway.version: gateway for gateway in conf.ipam.gateways}
        if conf.bridge == self._settings.bridge:
            bridge = await self._address_manager.ensure_bridge_ip()
            if bridge is not None:
                gateways.setdefault(bridge.version, bridge.ip)
        return CniResult(
            addresses=tuple(ResultAddress(address, gateways.get(address.version)) for address in allocated),
            routes=conf.ipam.routes or (),
            dns=conf.dns,
        )

    async def delete(self, call: CniCall) -> None:
        """Handle CNI DEL: release the addresses of the container interface, if it has any."""
        await self._leases.release(call.container, call.interface)

    async def check(self, call: CniCall) -> None:
        """Raise `CniError` if none of the addresses in prevResult is allocated to the interface."""
        if call.conf.previous_result is None:
            raise invalid_config_error("prevResult is missing: CHECK requires the result of ADD")
        allocated = set(self._address_manager.lookup(ipam_owner_id(call.container, call.interface), None))
        expected = {address.cidr for address in call.conf.previous_result.addresses}
        if not self._leases.has_lease(call.container, call.interface) or not allocated & expected:
            raise CniError(
                ErrorCode.DIFFERENT,
                f"none of the addresses in prevResult is allocated to {call.interface} of container {call.container}",
            )

    async def garbage_collect(self, call: CniCall) -> None:
        """Handle CNI GC: release the addresses of this network's stale attachments."""
        valid = require_attachments_to_keep(call)
        failures = []
        for lease in self._leases.list_by_network(call.conf.name):
            if lease.key not in valid:
                try:
                    await self._leases.release(*lease.key)
                except WeaveError as exc:
                    failures.append(f"{lease.container} {lease.interface}: {exc}")
        raise_gc_failures(failures)

    async def status(self, call: CniCall) -> None:  # noqa: ARG002 - required by the Plugin protocol
        """Handle CNI STATUS: raise `CniError` if the plugin is not ready for ADD."""
        await self._cni_add_preconditions.require_ready(allocates=True)
