"""Build the VIP feature: the election and `weave drain`."""

from collections.abc import Mapping

import trio

from weave.controllers.component import Component, Feature
from weave.controllers.router_core import RouterCore
from weave.model.addresses import IPAddress, is_address, parse_address
from weave.model.names import PeerName
from weave.traffic.vip import routes
from weave.traffic.vip.connections.snat_hosts import SnatHostMonitor
from weave.traffic.vip.controller import VipController
from weave.traffic.vip.drain import HostDrainController
from weave.traffic.vip.kernel.reverse_path import RpFilterRuleController


class VipFeature:
    """Owns the controllers for the VIP election and the host drain.

    The features for services and egress IPs request their VIPs from the attribute `controller`.
    """

    def __init__(self, core: RouterCore) -> None:
        settings = core.settings
        self.controller = VipController(
            settings, core.mesh, core.presence, core.exposure, core.synced, core.hosts.directory
        )
        core.hosts.on_protected_addresses.subscribe(self.protect_addresses)
        self.drain = HostDrainController(core.mirrored_store, self.controller)
        self.drain.on_drain_changed.subscribe(core.vip_gateways.set_drained)
        self._core = core
        self.snat_hosts = SnatHostMonitor(core.presence, self.controller.handover, self._find_hosts_by_address)
        self.components = (
            self.drain.component,
            self.controller.handover.component,
            self.controller.component,
            self.snat_hosts.component,
            Component(name="imported connections", tasks=(self._scan_after_sync,)),
            RpFilterRuleController(
                settings.bridge, settings.container_ranges, self.controller, core.vip_gateways
            ).component,
        )

    def prepare_stop(self, is_restart: bool) -> None:
        """Choose the VIPs that stay on this host after the shutdown. All others are handed over."""
        self.controller.keep_vips_at_shutdown(self.controller.requested_vips() if is_restart else ())

    def protect_addresses(self, users: Mapping[IPAddress, str]) -> None:
        """Keep VIPs off these addresses, and off the API server's address if the router runs in a pod."""
        api_server = self._core.settings.kubernetes_service_host or ""
        if is_address(api_server):
            users = {parse_address(api_server): "the Kubernetes API server", **users}
        self.controller.set_protected_addresses(users)

    def _find_hosts_by_address(self) -> dict[IPAddress, PeerName]:
        """Return the addresses to which other hosts may SNAT: those of their bridges, and of their NICs."""
        hosts = {
            parse_address(text): peer.name
            for peer in self._core.mesh.core.peers()
            for text in filter(is_address, peer.addresses)
        }
        return hosts | {
            address.ip: endpoint.peer
            for endpoint in self._core.link_manager.endpoints()
            if endpoint.peer is not None
            for address in endpoint.addresses
        }

    async def _scan_after_sync(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Find the connections that the previous router process has imported on an ingress host."""
        task_status.started()
        is_ingress_host = bool(self.controller.owned_vips() or self._core.settings.bgp_peers)
        await self._core.synced.wait()
        if is_ingress_host:
            self.snat_hosts.scan()


def build(core: RouterCore) -> Feature[VipFeature]:
    """Build the VIP election and `weave drain`."""
    vips = VipFeature(core)
    return Feature(
        name="VIPs",
        controller=vips,
        parts=vips.components,
        api_operations=routes.api_operations(vips.drain),
        report_rows=lambda: {"Outside": vips.controller.vip_reports(), "Drained": vips.controller.drained_hosts()},
        prepare_stop=vips.prepare_stop,
    )
