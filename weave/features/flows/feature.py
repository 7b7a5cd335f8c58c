"""Register the flow counters with the router."""

from weave.controllers.component import Feature, Stage
from weave.controllers.router_core import RouterCore
from weave.defaults import NPC_SOCKET_NAME
from weave.dns.labels import reverse_name_of
from weave.features.flows import routes
from weave.features.flows.cache.controller import FlowCacheController
from weave.features.flows.collector import FlowCollector, flow_snapshot_path
from weave.features.flows.controller import COUNTS_FLOWS, FlowController
from weave.features.flows.endpoints import EndpointNameResolver
from weave.features.flows.history_file import FlowHistoryFile, history_path
from weave.features.flows.probe_store import StoredProbeLog
from weave.traffic.services.controller import ServiceController


def build(core: RouterCore, services: ServiceController, cache: FlowCacheController) -> Feature[FlowController]:
    """Build the controller of `weave flows`, and its collector unless flows are disabled."""
    settings = core.settings
    collector = None if settings.no_flows else _build_collector(core, cache)
    flows = FlowController(
        core.mesh,
        settings.nickname,
        collector,
        settings.dns_domain,
        services.status.reports,
        StoredProbeLog(settings.socket),
    )
    return Feature(
        name="flows",
        stage=Stage.AFTER_LINKS,
        controller=flows,
        parts=(flows.component,),
        api_operations=routes.api_operations(flows),
        capabilities={COUNTS_FLOWS: not settings.no_flows},
    )


def _build_collector(core: RouterCore, cache: FlowCacheController) -> FlowCollector:
    settings = core.settings
    endpoint_names = _build_endpoint_name_resolver(core)
    dns_interceptor = core.networks.dns_interceptor
    dns_interceptor.on_resolved.subscribe(endpoint_names.dns_names.add)
    collector = FlowCollector(
        endpoint_names=endpoint_names,
        endpoints=core.all_endpoints,
        changes=core.endpoint_watch,
        nickname=settings.nickname,
        file=flow_snapshot_path(settings.socket),
        history_file=FlowHistoryFile(history_path(settings.database_path), settings.nickname),
        policy_socket=settings.socket.with_name(NPC_SOCKET_NAME),
        fetch_dns_names=dns_interceptor.fetch_resolved_names,
        take_cached_bytes=cache.take_byte_counts,
    )
    tracker = core.foreign_interfaces

    def sync_foreign_interfaces() -> None:
        attachments = core.containers.attachments() if tracker.interfaces else ()
        collector.set_foreign_interfaces(tracker.interfaces, attachments)

    tracker.on_interfaces_changed.subscribe(sync_foreign_interfaces)
    core.component_registry.on_containers_changed.subscribe(sync_foreign_interfaces)
    return collector


def _build_endpoint_name_resolver(core: RouterCore) -> EndpointNameResolver:
    ranges, domain = core.settings.ipalloc_range, core.settings.dns_domain
    if (records := core.record_store) is None:
        return EndpointNameResolver(ranges, domain, None)
    names = EndpointNameResolver(
        ranges, domain, records.names, lambda address: records.joined.reverse_lookup(reverse_name_of(address))
    )
    records.on_named.subscribe(names.invalidate_names)
    return names
