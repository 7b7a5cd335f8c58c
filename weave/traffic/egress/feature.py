"""Register egress IPs with the router."""

from dataclasses import replace
from functools import partial

import trio

from weave.controllers.component import Component
from weave.controllers.router_core import RouterCore
from weave.controllers.synced import InitialGossipSync
from weave.traffic.egress import routes
from weave.traffic.egress.clients import EgressClientTracker
from weave.traffic.egress.container_routing import ContainerRoutingController
from weave.traffic.egress.controller import EgressController
from weave.traffic.egress.host_routing import HostRoutingController
from weave.traffic.egress.planner import EgressPlanner
from weave.traffic.egress.reroute import ContainerRerouter
from weave.traffic.egress.rule_store import EgressRuleStore
from weave.traffic.egress.table_controller import EGRESS_CONTAINER, EgressTableController
from weave.traffic.vip.controller import VipController
from weave.traffic.vip.feature import VipFeature


def build(core: RouterCore, vips: VipFeature) -> Component:
    """Build the egress controller, which requests its egress IPs from `vips`."""
    core.address_manager.reserve_owner_id(EGRESS_CONTAINER, "is the egress gateway; use `weave egress`")
    settings, attachments = core.settings, core.containers.attachments
    rules = EgressRuleStore(
        core.mesh, core.local_peer, core.state_store, settings.socket, is_state_outdated=core.state.origin.is_outdated
    )
    rules.on_selectors_changed.subscribe(lambda keys: core.selector_keys.set_feature_keys("egress", keys))
    clients = EgressClientTracker(
        rules, core.endpoint_publisher, core.link_manager.endpoints, attachments, core.foreign_interfaces
    )
    planner = EgressPlanner(
        settings,
        clients=clients,
        mesh=core.mesh,
        datapath=core.datapath,
        vips=vips.controller,
        presence=core.presence,
        hosts=core.hosts.directory,
    )
    tables = _build_tables(core, rules, clients, planner, vips.controller)
    host_routing = HostRoutingController(
        settings.bridge,
        tables=tables,
        clients=clients,
        datapath=core.datapath,
        exposure=core.exposure,
        vips=vips.controller,
        gateways=core.vip_gateways,
    )
    rerouter = ContainerRerouter(core.address_manager.ensure_bridge_ip)
    routing = ContainerRoutingController(tables, clients, rerouter, attachments)
    egress = EgressController(
        settings,
        rules=rules,
        clients=clients,
        planner=planner,
        tables=tables,
        routing=routing,
        hosts=core.hosts.directory,
        mesh=core.mesh,
        vips=vips.controller,
    )
    return replace(
        egress.component,
        tasks=(
            tables.managed.run,
            routing.reconciler.run,
            host_routing.client_routes.run,
            host_routing.source_routing.run,
            tables.inbound_restorer.reconciler.run,
            rules.expire_provisional_rules,
            partial(_run_after_sync, core.synced, tables, rules),
        ),
        api_operations=routes.api_operations(egress),
        report_rows=lambda: {"Egress": egress.reports()},
    )


def _build_tables(
    core: RouterCore, rules: EgressRuleStore, clients: EgressClientTracker, planner: EgressPlanner, vips: VipController
) -> EgressTableController:
    tables = EgressTableController(
        rules=rules,
        clients=clients,
        planner=planner,
        synced=core.synced,
        endpoint_publisher=core.endpoint_publisher,
        vips=vips,
        gateways=core.vip_gateways,
        attachments=core.containers.attachments,
    )
    core.datapath.restore_table_before_snat(tables.managed)
    core.presence.on_changed.subscribe(tables.trigger_reconcile)
    core.hosts.directory.on_matches_changed.subscribe(tables.trigger_reconcile)
    return tables


async def _run_after_sync(
    synced: InitialGossipSync, tables: EgressTableController, rules: EgressRuleStore, task_status: trio.TaskStatus[None]
) -> None:
    task_status.started()
    await synced.wait()
    tables.trigger_reconcile()
    await rules.compaction.run()
