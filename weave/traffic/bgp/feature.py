"""Register the BGP speaker with the router. Few hosts use BGP, so only they import it."""

from dataclasses import replace
from random import SystemRandom

from weave.controllers.component import Component
from weave.controllers.router_core import RouterCore
from weave.traffic.external_ips.dnat import DnatController
from weave.traffic.load_balancers.controller import LoadBalancerServiceTracker
from weave.traffic.services.controller import ServiceController
from weave.traffic.vip.core.election import AnnouncerKind
from weave.traffic.vip.feature import VipFeature


def build(
    core: RouterCore,
    vips: VipFeature,
    services: ServiceController,
    dnat: DnatController,
    load_balancers: LoadBalancerServiceTracker,
) -> Component:
    """Build the BGP speaker, if the router has BGP peers."""
    if not core.settings.bgp_peers:
        return Component(name="BGP", report_rows=lambda: {"BGP": []})
    from weave.traffic.bgp.announcer import BgpAnnouncer
    from weave.traffic.bgp.anycast import AnycastAddressTracker
    from weave.traffic.bgp.controller import BgpSpeaker
    from weave.traffic.bgp.sources import RouteSources

    anycast = AnycastAddressTracker(core.mesh, core.presence, vips.controller.handover.exchange_conntrack_entries)
    announcer = BgpAnnouncer(
        core.local_peer,
        vips.controller,
        anycast,
        vips_with_backend=lambda containers: load_balancers.vips_with_local_pod | dnat.vips_with_backend(containers),
        are_rules_up_to_date=dnat.are_rules_up_to_date,
        is_drained=lambda: vips.drain.is_drained,
    )
    vips.controller.add_announcer(AnnouncerKind.BGP, announcer)
    sources = RouteSources(core.ipam, core.endpoint_publisher, core.exposure, services.status, announcer)
    speaker = BgpSpeaker(
        core.settings.bgp_peers,
        core.settings.bgp_asn,
        core.local_peer,
        routes=sources.prefixes_to_advertise,
        host_addresses=core.datapath.addresses_by_stability,
        rng=SystemRandom(),
        ready=sources.wait_until_ready,
        anycast=anycast,
        hold_time_s=core.settings.bgp_hold_time_s,
    )
    vips.drain.on_drain_changed.subscribe(speaker.set_host_drained)
    vips.drain.update_bgp_routes.subscribe(speaker.reconcile_routes_now)

    def prepare_stop(is_restart: bool) -> None:
        if is_restart:
            speaker.prepare_graceful_restart()

    return replace(
        speaker.component,
        report_rows=lambda: {"BGP": speaker.session_reports()},
        prepare_stop=prepare_stop,
        on_reset=speaker.withdraw_all_routes,
    )
