"""Assemble the status report from the rows of the controllers and the features."""

import trio

from weave import __version__
from weave.api.diagnosis.absence import defer_fix
from weave.api.report import Report
from weave.controllers.report_rows import DnsRecordRowCache
from weave.controllers.router_core import RouterCore
from weave.router import report


def status_report(core: RouterCore, name_rows: DnsRecordRowCache, *, is_ready: bool) -> Report:
    """Return the router's status report."""
    now = trio.current_time()
    nicknames = core.mesh.core.nicknames()
    mtu = core.datapath.mtu
    tunnels = {} if core.secure_links is None else core.secure_links.tunnel_qualities()
    stored_nicknames, unreachable = core.hosts.nicknames(), core.hosts.list_unreachable_nicknames()
    rings = [] if core.ipam is None else [report.ipam_report(view, stored_nicknames) for view in core.ipam.views()]
    return {
        "Ready": is_ready,
        "Version": __version__,
        "Router": report.router_report(
            core.settings,
            core.mesh,
            core.link_manager,
            core.presence.current,
            name=core.local_peer,
            uid=core.mesh_instance_id,
            mtu=mtu,
            refused=core.component_registry.rejected_message_counts(),
            warnings=[defer_fix(warning, unreachable) for warning in core.component_registry.warnings()],
            now=now,
        ),
        "IPAM": rings[0] if rings else None,
        "IPAM6": rings[1] if len(rings) > 1 else None,
        "DNS": None
        if core.name_servers is None or core.record_store is None
        else report.dns_report(
            core.name_servers.server, core.record_store, core.settings, name_rows.rows(core.record_store)
        ),
        "Endpoints": core.reported_endpoints(),
        "Links": report.link_reports(
            core.link_manager.links_with_direct_routing_state(),
            core.sleeve.statuses,
            tunnels,
            mtu,
            core.link_manager.segment_mtu,
            core.link_manager.peers_with_recent_mode_change(),
        ),
        "Bridge": report.bridge_report(core.datapath, core.link_manager.segment_mtu.explain(nicknames, now)),
        "SlowPaths": report.components_on_python_fallback(
            None if core.name_servers is None else core.name_servers.server, has_fast_sleeve=core.sleeve.has_fast_path
        ),
        **core.component_registry.report_rows(),
    }
