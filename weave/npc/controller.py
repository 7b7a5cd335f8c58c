"""The controller: passes policies and endpoints to the compiler, and the rules to the kernel.

    source ──► PolicyStore ─┐
    router ──► network set ─┼─► CompilerInputBuilder ──► Compiler ──► Enforcer ──► kernel
    router ──► Endpoints ───┘                              (pure)

One reconcile task compiles and enforces, and processes all pending changes together. Nothing is enforced until the
policy source (API server or files) is synced, and the router has reported its endpoints and, without Kubernetes, the
network's policy set. Until then the rules of the previous controller process stay in force; if there are none, new
containers are blocked.
"""

import logging
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from math import inf
from pathlib import Path

import trio

from weave.defaults import DEFAULT_NPC_SOCKET
from weave.errors import EnvironmentFailure, WeaveError
from weave.logs import RateLimit, fields
from weave.model.addresses import IPAddress
from weave.model.containers.withheld_labels import traefik_keys
from weave.nft.runner import passes_dry_run
from weave.npc.denials import DenialLog, DeniedAttempt
from weave.npc.destination_watch import DestinationWatcher
from weave.npc.domains.addresses import LearnedAddressCache
from weave.npc.domains.journal import LearnedAddressJournal
from weave.npc.domains.learner import DomainLearner
from weave.npc.endpoints import EndpointStore, NetworkEndpoint, subnets_of
from weave.npc.http.denial_log import DeniedRequest
from weave.npc.http.proxy import HttpProxy
from weave.npc.instance import Starter
from weave.npc.kernel import reports
from weave.npc.kernel.bridge_netfilter import BridgeNetfilter
from weave.npc.kernel.enforcer import RulesetEnforcer, RulesetEnforcerOptions
from weave.npc.kernel.neighbour_queues import empty_neighbour_queues
from weave.npc.kernel.netlink import PolicyNetlink
from weave.npc.kernel.port_release import release_unrelated_ports
from weave.npc.kernel.reports import DeniedPacket
from weave.npc.placement import CompilerInput, CompilerInputBuilder, PodSource
from weave.npc.policy.domain_backends import find_domain_frontends
from weave.npc.policy.evaluation.groups import collect_references
from weave.npc.policy.fail_closed import FailClosedRewriter
from weave.npc.policy.model import ClusterSnapshot, Protocol
from weave.npc.policy.origins import OriginMerger
from weave.npc.policy.unknown_labels import UnknownLabelRewriter
from weave.npc.router_watch import RouterEndpointWatcher
from weave.npc.ruleset.compiler import LocalPods, RulesetCompiler
from weave.npc.ruleset.foreign_ports import select_newly_restricted
from weave.npc.ruleset.model import PolicyRuleset
from weave.npc.ruleset.nft_text import render_nflog_probe, strip_log_rules
from weave.npc.ruleset.requests import compile_http_rules, strip_http_rules
from weave.npc.ruleset.untracked import STRAY_REASONS, UNTRACKED_TAG
from weave.npc.set_watch import NetworkSetWatcher
from weave.npc.source.store import PolicySource, PolicyStore, SourceChange
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.npc")

MAX_REPORTED_KEYS = 32
"""How many label keys of selectors fit into a request to the router. Its reports hide the values of further labels."""
MAX_BACKOFF_S = 2.0
"""The backoff limit. It is low, because new pods have no network until a reconcile pass succeeds."""
NFLOG_RETRY_S = 60.0
COALESCE_S = 0.005
"""The minimum debounce; the pods of a deployment appear within milliseconds of each other. The debounce is at least as
long as the last compilation, so a busy cluster uses at most half a core."""
HTTP_DIRECTORY = Path(DEFAULT_NPC_SOCKET).with_suffix(".http")
DOMAINS_FILE = Path(DEFAULT_NPC_SOCKET).with_suffix(".domains")
BRIDGES_FILE = Path(DEFAULT_NPC_SOCKET).with_suffix(".bridges")
STARTUP_S = 30.0
"""The time that a new process may wait for the router and the policies. A restarted router syncs for up to 10 s."""
MAX_COUNTED_PORTS = 1000
"""The maximum number of ports with a separate denial counter; untrusted clients choose the ports."""


@dataclass(slots=True)
class ReconcileDurations:
    """The durations of the last compilation and the last kernel update, in seconds."""

    compile_s: float = 0.0
    enforce_s: float = 0.0


@dataclass(slots=True)
class PolicyController:
    """Compiles and enforces policy whenever the policy source (API server or files) or the router reports a change."""

    policy_source: PolicySource
    router_socket: Path
    pod_source: PodSource
    netlink: PolicyNetlink
    options: RulesetEnforcerOptions
    node_name: str = ""
    http_proxy_directory: Path = HTTP_DIRECTORY
    """The directory for the HTTP proxy's configuration and sockets."""
    http_proxy_mode: str = "own"
    """Where the HTTP proxy runs: the value of `--http-proxy`."""
    learned_addresses_file: Path = DOMAINS_FILE
    """The journal of the IPs that were learned for domain names."""
    domain_min_lifetime_s: float = 0.0
    starter: Starter = Starter.OPERATOR
    filtered_bridges_file: Path = BRIDGES_FILE
    policy_store: PolicyStore = field(default_factory=PolicyStore)
    endpoint_store: EndpointStore = field(default_factory=EndpointStore)
    reconcile_durations: ReconcileDurations = field(default_factory=ReconcileDurations)
    denied_packets_by_port: dict[tuple[str, str], int] = field(default_factory=dict)
    """The number of logged denied packets, by protocol and destination port."""
    denied_http_request_count: int = 0
    """The number of HTTP requests that the proxy denied."""
    denial_log: DenialLog = field(default_factory=DenialLog)
    compiler_input: CompilerInput | None = None
    """The input of the last compilation."""
    denial_logging_error: str = ""
    initial_policy_enforced: trio.Event = field(default_factory=trio.Event)
    """Set when policy is in force for the first time."""
    enforcer: RulesetEnforcer = field(init=False)
    router_watcher: RouterEndpointWatcher = field(init=False)
    set_watcher: NetworkSetWatcher = field(init=False)
    domain_learner: DomainLearner = field(init=False)
    destination_watcher: DestinationWatcher = field(init=False)
    http_proxy: HttpProxy = field(init=False)
    _selector_keys: tuple[ClusterSnapshot | None, frozenset[str]] = (None, frozenset())
    """The last policies, and the keys of Traefik's labels that they name."""
    _can_log_denials: bool = True
    _has_restored_domain_ips: bool = False
    _compiler: RulesetCompiler = field(default_factory=RulesetCompiler)
    _fail_closed_rewriter: FailClosedRewriter = field(default_factory=FailClosedRewriter)
    _unknown_label_rewriter: UnknownLabelRewriter = field(default_factory=UnknownLabelRewriter)
    _origin_merger: OriginMerger = field(default_factory=OriginMerger)
    _input_builder: CompilerInputBuilder = field(init=False)
    _bridge_netfilter: BridgeNetfilter = field(init=False)
    _startup_deadline: float = inf
    _port_releaser: Reconciler = field(init=False)
    _ruleset_reconciler: Reconciler = field(init=False)
    _policy_required_flag_reconciler: Reconciler = field(init=False)
    _enforcement_error: str = "nothing is enforced yet"
    _next_ruleset_enforced_event: trio.Event = field(default_factory=trio.Event)
    """Signals that a ruleset update is in force. A new event then replaces this event."""
    _domains_with_http_rules: frozenset[str] = frozenset()
    """The domain names that have HTTP rules."""
    _container_ids_by_ip: dict[IPAddress, str] | None = None
    """Built at the first denial after a change of the endpoints."""
    _denial_log_rate_limit: RateLimit = field(default_factory=RateLimit)

    def __post_init__(self) -> None:
        self._ruleset_reconciler = Reconciler(
            "policy", self._reconcile, impact="cannot enforce policy", max_backoff_s=MAX_BACKOFF_S
        )
        self._policy_required_flag_reconciler = Reconciler(
            "boot-guard",
            self._sync_policy_required_flag,
            impact="after a boot, containers may start before policy is enforced",
        )
        self.enforcer = RulesetEnforcer(self.options, self.netlink)
        self._bridge_netfilter = BridgeNetfilter(self.filtered_bridges_file)
        self._port_releaser = Reconciler(
            "port-release",
            self._release_ports_if_router_is_down,
            impact="new containers outside the weave network have no connectivity until the router runs",
        )
        self.router_watcher = RouterEndpointWatcher(
            self.router_socket,
            self.endpoint_store,
            self._on_endpoints_changed,
            on_disconnected=self._port_releaser.trigger,
        )
        self.set_watcher = NetworkSetWatcher(self.router_socket, self._trigger_reconcile, self.starter)
        if self.pod_source is PodSource.KUBERNETES:
            self.set_watcher.assume_no_set()
        addresses = LearnedAddressCache(self.domain_min_lifetime_s)
        self.domain_learner = DomainLearner(
            self.enforcer,
            self._trigger_reconcile,
            self._wait_for_proxy_rules,
            addresses,
            LearnedAddressJournal(self.learned_addresses_file, addresses),
        )
        self.destination_watcher = DestinationWatcher(
            self.router_socket, self.domain_learner.learn_router_answers, self._trigger_reconcile
        )
        self.http_proxy = HttpProxy(
            self.http_proxy_directory,
            self.options.bridge,
            self._trigger_reconcile,
            self._log_denied_request,
            self.http_proxy_mode,
        )
        self._input_builder = CompilerInputBuilder(self.pod_source)

    async def run(self) -> None:
        """Enforce policy; never returns."""
        self._startup_deadline = trio.current_time() + STARTUP_S
        await self._bridge_netfilter.require([self.options.bridge])
        await self.http_proxy.adopt_running_proxy()
        self._can_log_denials = await passes_dry_run(render_nflog_probe())
        if not self._can_log_denials:
            self.denial_logging_error = "this kernel lacks nft_log, so denied packets are counted but not logged"
            log.warning("cannot log denied packets", extra=fields(reason=self.denial_logging_error))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.policy_source.run, self._apply_source_changes)
            nursery.start_soon(self.router_watcher.run)
            nursery.start_soon(self._policy_required_flag_reconciler.run)
            nursery.start_soon(self.enforcer.run)
            nursery.start_soon(self._bridge_netfilter.reconciler.run)
            nursery.start_soon(self.domain_learner.run)
            nursery.start_soon(self.http_proxy.run)
            if self.pod_source is PodSource.CONTAINERS:
                nursery.start_soon(self._port_releaser.run)
                nursery.start_soon(self.set_watcher.run)
                nursery.start_soon(self.destination_watcher.run)
            if self._can_log_denials:
                nursery.start_soon(self._log_denials)
            await self._ruleset_reconciler.run()

    @property
    def reconcilers(self) -> tuple[Reconciler, ...]:
        """Return the control loops of this process."""
        return self._ruleset_reconciler, self.enforcer.drift_reconciler, self._bridge_netfilter.reconciler

    @property
    def policies(self) -> ClusterSnapshot:
        """Return the objects of the policy source, with those of the network's set and the local policies."""
        return self._origin_merger.merge(
            self.policy_store.snapshot, self.set_watcher.store.snapshot, self.set_watcher.local_store.snapshot
        )

    @property
    def stores(self) -> tuple[PolicyStore, PolicyStore]:
        """Return the stores of the policy source and of the network's set."""
        return self.policy_store, self.set_watcher.store

    @property
    def enforcement_error(self) -> str:
        """Return the enforcement error; empty if the current rules are loaded in the kernel."""
        repairs = (self._bridge_netfilter.reconciler, self.enforcer.drift_reconciler)
        repair_errors = "; ".join(repair.error for repair in repairs if repair.error)
        return self._enforcement_error or repair_errors or self.policy_store.source_health.denial

    @property
    def is_starting(self) -> bool:
        """Return whether a new process still waits for its input, and nothing has failed."""
        if self.is_ready or any(reconciler.error for reconciler in self.reconcilers):
            return False
        return trio.current_time() < self._startup_deadline

    @property
    def is_ready(self) -> bool:
        """Return whether the kernel has the rules for the current policies."""
        return not self.enforcement_error

    @property
    def domain_rules_error(self) -> str:
        """Return the error that makes domain name rules fail closed; empty if there is no error or no such rule."""
        if self.enforcer.loaded_ruleset is None or not self.enforcer.loaded_ruleset.diverts_dns_replies:
            return ""
        if (
            self.pod_source is PodSource.CONTAINERS and not self.router_watcher.router_serves_dns
        ):  # Kubernetes pods use the cluster DNS
            return "the router's DNS is off; start the router without --no-dns"
        return self.domain_learner.learning_error

    @property
    def unknown_host_ips_warning(self) -> str:
        """Return a warning if policies select nodes or the Cilium entity `world`, but the host IPs are unknown."""
        if self.compiler_input is None or self.endpoint_store.mesh_hosts.is_complete:
            return ""
        if not collect_references([self.policies]).has_node_peers:
            return ""
        return "the router has not received the addresses of other hosts yet, so egress to external IPs is limited."

    def reload_policy_files(self, paths: Sequence[str]) -> None:
        """Load these policy files without a debounce, because their writer has finished."""
        self._apply_source_changes(self.policy_source.reload_files(paths))

    def _apply_source_changes(self, changes: Sequence[SourceChange]) -> None:
        if self.policy_store.apply(changes):
            self._trigger_reconcile()

    def _on_endpoints_changed(self) -> None:
        self._container_ids_by_ip = None
        self._trigger_reconcile()

    def _trigger_reconcile(self) -> None:
        self._ruleset_reconciler.trigger_at(trio.current_time() + max(COALESCE_S, self.reconcile_durations.compile_s))

    async def _wait_for_proxy_rules(self, resolved: Sequence[tuple[str, IPAddress]]) -> None:
        """Wait until the HTTP rules and the rules for backends are loaded for newly resolved IP addresses."""
        frontends = {frontend.address for frontend in self.destination_watcher.frontends}
        proxied = [
            (name, address)
            for name, address in resolved
            if name in self._domains_with_http_rules or address in frontends
        ]
        while any(
            self.compiler_input is None or address not in self.compiler_input.cluster.addresses_by_domain.get(name, ())
            for name, address in proxied
        ):
            self._trigger_reconcile()
            await self._next_ruleset_enforced_event.wait()

    async def _reconcile(self) -> None:
        endpoints = self.endpoint_store.endpoints(trio.current_time())
        if (expiry := self.endpoint_store.restart_grace_deadline()) is not None:
            self._ruleset_reconciler.trigger_at(expiry)
        try:
            if self._must_keep_pre_restart_rules():
                self._enforcement_error = "the router is still receiving the endpoints of its peers"
            elif self.endpoint_store.has_received_endpoints and all(store.is_synced for store in self.stores):
                await self._enforce_with_selected_labels(endpoints)
            elif self.endpoint_store.has_received_endpoints:
                await self._block_until_policies_load(endpoints)
        except WeaveError as exc:
            self._enforcement_error = str(exc)
            raise

    def _must_keep_pre_restart_rules(self) -> bool:
        """Return whether the previous process's rules must stay, because they know containers that the router lacks.

        Rules without those containers would cut their connections, and would exempt them from deny rules.
        """
        is_first = self.compiler_input is None and self.enforcer.loaded_ruleset is None
        if self.pod_source is not PodSource.CONTAINERS or self.endpoint_store.has_all_remote_endpoints or not is_first:
            return False
        return None not in self.netlink.table_fingerprints()

    async def _enforce_with_selected_labels(self, endpoints: Sequence[NetworkEndpoint]) -> None:
        """Enforce once the endpoints have all labels that policies name, and then let the router withhold the rest."""
        with suppress(WeaveError):  # the other selectors must apply, and the report below raises a lasting error
            if await self.router_watcher.request_missing_labels(traefik_keys(self._find_selector_keys())):
                return
        await self._enforce(endpoints)
        await self.router_watcher.report_selector_keys(self._selector_keys[1] | self._find_selector_keys())

    def _find_selector_keys(self) -> frozenset[str]:
        if self.pod_source is PodSource.CONTAINERS and self._selector_keys[0] is not (policies := self.policies):
            keys = collect_references([policies]).pod_label_keys
            self._selector_keys = policies, traefik_keys(keys).union(sorted(keys, key=len)[:MAX_REPORTED_KEYS])
        return self._selector_keys[1]

    async def _enforce(self, endpoints: Sequence[NetworkEndpoint]) -> None:
        start = time.perf_counter()
        if not self._has_restored_domain_ips:
            placed = self._build_compiler_input(endpoints)
            await self.domain_learner.restore_learned_addresses(
                self._compiler.compile(placed.cluster, placed.local_pods)
            )
            self._has_restored_domain_ips = True
        self.set_watcher.keep_replaced_policies(lambda: self._place_pods(endpoints))
        set_version = self.set_watcher.version
        placed, rules = await self._compile(endpoints)
        foreign_bridges = (interface.bridge for _, interface in placed.local_pods.foreign_interfaces)
        await self._bridge_netfilter.require([self.options.bridge, *foreign_bridges])  # before a container is admitted
        compiled = time.perf_counter()
        interfaces = (interface for _, interface in placed.local_pods.foreign_interfaces)
        with empty_neighbour_queues(select_newly_restricted(interfaces, self.enforcer.loaded_ruleset, rules)):
            await self.enforcer.enforce(rules if self._can_log_denials else strip_log_rules(rules))
        await self.http_proxy.commit_rules(rules)
        self.reconcile_durations = ReconcileDurations(compiled - start, time.perf_counter() - compiled)
        first = bool(self._enforcement_error)
        self.compiler_input = placed
        self._enforcement_error = ""
        self._next_ruleset_enforced_event.set()
        self._next_ruleset_enforced_event = trio.Event()
        self.initial_policy_enforced.set()
        self._policy_required_flag_reconciler.trigger()
        self.set_watcher.record_enforced(set_version)
        if first:
            log.info(
                "policy is enforced",
                extra=fields(
                    policies=len(placed.cluster.policies) + len(placed.cluster.cluster_policies),
                    pods=len(placed.cluster.pods),
                    local=len(placed.local_pods.addresses_by_pod),
                    chains=len(rules.chains),
                    sets=len(rules.sets),
                ),
            )

    async def _release_ports_if_router_is_down(self) -> None:
        if self.router_watcher.error:
            release_unrelated_ports(self.options.bridge_port_prefix)

    async def _sync_policy_required_flag(self) -> None:
        """Let the router block containers after a boot while policies exist. On Kubernetes, the agent delays pods."""
        if self.pod_source is PodSource.CONTAINERS and self.compiler_input is not None:
            await self.router_watcher.report_policy_required_if_changed(
                self._has_container_policies(self.compiler_input.cluster)
            )

    def _has_container_policies(self, cluster: ClusterSnapshot) -> bool:
        return self.pod_source is PodSource.CONTAINERS and bool(cluster.policies or cluster.cluster_policies)

    def _place_pods(self, endpoints: Sequence[NetworkEndpoint]) -> CompilerInput:
        hosts = self.endpoint_store.mesh_hosts
        known = self._fail_closed_rewriter.apply(
            self.policies,
            knows_hosts=hosts.is_complete,
            can_list_services=self.policy_store.source_health.can_list_services,
            subnets=subnets_of(endpoints) if self.pod_source is PodSource.CONTAINERS else (),
        )
        host_network = self.endpoint_store.host_network
        if not hosts.is_complete:  # `@internet` would include the public IPs of the missing hosts
            host_network = replace(host_network, local_networks=None)
        return self._input_builder.build(known, endpoints, hosts.hosts, host_network)

    def _build_compiler_input(self, endpoints: Sequence[NetworkEndpoint]) -> CompilerInput:
        """Combine the policies with the router's endpoints and the learned IPs of domain names."""
        placed = self._place_pods(endpoints)
        self.domain_learner.set_policies(placed.cluster)
        cluster = replace(
            self._unknown_label_rewriter.add_deny_rules(placed.cluster),
            cluster_identity=self.endpoint_store.cluster_identity,
            joined_cluster_endpoints=self.endpoint_store.joined_cluster_endpoints,
        )
        return self._add_domain_addresses(replace(placed, cluster=cluster))

    def _add_domain_addresses(self, placed: CompilerInput) -> CompilerInput:
        addresses = self.domain_learner.address_cache.addresses_by_pattern
        frontends = find_domain_frontends(addresses, self.destination_watcher.frontends)
        cluster = replace(placed.cluster, addresses_by_domain=addresses, frontends_by_domain=frontends)
        return replace(placed, cluster=cluster)

    async def _compile(self, endpoints: Sequence[NetworkEndpoint]) -> tuple[CompilerInput, PolicyRuleset]:
        placed = self._build_compiler_input(endpoints)
        domains = self.domain_learner.address_cache.patterns
        if self.pod_source is PodSource.CONTAINERS and domains != self.destination_watcher.domains:
            await self.destination_watcher.set_domains(domains)
            placed = self._add_domain_addresses(placed)
        plan = compile_http_rules(placed.cluster, placed.local_pods)
        self._domains_with_http_rules = plan.egress_domains
        steering = await self.http_proxy.load_rules(
            plan,
            endpoints,
            placed.cluster.joined_cluster_endpoints,
            [interface for pod, interface in placed.local_pods.foreign_interfaces if pod is not None],
        )
        cluster = strip_http_rules(placed.cluster) if steering is None else placed.cluster
        rules = replace(
            self._compiler.compile(cluster, placed.local_pods),
            proxy_redirects=steering,
            holds_new_ports=self._has_container_policies(cluster),
        )
        self.domain_learner.start_if_dns_diverted(rules)
        return placed, rules

    async def _block_until_policies_load(self, endpoints: Sequence[NetworkEndpoint]) -> None:
        """Block new containers until the policies are loaded. Existing containers keep their connectivity."""
        missing = next(store for store in self.stores if not store.is_synced)
        self._enforcement_error = f"policies are not loaded yet: {missing.source_health.message}"
        if self.netlink.table_fingerprints() != (None, None) or self.enforcer.loaded_ruleset is not None:
            return
        here = frozenset(address for endpoint in endpoints if endpoint.is_local for address in endpoint.addresses)
        await self.enforcer.enforce(
            self._compiler.compile(self.policy_store.snapshot, LocalPods(non_pod_addresses=here))
        )
        log.warning("policies are not loaded yet; new containers are blocked until they are")

    async def _log_denials(self) -> None:
        """Log denied packets with the policy that denied them; never returns."""
        while True:
            try:
                with reports.open_nflog_socket() as opened:
                    self.denial_logging_error = ""
                    while True:
                        for report in await reports.receive_denied_packets(opened):
                            self._log_denial(report)
            except EnvironmentFailure as exc:
                if self.denial_logging_error != str(exc):
                    log.warning("denied packets are counted but not logged", extra=fields(reason=exc))
                self.denial_logging_error = str(exc)
            await trio.sleep(NFLOG_RETRY_S)

    def _find_container_ids(self, source: IPAddress, destination: IPAddress) -> tuple[str, str]:
        """Return the containers that have these IPs now. By the time that a user asks, others may have them."""
        if self._container_ids_by_ip is None:
            endpoints = self.endpoint_store.endpoints(trio.current_time())
            interfaces = self.endpoint_store.host_network.foreign_interfaces
            self._container_ids_by_ip = {
                **{ip: endpoint.container for endpoint in endpoints for ip in endpoint.addresses},
                **{ip: interface.container for interface in interfaces for ip in interface.addresses},
            }
        return self._container_ids_by_ip.get(source, ""), self._container_ids_by_ip.get(destination, "")

    def _log_denied_request(self, denied: DeniedRequest) -> None:
        """Log a request that the HTTP proxy denied, and add it to the list of denials."""
        source = denied.source
        destination = denied.destination
        direction, policy = self.http_proxy.find_denying_policies(denied)
        self.denied_http_request_count += 1
        self.denial_log.add(
            DeniedAttempt(
                source,
                destination,
                Protocol.TCP.value,
                denied.port,
                policy,
                direction,
                denied.method_and_path,
                container_ids=self._find_container_ids(source, destination),
            ),
            denied.source_port,
            trio.current_time(),
        )
        held_back = self._denial_log_rate_limit.admit_log_event(f"{policy} {source} {destination}", trio.current_time())
        if held_back is not None:
            log.warning(
                "request refused by policy",
                extra=fields(
                    policy=policy,
                    source=source,
                    destination=destination,
                    port=denied.port,
                    request=denied.method_and_path or "not HTTP",
                    held_back=held_back,
                ),
            )

    def _log_denial(self, report: DeniedPacket) -> None:
        where = (report.protocol.lower(), str(report.destination_port))
        if where not in self.denied_packets_by_port and len(self.denied_packets_by_port) >= MAX_COUNTED_PORTS:
            where = (where[0], "other")
        self.denied_packets_by_port[where] = self.denied_packets_by_port.get(where, 0) + 1
        if report.nflog_tag == UNTRACKED_TAG:  # legacy iptables and tc announce no chain
            self.enforcer.require_header_rules()
        rules: PolicyRuleset | None = self.enforcer.loaded_ruleset
        reasons = {} if rules is None else rules.denial_reasons
        reason = reasons.get(report.nflog_tag) or STRAY_REASONS.get(report.nflog_tag)
        self.denial_log.add(
            DeniedAttempt(
                report.source,
                report.destination,
                report.protocol,
                report.destination_port,
                "" if reason is None else reason.policy_names,
                None if reason is None else reason.direction,
                probe_id=report.probe_id,
                container_ids=self._find_container_ids(report.source, report.destination),
            ),
            report.source_port,
            trio.current_time(),
        )
        held_back = self._denial_log_rate_limit.admit_log_event(
            f"{report.nflog_tag} {report.source} {report.destination}", trio.current_time()
        )
        if held_back is None:
            return
        log.warning(
            "refused by policy",
            extra=fields(
                direction="?" if reason is None or reason.direction is None else reason.direction.value,
                policy="?" if reason is None else reason.policy_names,
                protocol=report.protocol,
                source=report.source,
                source_port=report.source_port,
                destination=report.destination,
                port=report.destination_port,
                held_back=held_back,
            ),
        )
