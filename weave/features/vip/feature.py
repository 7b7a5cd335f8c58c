"""Build the VIP feature: the election and `weave drain`."""

import os
from collections.abc import Collection, Mapping

from weave.addresses import IPAddress, is_address, parse_address
from weave.controllers.component import Feature
from weave.controllers.router_core import RouterCore
from weave.features.vip import routes
from weave.features.vip.controller import VipController
from weave.features.vip.drain import HostDrainController
from weave.features.vip.reverse_path import RpFilterRuleController
from weave.hooks import AsyncHook, QueryHook


class VipFeature:
    """Owns the controllers for the VIP election and the host drain.

    The features for services and egress IPs request their VIPs from the attribute `controller`.
    """

    def __init__(self, core: RouterCore) -> None:
        settings, mesh, me = core.settings, core.mesh, core.local_peer
        self.controller = VipController(settings, mesh, me, core.exposure, core.synced)
        self.drain = HostDrainController(core.mirrored_store, self.controller, settings.nickname)
        self.find_vips_with_backend = QueryHook[[Collection[IPAddress]], frozenset[IPAddress]]()
        """Returns the VIPs that have a backend on this host, whose containers have the given IPs."""
        self.wait_for_dnat_rules = AsyncHook[[]]()
        self.components = (
            self.drain.component,
            self.controller.handover.component,
            self.controller.component,
            RpFilterRuleController(settings.bridge, settings.container_ranges, self.controller).component,
        )

    def prepare_stop(self, is_restart: bool) -> None:
        """Choose the VIPs that stay on this host after the shutdown. All others are handed over."""
        self.controller.keep_vips_at_shutdown(self.controller.requested_vips() if is_restart else ())

    def protect_addresses(self, users: Mapping[IPAddress, str]) -> None:
        """Keep VIPs off these addresses, and off the API server's address if the router runs in a pod."""
        api_server = os.environ.get("KUBERNETES_SERVICE_HOST", "")
        if is_address(api_server):
            users = {parse_address(api_server): "the Kubernetes API server", **users}
        self.controller.set_protected_addresses(users)

    def advertised_vips(self, local_containers: Collection[IPAddress]) -> frozenset[IPAddress]:
        """Return the VIPs to advertise by BGP: VIPs that have a local backend and no eligible owner."""
        return self.controller.bgp_eligible_vips() & self._vips_with_local_backend(local_containers)

    def draining_vips(self, local_containers: Collection[IPAddress]) -> frozenset[IPAddress]:
        """Return the VIPs that have a local backend while this host is drained, and so is not eligible for them."""
        return self._vips_with_local_backend(local_containers) if self.drain.is_drained else frozenset()

    def _vips_with_local_backend(self, local_containers: Collection[IPAddress]) -> frozenset[IPAddress]:
        return frozenset[IPAddress]().union(*self.find_vips_with_backend.all_results(local_containers))

    async def wait_until_ready(self) -> None:
        """Wait until `advertised_vips` reflects all currently requested VIPs."""
        await self.controller.wait_until_claims_published()
        await self.wait_for_dnat_rules()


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
