"""The egress controller: adds, removes and reports egress rules, and waits until this host has applied a change.

    rule_store  ->  clients  ->  planner  ->  table_controller  ->  host_routing, container_routing

A container is added to the tables before it is attached, so even its first packet uses the egress IP.
"""

import logging
from collections import Counter
from collections.abc import Collection, Iterable

from weave.api import codes
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.virtual_servers import VirtualServer
from weave.api.errors import Conflict, NotFound
from weave.api.traffic.egress import EgressReport, EgressRule, egress_rule_label
from weave.api.traffic.vip import vip_configuration_warnings
from weave.config.settings import Settings
from weave.controllers.component import CheckInputs, Component
from weave.controllers.containers.gossip.endpoints import CHANNEL as ENDPOINTS
from weave.controllers.containers.records import attachment_to_endpoint
from weave.controllers.hosts.directory import HostDirectory
from weave.errors import EnvironmentFailure, LocalError, WeaveError
from weave.logs import fields
from weave.mesh.capabilities import require_via_allowed
from weave.mesh.service import MeshService
from weave.model.addresses import IPAddress, ip_address
from weave.traffic.egress.clients import EgressClientTracker
from weave.traffic.egress.container_routing import ContainerRoutingController
from weave.traffic.egress.gossip import RULES
from weave.traffic.egress.planner import EgressPlanner
from weave.traffic.egress.report import duplicate_selector_warnings, egress_reports, via_host_warnings
from weave.traffic.egress.rule_store import EgressRuleStore
from weave.traffic.egress.state import select_egress_ips, source_route_limit_warnings
from weave.traffic.egress.table_controller import HOST_ADDRESSES, EgressTableController
from weave.traffic.vip.controller import VipController

log = logging.getLogger("weave.egress")

HAS_VIA = "egress-via"
"""The capability of a router that forwards for rules with `--via`. Its value is false with `--no-via`."""
MAX_RULES = 1000


class EgressController:
    """Serves the requests that must wait for the egress tables: commands, attachments and the shutdown."""

    def __init__(
        self,
        settings: Settings,
        *,
        rules: EgressRuleStore,
        clients: EgressClientTracker,
        planner: EgressPlanner,
        tables: EgressTableController,
        routing: ContainerRoutingController,
        mesh: MeshService,
        hosts: HostDirectory,
        vips: VipController,
    ) -> None:
        self._container_ranges = settings.container_ranges
        self._has_bgp = bool(settings.bgp_peers)
        self._allows_via = not settings.no_via
        self._rules = rules
        self._clients = clients
        self._planner = planner
        self._local_peer = planner.local_peer
        self._tables = tables
        self._routing = routing
        self._mesh = mesh
        self._hosts = hosts
        self._vips = vips

    @property
    def component(self) -> Component:
        """Return the handlers that the router runs for egress IPs."""
        return Component(
            name="egress",
            restore_state=self._rules.recover_cached_rules,
            on_graceful_shutdown=self.shut_down,
            gossip_handlers={RULES.channel: self._rules.replica.receive, ENDPOINTS: self._clients.endpoints_changed},
            on_peers_changed=lambda _reachable: self._tables.trigger_reconcile(),
            on_containers_changed=self._tables.trigger_reconcile,
            before_attach=self.apply_rules_before_attach,
            capabilities={HAS_VIA: self._allows_via},
            warnings=codes.EGRESS_FAULT.make_warnings_callback(self._warnings),
            check=CheckInputs(
                virtual_servers=lambda: [
                    VirtualServer("an egress IP", ip_address(row["Address"]), is_external_ip=True)
                    for row in self.reports()
                    if "Via" not in row
                ]
            ),
            rejected_message_counts=lambda: (
                +Counter({"malformed egress rule": self._rules.replica.invalid_entry_count})
            ),
        )

    async def add(self, rule: EgressRule) -> EgressReport:
        """Add or change an egress rule. Wait until the egress IP has an owner, or no host is eligible."""
        if not rule.via_host and any(rule.egress_ip in network for network in self._container_ranges):
            raise LocalError(f"{rule.egress_ip} is in the container range; choose an unused address of the hosts' LAN")
        if self._rules.get(rule.egress_ip) is None:
            await self._check_new_rule(rule)
        if not self._rules.is_stored(rule):
            await self._rules.replica.put(rule.egress_ip, rule)
            log.info(
                "egress rule set",
                extra=fields(address=rule.display_name, selectors=" ".join(member.text for member in rule.selectors)),
            )
        vips = [] if rule.via_host else [rule.egress_ip]
        await self._apply_tables_or_raise(f"the egress rule for {rule.display_name}", vips or HOST_ADDRESSES)
        await self._vips.wait_for_owners(vips)
        if (report := next((row for row in self.reports() if row["Address"] == str(rule.egress_ip)), None)) is None:
            raise Conflict(f"the egress rule for {rule.display_name} was removed by a concurrent command")
        report["Problems"] += duplicate_selector_warnings(rule, self._rules.all_rules())
        report["Problems"] += vip_configuration_warnings(
            [vip for vip in self._vips.vip_reports() if vip["Address"] == report["Address"]]
        )
        return report

    async def _check_new_rule(self, rule: EgressRule) -> None:
        if len(self._rules.all_rules()) >= MAX_RULES:
            raise Conflict(f"limit of {MAX_RULES} egress IPs reached; remove one with `weave egress rm ADDRESS`")
        if rule.via_host:
            require_via_allowed(self._mesh.core.peers(), [self._hosts.require(rule.via_host, "--via")], HAS_VIA)
            return
        await self._vips.check_address_available(rule.egress_ip)
        if self._has_bgp and not await self._vips.is_on_lan(rule.egress_ip):
            raise LocalError(
                f"no host has an interface in the subnet of {rule.egress_ip}, "
                "and egress IPs are not advertised by BGP; choose an unused address of the hosts' LAN"
            )

    async def remove(self, address: IPAddress) -> None:
        """Remove an egress rule from all hosts. For a rule with `--via`, `address` is the rule's key."""
        if (rule := self._rules.get(address)) is None:
            raise NotFound(f"there is no egress rule for {address}; to list the rules, run `weave egress ls`")
        await self._rules.replica.put(address, None)
        log.info("egress rule removed", extra=fields(address=rule.display_name))
        await self._apply_tables_or_raise(f"the removal of the egress rule for {rule.display_name}")

    def reports(self) -> list[EgressReport]:
        """Return all egress IPs with their containers."""
        if not self._tables.is_egress_in_use:
            return []
        core = self._mesh.core
        reports = egress_reports(
            self._rules.all_rules(),
            self._clients.find_clients(),
            lambda address: self._planner.find_working_owner(address, self._rules.get(address)),
            core.unique_nicknames(),
            self._local_peer,
            self._routing.bypass_detector.containers_bypassing_egress,
            self._routing.rerouter.has_default_route,
        )
        for report in reports:
            if "Via" in report:
                report["Problems"] += via_host_warnings(
                    core.peers(), HAS_VIA, report["Via"], self._hosts.find(report["Via"])
                )
        return reports

    async def apply_rules_before_attach(self, attachment: ContainerAttachment) -> None:
        """Add a container to the egress tables before it is attached; raise `EnvironmentFailure` if that fails."""
        endpoint = attachment_to_endpoint(attachment)
        if select_egress_ips(self._rules.all_rules(), endpoint) is None:
            return
        self._clients.add_attaching_client(endpoint)
        if self._clients.hold_if_starting(attachment):
            self._routing.rerouter.adopt([attachment])
        await self._tables.apply_for_new_client(endpoint)

    async def shut_down(self) -> None:
        """Switch the outbound traffic of local containers to the new owners of their egress IPs, before shutdown."""
        if not any(
            client.endpoint.peer == self._local_peer and client.egress_ip for client in self._clients.find_clients()
        ):
            return
        await self._vips.wait_for_shutdown()
        try:
            await self._tables.managed.apply()
        except WeaveError as exc:
            log.warning(
                "cannot switch local containers to the new owners of their egress IPs before shutdown",
                extra=fields(reason=exc),
            )

    async def _apply_tables_or_raise(self, change: str, vips: Collection[IPAddress] = ()) -> None:
        try:
            await self._tables.apply_with_gateways(vips)
            await self._routing.reconciler.reconcile_now()
        except WeaveError as exc:
            raise EnvironmentFailure(f"{change} is stored, but could not be applied on this host: {exc}") from exc

    def _warnings(self) -> Iterable[str]:
        for report in self.reports():
            if report["Holder"] or "Via" in report:  # the VIP controller warns of an egress IP without an owner
                yield from (f"{egress_rule_label(report)}: {problem}" for problem in report["Problems"])
        yield from source_route_limit_warnings(self._tables.vip_requests, self._vips.lan)
