"""The composition root: build the features on the router's core, list all components, and start them."""

import secrets
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import trio

from weave.api import codes
from weave.api.control import Invitation
from weave.api.diagnosis.subjects import Evaluation
from weave.api.report import MODE_SLEEVE, Report
from weave.controllers.cni.server import CniServer
from weave.controllers.component import (
    Component,
    Stage,
    in_start_order,
    restore_component_states,
    start_component_tasks,
)
from weave.controllers.containers.runtime_labels import build_ignored_label_component
from weave.controllers.names import former_addresses
from weave.controllers.names import routes as name_routes
from weave.controllers.networks import routes as network_routes
from weave.controllers.report_rows import DnsRecordRowCache
from weave.controllers.router_core import RouterCore
from weave.diagnosis import feature as diagnosis
from weave.errors import LocalError
from weave.features.clusters import feature as clusters
from weave.features.clusters.exports import feature as exports
from weave.features.flows import feature as flows
from weave.features.flows.cache import feature as flow_cache
from weave.features.guest_bridges import feature as guest_bridges
from weave.features.guest_bridges.controller import bridges_filtered_by_weave
from weave.features.notify import feature as notify
from weave.features.policy.policy_guard import feature as policy_guard
from weave.features.policy.policy_rollback import feature as policy_rollback
from weave.features.policy.policy_set import feature as policy_set
from weave.features.revocation import feature as revocation
from weave.mesh.keys.invitations import JOIN_PREVIEW, TOKEN_BYTES, make_token
from weave.mesh.limits import FLOOR_DELAY_S
from weave.router.invitation import build_invitation, build_join_settings, public_join_settings
from weave.router.metrics import datapath_metrics, mesh_metrics, sleeve_metrics
from weave.router.status_report import status_report
from weave.runtimes.docker import feature as docker
from weave.runtimes.podman import feature as podman
from weave.runtimes.published_ports import feature as published_ports
from weave.runtimes.secondary import feature as networks
from weave.traffic.bgp import feature as bgp
from weave.traffic.egress import feature as egress
from weave.traffic.external_ips import feature as external_ips
from weave.traffic.load_balancers import feature as load_balancers
from weave.traffic.services import feature as services
from weave.traffic.sites import feature as sites
from weave.traffic.via import feature as via
from weave.traffic.vip import feature as vip

if TYPE_CHECKING:
    from weave.diagnosis.service import DiagnosisService
    from weave.features.revocation.gate import RevocationAdmissionPolicy

REPUBLISH_TIMEOUT_S = 60.0
"""The longest time for which a starting router keeps the gossip entries of its previous process."""
SWEEP_MARGIN_S = 1.0
"""The time for the components that publish their entries as soon as the sync ends."""


class RouterComponents:
    """Owns the features of a running router."""

    def __init__(
        self,
        core: RouterCore,
        gate: RevocationAdmissionPolicy | None,
        restart: Callable[[str], None],
        restart_after_upgrade: Callable[[], Awaitable[None]],
    ) -> None:
        self.core = core
        self.is_ready = False
        self._dns_record_rows = DnsRecordRowCache()
        self._features = (
            guest_bridges.build(core),
            guard := policy_guard.build(core),
            vips := vip.build(core),
            dnat := external_ips.build(core, vips.controller),
            kubernetes := load_balancers.build(core, vips.controller, dnat.controller),
            balancer := services.build(core, vips.controller, dnat.controller),
            egress.build(core, vips.controller),
            bgp.build(core, vips.controller, balancer.controller, dnat.controller, kubernetes.controller),
            policies := policy_set.build(core, guard.controller.is_npc_required),
            secondary := networks.build(core),
            ports := published_ports.build(core),
            netavark := podman.build(core, ports.controller, restart_after_upgrade),
            joined := clusters.build(
                core, balancer.controller, secondary.controller.pods, restart, self.create_invitation
            ),
            exports.build(core, joined.controller, balancer.controller),
            revocations := revocation.build(core, gate, joined.controller),
            cache := flow_cache.build(core),
            counters := flows.build(core, balancer.controller, cache.controller),
            checks := diagnosis.build(core, self.report, counters.controller, secondary.controller.interfaces),
            policy_rollback.build(core, policies.controller, restart_after_upgrade),
            self._container_runtimes_component(),
            engine := docker.build(core, secondary.controller.interfaces, balancer.controller, ports.controller),
            via.build(core, balancer.controller),
            sites.build(core, balancer.controller, vips.controller),
            notify.build(core, self.report, self._evaluate_network, vips.controller.controller.drained_peers),
        )
        self.cni = CniServer(secondary.controller.cni_plugins, core.spool.drop_spooled_del, netavark.controller)
        self.secondary_interfaces = secondary.controller.interfaces
        self.pod_interfaces = secondary.controller.pods
        self.clusters = joined.controller
        self.flows = counters.controller
        self.docker = engine.controller
        self._diagnosis = checks.controller
        self._revocations = revocations.controller
        core.mesh.join_settings_hook.subscribe(self._encode_join_settings)
        core.mesh.hello_features_hook.subscribe(self._encode_public_join_settings)

    @property
    def diagnosis(self) -> DiagnosisService:
        """Return the service behind `weave check` and `weave trace`, which is loaded on first use."""
        return self._diagnosis.load()

    def report(self) -> Report:
        """Return the router's status report."""
        return status_report(self.core, self._dns_record_rows, is_ready=self.is_ready)

    def create_invitation(self) -> Invitation:
        """Create a one-time token with which a new host can join the network.

        Fail if only members may join, or if the network's password cannot be written to a password file.
        """
        if self.core.settings.admits_only_members:
            raise LocalError("this cluster admits only its nodes; to add other hosts, create the Secret weave-password")
        mesh = self.core.mesh
        token = make_token(secrets.token_bytes(TOKEN_BYTES))
        mesh.join_settings_hook.first_result()
        mesh.invitations.add_token(token, trio.current_time())
        return build_invitation(self.core.settings, mesh.core.peers(), token)

    def set_ready(self, is_ready: bool) -> None:
        """Set whether the router reports that it is ready for requests."""
        self.is_ready = is_ready

    async def start(self, nursery: trio.Nursery, host_lock: Component) -> None:
        """Recover the stored state and start every component."""
        core = self.core
        staged = in_start_order([replace(host_lock, stage=Stage.BEFORE_MESH), *_core_components(core), *self._features])
        base = [component for stage, component in staged if stage <= Stage.MESH]
        others = [component for stage, component in staged if stage > Stage.MESH]
        for component in (*base, *others):
            core.component_registry.add(component)
        core.mesh.core.add_features(core.component_registry.capabilities())
        started_at = trio.current_time()
        core.mesh.core.schedule_stale_entry_sweep(started_at + REPUBLISH_TIMEOUT_S)
        await restore_component_states(base)
        await start_component_tasks(nursery, base)
        core.dial_configured_peers()
        await restore_component_states(others)
        if core.datapath.is_bridge_new:  # after a boot, the entries of the previous process describe nothing
            for mesh in filter(None, (core.mesh, core.inter_cluster)):
                mesh.schedule_stale_entry_sweep(trio.current_time())
        core.notify_peers_changed()
        await start_component_tasks(nursery, others)
        nursery.start_soon(_schedule_stale_gossip_sweep, core, started_at)
        nursery.start_soon(core.networks.dns_interceptor.replace_previous_state)

    def prepare_stop(self, *, is_restart: bool) -> None:
        """Announce the stop, and choose the VIPs and BGP routes that stay with this host while no router runs.

        Keep no VIP or route if a link uses a sleeve (the userspace tunnel) that stops with the router's pod, because
        the backends on that peer would be unreachable.
        """
        core = self.core
        is_in_pod = core.settings.is_in_pod
        core.presence.announce_stop(is_restart=is_restart or is_in_pod)  # Kubernetes starts the router again
        loses_sleeve = is_in_pod and not core.settings.standalone_sleeve
        if not (loses_sleeve and any(link.mode == MODE_SLEEVE for link in core.link_manager.links)):
            core.component_registry.prepare_stop(is_restart=is_restart)

    async def _evaluate_network(self) -> Evaluation:
        return await self.diagnosis.evaluate_network()

    def _container_runtimes_component(self) -> Component:
        async def run_spooled_requests(task_status: trio.TaskStatus[None]) -> None:
            await self.core.spool.run(self.cni, task_status=task_status)

        async def remove_docker_networks(force: bool) -> list[str]:
            if self.docker is None:
                return []
            harms_guests = bool(bridges_filtered_by_weave(self.core.settings))
            return await self.docker.remove_networks(force=force, including_gateway=harms_guests)

        return Component(
            name="container runtimes",
            stage=Stage.AFTER_LINKS,
            tasks=(run_spooled_requests,),
            api_operations=network_routes.api_operations(self.core.networks.network_reports, remove_docker_networks),
        )

    def _encode_public_join_settings(self) -> dict[str, bytes] | None:
        is_inviting = self.core.mesh.invitations.valid_psks(trio.current_time())
        return {JOIN_PREVIEW: public_join_settings(self.core.settings).encode()} if is_inviting else None

    def _encode_join_settings(self) -> bytes:
        passwords = () if self._revocations is None else self._revocations.accepted_passwords
        settings = replace(self.core.settings, passwords=passwords)
        return build_join_settings(settings, self.core.mesh.core.peers()).encode()


def _external_name_components(core: RouterCore) -> Sequence[Component]:
    names = core.external_names
    return () if names is None else (replace(names.component, api_operations=name_routes.api_operations(names)),)


def _core_components(core: RouterCore) -> Sequence[Component]:
    """Return the components that every router runs."""
    mesh = (
        Component(
            name="disk",
            tasks=(core.store_writer.reconciler.run,),
            warnings=codes.STATE_NOT_STORED.make_warnings_callback(lambda: core.state_store.write_errors),
        ),
        core.encryption_component,
        core.ipam_controller.component,
        former_addresses.build_stale_address_cleanup(core.settings),
        None if core.name_servers is None else core.name_servers.component,
        Component(name="mesh", tasks=(core.mesh.run,), metrics=partial(mesh_metrics, core.mesh)),
        Component(name="announcements", tasks=(core.endpoint_publisher.reconciler.run,)),
    )
    containers = (
        core.name_registrar.component,
        *_external_name_components(core),
        core.kube_service_dns.component,
        core.networks.registry.component,
        core.networks.component,
        core.sibling_subnets.component,
        core.host_exposure_component,
        Component(name="kernel", tasks=(core.datapath.run,), metrics=partial(datapath_metrics, core.datapath)),
        core.containers_component,
        core.address_claims.component,
        core.selector_keys.component,
        build_ignored_label_component(core.containers),
        core.networks.isolation.component,
        core.vip_gateways.component,
        Component(
            name="weave-ipam leases",
            restore_state=core.leases.load_stored_leases,
            tasks=(core.leases.garbage_collector.run,),
        ),
    )
    links = (
        core.link_manager.component,
        None if core.members_file is None else core.members_file.component,
        None if core.member_admission is None else core.member_admission.component,
        Component(name="proof of plain VXLAN", tasks=(core.vxlan_prober.run,)),
        core.direct_routing_component,
        core.multicast.component,
        Component(
            name="sleeve",
            tasks=(core.sleeve.run,),
            metrics=partial(sleeve_metrics, core.sleeve),
            warnings=codes.SLEEVE_FAILED.make_warnings_callback(lambda: [core.sleeve.failure]),
        ),
        Component(
            name="routes",
            tasks=(core.range_watch.reconciler.run,),
            warnings=codes.RANGE_OVERLAPS_ROUTE.make_warnings_callback(lambda: core.range_watch.warnings),
        ),
    )
    return (
        Component(name="control plane", stage=Stage.MESH, parts=[*filter(None, mesh)]),
        replace(core.foreign_interfaces.component, stage=Stage.BEFORE_CONTAINERS),  # before the policy guard
        replace(core.synced.component, stage=Stage.BEFORE_CONTAINERS),
        replace(core.presence.component, stage=Stage.BEFORE_CONTAINERS),
        core.hosts.recovery_component,
        core.hosts.component,
        Component(name="local containers", stage=Stage.CONTAINERS, parts=containers),
        Component(name="tunnels", stage=Stage.LINKS, parts=[*filter(None, links)]),
    )


async def _schedule_stale_gossip_sweep(core: RouterCore, started_at: float) -> None:
    """Keep the gossip entries of the previous router process until this process has published its own.

    Otherwise, after a slow start, peers would remove this host's backends and elect other owners for its VIPs.
    """
    with trio.move_on_at(started_at + REPUBLISH_TIMEOUT_S):
        await core.synced.wait()
        await core.component_registry.wait_until_published()
        core.mesh.schedule_stale_entry_sweep(max(started_at + FLOOR_DELAY_S, trio.current_time() + SWEEP_MARGIN_S))
