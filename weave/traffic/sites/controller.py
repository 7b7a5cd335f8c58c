"""The site controller: gives the local proxies their configuration, claims names, and changes the settings.

    runtimes -> publisher -> channel `site_containers` --+           +-> Traefik's provider, Caddyfiles
                                                         +-> view ---+-> DNS names
    commands, claims ------> channel `sites` ------------+           +-> claims, reports, findings

A restarted router leaves the proxies with their last configuration until it has the containers of all hosts.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from math import inf

import trio

from weave.api import codes
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.absence import assumes_absence, defer_fix
from weave.api.diagnosis.check import finding_to_json
from weave.api.diagnosis.findings import THIS_HOST, ContainerRef, Finding, Host, Qualifier
from weave.api.diagnosis.site_proxies import LocalProxy
from weave.api.errors import Conflict, NotFound
from weave.api.traffic.services import ServiceReport
from weave.api.traffic.sites import PROVIDER_URL, BackendState, ProxyReport, ProxyType, SitesReport
from weave.config.settings import Settings
from weave.controllers.component import CheckInputs, Component
from weave.controllers.containers.names import NameRegistrar
from weave.controllers.networks.registry import NetworkRegistry
from weave.controllers.presence.controller import PresenceController
from weave.controllers.replicated import COMPACT_INTERVAL_S
from weave.controllers.runtime_table import RuntimeDirectory
from weave.dns.records.own_domains import qualify_own_name
from weave.errors import LocalError
from weave.mesh.service import MeshService
from weave.model.addresses import IPAddress, IPNetwork, ip_address, is_address, parse_address
from weave.model.dns.resolv_conf import MAX_NAME_SERVERS
from weave.model.names import PeerName
from weave.net.datapath import Datapath
from weave.system.reconciler import Reconciler
from weave.traffic.sites.gossip import Arguments, SettingKind
from weave.traffic.sites.names import LanDnsServer, find_public_addresses, resolve_sites
from weave.traffic.sites.proxies.caddy_monitor import CaddyMonitor
from weave.traffic.sites.proxies.caddyfiles import CaddyfileWriter, caddyfile_path
from weave.traffic.sites.proxies.documents import add_revision_site, revision_of
from weave.traffic.sites.proxies.provider import ProviderServer
from weave.traffic.sites.publisher import ContainerPublisher
from weave.traffic.sites.replica import SiteReplica
from weave.traffic.sites.state import Member, SiteSettings
from weave.traffic.sites.status.probe_targets import describe_proxy
from weave.traffic.sites.status.stopped import find_unserved_names, stopped_site_warnings, unserved_name_notes
from weave.traffic.sites.view import Members, SiteView, parse_members

DEBOUNCE_S = 0.05
HOST_IP_INTERVAL_S = 30.0
"""How often the DNS server for the LAN follows the host's IPs."""
FIRST_POLL_S = 60.0
"""The time in which a Traefik polls, even if it has backed off while the router was down."""
LATE_SYNC_S = 2.0
"""The time for the gossip of a peer that connects only after the initial sync has timed out."""
MAX_SETTINGS = 12_000
"""Includes the claims, of which a site has about three. The mesh allows 16,384 entries for each host."""


class SiteController:
    """Serves the sites of all hosts to the proxies of this host."""

    def __init__(
        self,
        router_settings: Settings,
        replica: SiteReplica,
        build_publisher: Callable[[Callable[[], SiteSettings]], ContainerPublisher],
        list_services: Callable[[], Iterable[ServiceReport]],
        *,
        list_external_ips: Callable[[], Mapping[str, Iterable[IPAddress]]],
        mesh: MeshService,
        presence: PresenceController,
        networks: NetworkRegistry,
        datapath: Datapath,
        name_registrar: NameRegistrar,
        attachments: Callable[[], Sequence[ContainerAttachment]],
        unreachable_hosts: Callable[[], Sequence[str]],
        expects_peers: bool,
    ) -> None:
        self._container_ranges = router_settings.container_ranges
        self._local_peer = presence.current.local_peer
        self._mesh = mesh
        self._presence = presence
        self._networks = networks
        self._datapath = datapath
        self._name_registrar = name_registrar
        self._attachments = attachments
        self._unreachable_hosts = unreachable_hosts
        self._expects_peers = expects_peers
        self._replica = replica
        self._list_services = list_services
        self._list_external_ips = list_external_ips
        self._settings: SiteSettings | None = None
        self._members: Members = {}
        self._view: SiteView | None = None
        self._configured_containers: frozenset[str] = frozenset()
        """The containers that have outlasted the previous router process, and so have routes."""
        self._peers_synced_at = 0.0
        self._compact_at = inf
        self._caddy_directory = router_settings.socket.parent / RuntimeDirectory.SITES
        self._caddyfiles = CaddyfileWriter(self._caddy_directory)
        self._provider = ProviderServer(lambda container: self.view().traefik_document(container))
        self._lan_dns = (
            LanDnsServer(name_registrar.record_store, datapath.underlay_addresses, self._list_container_subnets)
            if name_registrar.is_enabled
            else None
        )
        self.publisher = build_publisher(self.settings)
        self._provider.on_states_changed.subscribe(self.publisher.set_traefik_states)
        self._caddy_monitor = CaddyMonitor()
        self._caddy_monitor.on_changed.subscribe(self.publisher.set_outdated_proxies)
        self._reconcilers = [
            Reconciler(name, reconcile, impact=impact, debounce_s=DEBOUNCE_S)
            for name, reconcile, impact in (
                ("site-traefik", self._update_traefiks, "Traefik does not get its sites"),
                ("site-caddy", self._update_caddyfiles, "Caddy does not get its sites"),
                ("site-names", self._update_names, "the DNS names of sites are outdated"),
                ("site-claims", self._update_claims, "new sites are not reserved for their projects"),
                ("site-reservations", self._update_reservations, "weave.site may bypass a login that stops"),
            )
        ]
        self._traefiks, self._caddies, self._names, self._claims, _ = self._reconcilers
        self._caddy_monitor.on_retry.subscribe(self._caddies.trigger)
        replica.on_settings_changed.subscribe(self._handle_settings_changed)
        replica.on_containers_changed.subscribe(self._invalidate_view)
        networks.on_changed.subscribe(self._invalidate_view)
        presence.on_changed.subscribe(self._invalidate_view)

    @property
    def components(self) -> Sequence[Component]:
        """Return the tasks and handlers that the router runs for this controller."""
        dns_tasks = () if self._lan_dns is None else (self._lan_dns.run,)
        component = Component(
            name="sites",
            tasks=(self._provider.run, *dns_tasks, self.publisher.run, self._caddy_monitor.reconciler.run, self._run),
            wait_until_published=self.publisher.has_published.wait,
            on_containers_changed=self._handle_attachments_changed,
            report_rows=lambda: {"Sites": self.view().sites.rows},
            warnings=self._list_warnings,
            check=CheckInputs(
                findings=self._list_check_findings,
                inspect_containers=self._list_stopped_sites,
                local_proxies=self._list_local_proxies,
            ),
        )
        return (component,)

    def settings(self) -> SiteSettings:
        """Return the current settings."""
        if self._settings is None:
            self._settings = SiteSettings.from_entries(self._replica.settings.live_values())
        return self._settings

    def view(self) -> SiteView:
        """Return the current sites."""
        if self._view is None:
            self._members = parse_members(self._replica.containers, self._members)
            presence, networks = self._presence.current, self._networks.network_map
            self._view = SiteView(
                self._members,
                self.settings(),
                presence,
                networks,
                self._mesh.core.unique_nicknames,
                self._list_bridge_gateways,
            )
        return self._view

    # --- operations ----------------------------------------------------------------------------------------------

    async def put(self, kind: SettingKind, name: str, arguments: Arguments = ()) -> None:
        """Add or change a setting on all hosts; raise `LocalError` if it is invalid."""
        current = self._replica.settings.get((kind, name))
        if current is None and len(self._replica.settings.all_keys()) >= MAX_SETTINGS:
            raise LocalError(f"limit of {MAX_SETTINGS} names reached; run `weave sites release` for unused projects")
        if kind is SettingKind.DOMAIN:
            qualify_own_name(name, self._name_registrar.record_store.domain)
        if current != arguments:
            await self._replica.setting_writer.put((kind, name), arguments)

    async def add_proxy(self, workload: str, proxy_type: str) -> ProxyReport:
        """Make a workload a proxy. Once the router has synced, return when this host has the proxy's Caddyfile."""
        await self.put(SettingKind.PROXY, workload, (proxy_type,))
        if self.publisher.has_published.is_set():
            await self._caddies.reconcile_now()
        return self._describe_proxy(workload, ProxyType(proxy_type))

    async def share(self, host_name: str, projects: Arguments) -> None:
        """Add projects to those that share a host name; raise `LocalError` if the grant is invalid."""
        granted = self.settings().shares.get(host_name, ())
        await self.put(SettingKind.SHARE, host_name, tuple(sorted({*granted, *projects})))

    async def add_domain(self, name: str, subnets: Arguments, upstreams: Arguments) -> None:
        """Add a domain, or replace its subnets and its upstream servers; raise `LocalError` if one is invalid."""
        servers = tuple(dict.fromkeys(str(parse_address(text)) for text in upstreams))
        if len(servers) > MAX_NAME_SERVERS:
            raise LocalError(f"a domain can have at most {MAX_NAME_SERVERS} upstream servers")
        if servers and not subnets:
            raise LocalError("--upstream applies only to the queries of the LAN; add --lan SUBNET")
        await self.put(SettingKind.DOMAIN, name, subnets)
        await self._set_upstreams(name, servers)

    async def remove_domain(self, name: str) -> None:
        """Remove a domain with its upstream servers; raise `NotFound` if it does not exist."""
        await self._set_upstreams(name, ())
        await self.remove(SettingKind.DOMAIN, name)

    async def _set_upstreams(self, domain: str, servers: Arguments) -> None:
        if servers:
            await self.put(SettingKind.UPSTREAM, domain, servers)
        elif domain in self.settings().upstreams:
            await self.remove(SettingKind.UPSTREAM, domain)

    async def remove(self, kind: SettingKind, name: str) -> None:
        """Remove a setting from all hosts; raise `NotFound` if it does not exist."""
        if self._replica.settings.get((kind, name)) is None:
            raise NotFound(f"{name[:80]!r} is not configured; to list the settings, run `weave sites`")
        await self._replica.setting_writer.put((kind, name), None)

    async def set_drained(self, selector: str, *, is_drained: bool) -> str:
        """Drain a container of a site, or undo its drain; return its id. Forget the drains of stopped containers."""
        self.view()
        running = {container_id: member.container.name for (_, container_id), member in self._members.items()}
        matches = [key for key, name in running.items() if name == selector]
        matches = matches or [key for key in running if selector and key.startswith(selector)]
        if not matches:
            raise NotFound(f"no site has a running container {selector[:80]!r}; to list them, run `weave sites`")
        if len(matches) > 1:
            nickname_of = self._networks.find_nickname
            ids = ", ".join(
                f"{key[:12]} on {nickname_of(peer)}" for peer, key in sorted(self._members) if key in matches
            )
            raise Conflict(f"{selector[:80]!r} matches {len(matches)} containers; specify one of these IDs: {ids}")
        for container_id in sorted(self.settings().drained):
            if container_id not in running or (container_id in matches and not is_drained):
                await self.remove(SettingKind.DRAIN, container_id)
        if is_drained:
            await self.put(SettingKind.DRAIN, matches[0])
        return matches[0]

    async def release(self, project: str) -> list[str]:
        """Release the names and paths of a project that its running containers do not use, and return them."""
        owned = [name for name, owner in self.settings().claims.items() if owner == project]
        reserved = [reservation for reservation in self.settings().reservations if reservation.project == project]
        if not owned and not reserved:
            raise NotFound(f"the project {project[:80]!r} owns no name")
        unused = [name for name in owned if name not in self.view().table.used_claims]
        for name in unused:
            await self._replica.setting_writer.put((SettingKind.CLAIM, name), None)
        plans = self.view().table.reservation_plans.values()
        in_use = {reservation.name for plan in plans for reservation in plan.running}
        for reservation in reserved:
            if reservation.name not in in_use:
                await self._replica.setting_writer.put((SettingKind.RESERVE, reservation.name), None)
                unused.append(f"the paths of {reservation.workload} in {reservation.host_name}")
        return unused

    # --- reconciliation ------------------------------------------------------------------------------------------

    def services_changed(self) -> None:
        """Follow the drains and the external IPs of services."""
        self.publisher.reconciler.trigger()
        self._names.trigger()

    def runtime_containers_changed(self) -> None:
        """Update the allow lists and the clients of the DNS server for the LAN, because a bridge network may be new."""
        if self._view is not None:
            self._view.forget_documents()
        self._names.trigger()

    def _handle_attachments_changed(self) -> None:
        self.publisher.read_containers()
        self._traefiks.trigger()
        self._caddies.trigger()

    def _handle_settings_changed(self) -> None:
        self._settings = None
        self._compact_at = min(self._compact_at, trio.current_time() + COMPACT_INTERVAL_S)
        self.publisher.read_containers()
        self._invalidate_view()

    def _invalidate_view(self) -> None:
        self._view = None
        for reconciler in self._reconcilers:
            reconciler.trigger()

    async def _run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        self._configured_containers = frozenset(row.container for row in self._attachments())
        self._compact_at = trio.current_time() + COMPACT_INTERVAL_S
        task_status.started()
        await self.publisher.has_published.wait()
        async with trio.open_nursery() as nursery:
            for reconciler in self._reconcilers:
                nursery.start_soon(reconciler.run)

    async def _update_traefiks(self) -> None:
        traefiks = self.view().local_proxies(ProxyType.TRAEFIK)
        rows = [row for row in self._attachments() if row.container in traefiks]
        if not self._should_keep_routes(traefiks):
            await self._provider.set_proxies({row.container: row.netns for row in rows if row.netns is not None})

    async def _update_caddyfiles(self) -> None:
        view = self.view()
        caddies = view.local_proxies(ProxyType.CADDY, ProxyType.CADDY_HTTP)
        if self._should_keep_routes(caddies):
            return
        texts, retry_count = view.caddyfiles(), self._caddy_monitor.retry_count
        self._caddyfiles.write({workload: add_revision_site(text, retry_count) for workload, text in texts.items()})
        self._caddy_monitor.expect(
            {
                row.container: (row.netns, revision_of(texts[view.table.proxies[caddies[row.container]]]))
                for row in self._attachments()
                if row.container in caddies and row.netns is not None
            }
        )

    def _should_keep_routes(self, proxies: Iterable[str]) -> bool:
        """Return whether a proxy has routes from the previous router process, and no peer has synced with this one."""
        presence, now = self._presence.current, trio.current_time()
        if self._expects_peers and presence.is_starting and presence.states.keys() <= {presence.local_peer}:
            self._peers_synced_at = inf
        elif self._peers_synced_at == inf:
            self._peers_synced_at = now + LATE_SYNC_S
        if now >= self._peers_synced_at:
            return False
        for reconciler in (self._traefiks, self._caddies):
            reconciler.trigger_at(self._peers_synced_at)
        return not self._configured_containers.isdisjoint(proxies)

    async def _update_names(self) -> None:
        if self._lan_dns is None:
            return
        record_store = self._name_registrar.record_store
        view = self.view()
        domains = view.settings.domains
        public = find_public_addresses(
            [*self._list_services()],
            self._list_external_ips(),
            view.table,
            self._host_ips(),
            self._mesh.core.nicknames(),
        )
        names = resolve_sites(view.sites, view.table, view.settings, public) if domains else {}
        record_store.set_site_names(names, public)
        self._lan_dns.set_domains(view.settings)
        if any(domains.values()):
            self._names.trigger_at((trio.current_time() // HOST_IP_INTERVAL_S + 1) * HOST_IP_INTERVAL_S)

    def _list_container_subnets(self) -> list[IPNetwork]:
        """Return the source IPs of containers. Docker does not masquerade a query to the container's own host."""
        return [*self._container_ranges, *self._datapath.foreign_container_subnets()]

    def _list_bridge_gateways(self) -> list[IPAddress]:
        subnets = self._datapath.foreign_container_subnets()
        return [ip for ip in self._datapath.host_addresses() if any(ip in subnet for subnet in subnets)]

    def _host_ips(self) -> dict[PeerName, IPAddress]:
        peers = self._mesh.core.peers()
        return {peer.name: ip_address(text) for peer in peers for text in peer.addresses[:1] if is_address(text)}

    async def _update_reservations(self) -> None:
        """Store the reservations for the sites of this host."""
        view = self.view()
        for member, plan in view.table.reservation_plans.items() if view.settings.proxies else ():
            if member.peer != self._local_peer:
                continue
            for reservation in plan.running:
                await self.put(SettingKind.RESERVE, reservation.name, reservation.arguments)
            for reservation in plan.obsolete:
                await self._replica.setting_writer.put((SettingKind.RESERVE, reservation.name), None)

    async def _update_claims(self) -> None:
        """Claim the names of this host's containers. After the last proxy is removed, delete this host's claims."""
        settings = self.settings()
        local_peer = self._local_peer
        for name, member in self.view().table.used_claims.items() if settings.proxies else ():
            if member.peer == local_peer and self._replica.settings.get((SettingKind.CLAIM, name)) is None:
                await self.put(SettingKind.CLAIM, name, (member.container.project,))
        for key, entry in () if settings.proxies else self._replica.settings.published_by(local_peer).items():
            if key[0] in (SettingKind.CLAIM, SettingKind.RESERVE, SettingKind.DRAIN) and entry.value is not None:
                await self._replica.setting_writer.put(key, None)
        if trio.current_time() >= self._compact_at:
            self._compact_at = inf
            await self._replica.setting_writer.compact()
        self._claims.trigger_at(self._compact_at)

    # --- status --------------------------------------------------------------------------------------------------

    def report(self, label_findings: Sequence[tuple[list[str], Finding]] = ()) -> SitesReport:
        """Return the sites, the settings and the findings of all hosts, and those about this host's unused labels."""
        view = self.view()
        nicknames = self._mesh.core.unique_nicknames()
        findings: list[tuple[list[str], Finding]] = [([], finding) for finding in self._list_proxy_findings()]
        for problem in view.sites.problems:
            peer = problem.member.peer
            finding = replace(problem.finding, host=Host(peer, nicknames.get(peer) or peer))
            findings.append((sorted(problem.host_names) or [problem.member.container.name], finding))
        findings += label_findings
        unserved, unreachable = self._find_unserved_names(), self._unreachable_hosts()
        states = {row["State"] for site in view.sites.rows for row in site["Backends"]}
        if unserved or BackendState.UNREACHABLE in states or any(assumes_absence(finding) for _, finding in findings):
            causes = (codes.PEER_UNREACHABLE.finding(other_host=Host.named(host), peer=host) for host in unreachable)
            findings[:0] = [([], cause.qualified(Qualifier.UNCONFIRMED)) for cause in causes]
        return {
            "Sites": view.sites.rows,
            "Proxies": [self._describe_proxy(*proxy) for proxy in view.settings.proxies.items()],
            "Allowed": sorted(view.settings.allowed),
            "Shared": {name: list(projects) for name, projects in view.settings.shares.items()},
            "Stopped": [*unserved],
            "Domains": [
                {"Name": name, "LAN": [*map(str, lan)], "Upstreams": [*map(str, view.settings.upstreams.get(name, ()))]}
                for name, lan in view.settings.domains.items()
            ],
            "Findings": [
                {"Sites": names, "Finding": finding_to_json(defer_fix(finding, unreachable))}
                for names, finding in findings
            ],
        }

    def _describe_proxy(self, workload: str, proxy_type: ProxyType) -> ProxyReport:
        table = self.view().table
        nicknames = self._mesh.core.unique_nicknames()
        peers = [proxy.peer for proxy, name in table.proxies.items() if name == workload and proxy.container.addresses]
        is_traefik = proxy_type is ProxyType.TRAEFIK
        return {
            "Workload": workload,
            "Type": proxy_type.value,
            "Hosts": sorted(nicknames.get(peer) or peer for peer in peers if peer in table.hosts.serving),
            "Source": PROVIDER_URL if is_traefik else str(caddyfile_path(self._caddy_directory, workload)),
        }

    def _list_local_proxies(self) -> list[LocalProxy]:
        view = self.view()
        return [
            describe_proxy(
                view.table,
                view.settings,
                proxy,
                is_outdated=proxy.container.is_outdated or self._provider.is_outdated(key),
            )
            for key, proxy in view.local_proxies(*ProxyType).items()
        ]

    def _list_warnings(self) -> list[Finding]:
        return [
            *self._list_proxy_findings(),
            *(finding for finding in self._list_local_findings() if not finding.has_code(codes.SITE_OBJECT_RENAMED)),
            *(() if self._lan_dns is None else self._lan_dns.list_warnings()),
        ]

    def _list_check_findings(self) -> list[Finding]:
        """Return the findings that a check on any host must show. The warnings reach only a check on this host."""
        silent = [finding for finding in self._list_proxy_findings() if finding.has_code(codes.SITE_PROXY_SILENT)]
        outdated = [proxy for proxy in self.view().local_proxies(*ProxyType).values() if proxy.container.is_outdated]
        return [
            *self._list_local_findings(),
            *(replace(finding, host=THIS_HOST) for finding in silent),
            *(replace(self._describe_outdated(proxy), host=THIS_HOST) for proxy in outdated),
            *unserved_name_notes(self._find_unserved_names()),
        ]

    def _find_unserved_names(self) -> dict[str, str]:
        return find_unserved_names(self.settings().claims, self.view().sites.rows)

    async def _list_stopped_sites(self) -> list[Finding]:
        unserved = self._find_unserved_names()
        return [*stopped_site_warnings(unserved, await self.publisher.list_stopped_containers())] if unserved else []

    def _list_local_findings(self) -> list[Finding]:
        problems = [problem for problem in self.view().sites.problems if problem.member.peer == self._local_peer]
        return [replace(problem.finding, host=THIS_HOST) for problem in problems]

    def _list_proxy_findings(self) -> list[Finding]:
        if not self.publisher.has_published.is_set():
            return []
        view = self.view()
        proxies = [self._describe_proxy(*proxy) for proxy in view.settings.proxies.items()]
        traefiks = view.local_proxies(ProxyType.TRAEFIK)
        missing = [row["Workload"] for row in proxies if not row["Hosts"]]
        silent = self._provider.list_silent_proxies(trio.current_time() - FIRST_POLL_S)
        return [
            *(
                replace(codes.SITE_PROXY_MISSING.finding(workload=workload), container=ContainerRef.of_absent(workload))
                .qualified_if(not view.sites.rows, Qualifier.UNUSED)
                # A proxy that restarts, or whose host is down, has a finding of its own.
                .qualified_if(workload in view.table.proxies.values(), Qualifier.UNCONFIRMED)
                for workload in missing
            ),
            *(
                codes.SITE_PROXY_SILENT.finding(container=traefiks[key].container.name, url=PROVIDER_URL)
                for key in silent
                if key in traefiks
            ),
            *(
                self._describe_outdated(proxy)
                for proxy in view.table.proxies
                if proxy.container.is_outdated and proxy.peer in view.table.hosts.serving
            ),
        ]

    def _describe_outdated(self, proxy: Member) -> Finding:
        """Return the finding for an outdated proxy. A Caddyfile has no logins, so an old one is only a warning."""
        proxy_type = self.settings().proxies[self.view().table.proxies[proxy]]
        return codes.SITE_PROXY_OUTDATED.finding(
            container=proxy.container.name, nickname=self._networks.find_nickname(proxy.peer)
        ).qualified_if(proxy_type is not ProxyType.TRAEFIK, Qualifier.DEGRADED)
