"""Compile the policies of a cluster to a ruleset for the pods of this host. No I/O, and fast after small changes.

Only policies that apply to a pod of this host become rules. A pod's chain evaluates the Admin tier, then each
NetworkPolicy that selects the pod, and then denies. If no NetworkPolicy selects the pod, the Baseline tier follows the
Admin tier instead. If several origins select the pod, the packet must pass these stages for each origin.

The compiler caches its results for each policy, selector and local pod, by object identity, so that the change of one
pod is cheap. A new compiler returns the same ruleset for the same cluster.
"""

from collections import Counter
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from operator import is_

from weave.model.addresses import IPAddress
from weave.model.containers.foreign_interfaces import ForeignInterface
from weave.npc.policy.domain_backends import FrontendsByDomain, add_implied_peers
from weave.npc.policy.evaluation.matching import OriginPolicies, split_by_origin
from weave.npc.policy.evaluation.namespaces import selects_namespace_of
from weave.npc.policy.host_dns import has_dns_rule, has_domain_rule, list_trusted_dns_servers
from weave.npc.policy.model import (
    ClusterIdentity,
    ClusterPolicy,
    ClusterSnapshot,
    Direction,
    NamespacedName,
    NetworkPolicy,
    Operator,
    Pod,
    PolicyOrigin,
    Requirement,
    Selector,
    Tier,
    select_isolating_policies,
)
from weave.npc.policy.parsing.label_policies import omit_remote_label_policies
from weave.npc.policy.selectors import selector_matches
from weave.npc.ruleset.blocks import format_address
from weave.npc.ruleset.chains import (
    ALL_NODES,
    ChainScope,
    CompiledChain,
    build_deny_rules,
    compile_policy,
    compile_tier,
    deny_chain_name,
)
from weave.npc.ruleset.dns_access import build_dns_denied_sets
from weave.npc.ruleset.foreign_ports import build_foreign_port_sets
from weave.npc.ruleset.membership import DomainAddressesSpec, PodAddressesSpec, SetContents, SetElementTracker
from weave.npc.ruleset.model import (
    ADDRESS,
    FAMILIES,
    Accept,
    DenialReason,
    Goto,
    Jump,
    NftRule,
    PolicyChain,
    PolicyRuleset,
    PolicySet,
    Return,
    RuleAction,
    SetType,
    dispatch_map_name,
    dns_server_set_name,
    list_dispatch_map_names,
    resolver_set_name,
    short_hash,
    snat_client_map_name,
    unknown_client_map_name,
)

CLUSTER_NAME_SERVERS = PodAddressesSpec(
    "kube-system",
    None,
    Selector((Requirement("k8s-app", Operator.IN, frozenset({"kube-dns", "coredns", "node-local-dns"})),)),
)
"""Selects the pods of the cluster's DNS service by their well-known labels."""


@dataclass(frozen=True, slots=True)
class LocalPods:
    """The IP addresses on this host's weave bridge: those of each pod, and those that belong to no pod."""

    addresses_by_pod: Mapping[NamespacedName, tuple[IPAddress, ...]] = field(default_factory=dict)
    """The local pods that the source has reported, with their actual addresses."""
    non_pod_addresses: frozenset[IPAddress] = frozenset()
    """The addresses of endpoints that are not pods; no policy applies to them."""
    node_name: str = ""
    """The name of this host in `ClusterSnapshot.nodes`."""
    foreign_interfaces: tuple[tuple[NamespacedName | None, ForeignInterface], ...] = ()
    """Each foreign interface with its pod, whose `addresses_by_pod` include its IPs; None if the pod is unknown."""
    detects_snat_clients: bool = False
    """Whether a client that another host has SNATed is an unknown client. Kubernetes' policies see that host's IP."""
    remote_bridge_addresses: tuple[IPAddress, ...] = ()
    """The IPs to which other hosts SNAT such clients."""
    bridge_ports: Mapping[IPAddress, str] = field(default_factory=dict)
    """The name of the bridge port of each address."""

    @property
    def foreign_addresses(self) -> frozenset[IPAddress]:
        """Return the IPs of the foreign interfaces."""
        return frozenset(address for _, interface in self.foreign_interfaces for address in interface.addresses)


@dataclass(frozen=True, slots=True)
class _PolicyProfile:
    """The set of policies that select a pod in one direction. Pods with the same set share an nftables chain."""

    admin_policies: tuple[ClusterPolicy, ...] = ()
    network_policies: tuple[NetworkPolicy, ...] = ()
    baseline_policies: tuple[ClusterPolicy, ...] = ()

    @property
    def has_domain_rules(self) -> bool:
        """Return whether any of these policies has an egress rule with domain names."""
        stages = (self.admin_policies, self.network_policies, self.baseline_policies)
        return any(has_domain_rule(policy) for stage in stages for policy in stage)

    @property
    def cache_key(self) -> tuple[tuple[int, ...], ...]:
        return tuple(
            tuple(map(id, part)) for part in (self.admin_policies, self.network_policies, self.baseline_policies)
        )


_PodClass = tuple[str, bool, frozenset[tuple[str, str]]]
"""The namespaces and labels of a pod, which determine its policies."""
_Identity = tuple[ChainScope, tuple[tuple[int, ...], ...]]
"""The identity of a profile in a scope. It is equal if the profile contains the same objects."""


@dataclass(frozen=True, slots=True)
class _LocalPod:
    """A local pod's addresses and policies.

    Successive rulesets reuse the same string objects for the addresses, which makes rulesets fast to compare.
    """

    pod: Pod | None
    addresses: tuple[IPAddress, ...]
    family_and_address_texts: tuple[tuple[int, str], ...]
    """The family and the nft syntax of each address on the weave bridge."""
    dispatch_map_entries: tuple[tuple[str, str, _Identity, _PolicyProfile], ...]
    """For each address and each direction that has policies: the address, the name of the map, and the profile."""


@dataclass(eq=False, slots=True)
class _ChainsAndSets:
    """The chains and set definitions of a ruleset: the part that stays the same when pod addresses change."""

    profiles: Mapping[_Identity, _PolicyProfile] = field(default_factory=dict)
    """The compiled profiles. They are kept alive so that their identities stay unique."""
    pod_chain_names: dict[_Identity, str] = field(default_factory=dict)
    chains: dict[str, PolicyChain] = field(default_factory=dict)
    denial_reasons: dict[str, DenialReason] = field(default_factory=dict)
    constant_sets: dict[str, PolicySet] = field(default_factory=dict)
    dynamic_sets: dict[str, tuple[SetType, int, SetContents]] = field(default_factory=dict)
    compiled_chain_cache: dict[object, tuple[object, CompiledChain]] = field(default_factory=dict)
    """The compiled chains of policies and tiers, each with its source object."""
    profiles_with_domain_rules: frozenset[_Identity] = frozenset()
    """The profiles that have domain name rules."""
    dns_probes: dict[str, PolicyChain] = field(default_factory=dict)
    """For each egress chain, the rules that must allow a query to a resolver (`dns_access`)."""
    set_names_by_domain: Mapping[tuple[str, int], tuple[str, ...]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class _Dispatch:
    """The local pods' addresses in the maps and sets that dispatch packets. Remote pods do not change them."""

    local_pods: list[_LocalPod]
    chains_by_map: dict[str, dict[str, str]]
    policed_ips: dict[int, frozenset[str]]
    resolving_ips: dict[int, frozenset[str]]
    """The addresses of the pods that have domain name rules."""


class RulesetCompiler:
    """Compiles cluster state to rulesets, and reuses the results of the previous compilation where possible."""

    def __init__(self) -> None:
        self._set_element_tracker = SetElementTracker()
        self._chains_and_sets = _ChainsAndSets()
        self._cluster_identity = ClusterIdentity()
        self._sets: Mapping[str, PolicySet] = {}
        self._policy_index_cache_key: tuple[object, ...] = ()
        self._frontends_by_domain: FrontendsByDomain = {}
        self._policies_by_namespace: dict[str, list[NetworkPolicy]] = {}
        self._policies_by_tier: dict[Tier, list[ClusterPolicy]] = {}
        self._resolver_sets: dict[str, PolicySet] | None = None
        """None after a change of the policies or of the profiles."""
        self._cached_local_pods: dict[NamespacedName, _LocalPod] = {}
        """The local pods of the last compilation, sorted."""
        self._dispatch: _Dispatch | None = None

    def compile(self, cluster: ClusterSnapshot, local: LocalPods) -> PolicyRuleset:
        """Return the ruleset for this host."""
        self._set_element_tracker.update(cluster, local.node_name)
        if cluster.cluster_identity != self._cluster_identity:  # the compiled chains depend on it
            self._cluster_identity = cluster.cluster_identity
            self._chains_and_sets = _ChainsAndSets()
            self._dispatch = None
        self._reindex_policies(cluster, local)
        self._cached_local_pods = dict(self._compile_local_pods(cluster, local))
        local_pods = list(self._cached_local_pods.values())
        if self._dispatch is None or self._dispatch.local_pods != local_pods:
            self._dispatch = self._compile_dispatch(local_pods, detects_snat_clients=local.detects_snat_clients)
        self._sets = self._populate_sets(cluster)
        rules = PolicyRuleset(
            self._sets,
            self._chains_and_sets.chains,
            self._dispatch.chains_by_map,
            self._dispatch.policed_ips,
            _bridge_allowlist_by_family(local_pods, local.non_pod_addresses),
            self._chains_and_sets.denial_reasons,
            self._dispatch.resolving_ips,
            self._chains_and_sets.set_names_by_domain,
            build_foreign_port_sets(
                local.foreign_interfaces,
                {key for key, pod in self._cached_local_pods.items() if pod.dispatch_map_entries},
            ),
            snat_source_ips=self._list_snat_source_ips() if local.detects_snat_clients else {},
            ingress_restricted_ports=_select_ingress_restricted_ports(local_pods, local.bridge_ports),
        )
        probes = self._chains_and_sets.dns_probes
        return replace(rules, dns_denied_sets=build_dns_denied_sets(rules, cluster.host_dns, probes))

    def _compile_dispatch(self, local_pods: list[_LocalPod], *, detects_snat_clients: bool) -> _Dispatch:
        """Compile the chains of the local pods' profiles, and map each address to its chain."""
        governed = [entry for pod in local_pods for entry in pod.dispatch_map_entries]
        profiles = {identity: profile for _, _, identity, profile in governed}
        if profiles.keys() != self._chains_and_sets.profiles.keys():
            self._chains_and_sets = self._build_chains_and_sets(profiles)
            self._resolver_sets = None
            specs = [spec for _, _, spec in self._chains_and_sets.dynamic_sets.values()]
            self._set_element_tracker.retain_sets([*specs, *([ALL_NODES] if detects_snat_clients else ())])
        dispatch: dict[str, dict[str, str]] = {
            name: {} for family in FAMILIES for name in list_dispatch_map_names(family)
        }
        policed: dict[int, set[str]] = {family: set() for family in FAMILIES}
        resolving: dict[int, set[str]] = {
            scope.family: set() for scope, _ in self._chains_and_sets.profiles_with_domain_rules
        }
        for address, name, identity, _ in governed:
            family = identity[0].family
            if identity in self._chains_and_sets.profiles_with_domain_rules:
                resolving[family].add(address)
            dispatch[name][address] = self._chains_and_sets.pod_chain_names[identity]
            policed[family].add(address)
        return _Dispatch(
            local_pods,
            dispatch,
            {family: frozenset(addresses) for family, addresses in policed.items()},
            {family: frozenset(addresses) for family, addresses in resolving.items()},
        )

    def _list_snat_source_ips(self) -> dict[int, frozenset[str]]:
        return {family: self._set_element_tracker.elements(ALL_NODES, family) for family in FAMILIES}

    def _compile_local_pods(
        self, cluster: ClusterSnapshot, local: LocalPods
    ) -> Iterator[tuple[NamespacedName, _LocalPod]]:
        """Yield the local pods in sorted order. Only new and changed pods are compiled."""
        classes: dict[_PodClass, dict[Direction, _PolicyProfile]] = {}
        foreign = local.foreign_addresses
        for key, addresses in sorted(local.addresses_by_pod.items()):
            pod = cluster.pods.get(key)
            known = self._cached_local_pods.get(key)
            if known is not None and known.pod is pod and known.addresses == addresses:
                yield key, known
            elif pod is None or pod.host_network:
                yield key, _build_local_pod(pod, addresses, {}, foreign, detects_snat_clients=False)
            else:
                pod_class = (pod.namespace, pod.is_also_in_default, frozenset(pod.labels.items()))
                if pod_class not in classes:
                    classes[pod_class] = self._profiles_of(pod, cluster)
                yield (
                    key,
                    _build_local_pod(
                        pod, addresses, classes[pod_class], foreign, detects_snat_clients=local.detects_snat_clients
                    ),
                )

    def _populate_sets(self, cluster: ClusterSnapshot) -> dict[str, PolicySet]:
        """Return the nftables sets with their current elements. Unchanged sets keep their object identity."""
        filled = dict(self._chains_and_sets.constant_sets)
        for name, (kind, family, spec) in self._chains_and_sets.dynamic_sets.items():
            elements = self._set_element_tracker.elements(spec, family)
            known = self._sets.get(name)
            filled[name] = known if known is not None and known.elements is elements else PolicySet(kind, elements)
        if self._chains_and_sets.profiles_with_domain_rules:
            self._resolver_sets = self._resolver_sets or _build_resolver_sets(cluster, self._chains_and_sets.profiles)
            filled |= self._resolver_sets
        return filled

    def _reindex_policies(self, cluster: ClusterSnapshot, local: LocalPods) -> None:
        """Reindex the policies and clear the per-pod cache, if policies or namespaces have changed."""
        policies = omit_remote_label_policies(cluster, local.addresses_by_pod)
        state = (cluster.cluster_policies, cluster.namespaces, cluster.host_dns, *policies)
        if (
            len(state) == len(self._policy_index_cache_key)
            and cluster.frontends_by_domain == self._frontends_by_domain
            and all(map(is_, state, self._policy_index_cache_key, strict=True))
        ):
            return
        self._policy_index_cache_key = state
        self._frontends_by_domain = cluster.frontends_by_domain
        self._cached_local_pods = {}
        self._policies_by_namespace = {}
        for policy in sorted(policies, key=lambda policy: policy.key):
            self._policies_by_namespace.setdefault(policy.namespace, []).append(add_implied_peers(policy, cluster))
        ordered = sorted(
            (add_implied_peers(policy, cluster) for policy in cluster.cluster_policies.values()),
            key=lambda policy: (policy.priority, policy.name),
        )
        self._resolver_sets = None
        self._policies_by_tier = {tier: [policy for policy in ordered if policy.tier is tier] for tier in Tier}

    def _profiles_of(self, pod: Pod, cluster: ClusterSnapshot) -> dict[Direction, _PolicyProfile]:
        """Return the policies that select a pod, as one `_PolicyProfile` for each direction that has policies."""
        policies = [
            policy
            for namespace in pod.namespaces
            for policy in self._policies_by_namespace.get(namespace, ())
            if selector_matches(policy.pod_selector, pod.labels)
        ]
        tiers = {
            tier: [
                policy
                for policy in policies
                if selects_namespace_of(policy.namespace_selector, pod, cluster.namespaces)
                and selector_matches(policy.pod_selector, pod.labels)
            ]
            for tier, policies in self._policies_by_tier.items()
        }
        profiles = {
            Direction.EGRESS: _PolicyProfile(
                tuple(policy for policy in tiers[Tier.ADMIN] if policy.egress),
                tuple(policy for policy in policies if policy.egress is not None),
                tuple(policy for policy in tiers[Tier.BASELINE] if policy.egress),
            ),
            Direction.INGRESS: _PolicyProfile(
                tuple(policy for policy in tiers[Tier.ADMIN] if policy.ingress),
                tuple(policy for policy in policies if policy.ingress is not None),
                tuple(policy for policy in tiers[Tier.BASELINE] if policy.ingress),
            ),
        }
        return {direction: profile for direction, profile in profiles.items() if profile != _PolicyProfile()}

    def _build_chains_and_sets(self, profiles: Mapping[_Identity, _PolicyProfile]) -> _ChainsAndSets:
        made = _ChainsAndSets(profiles)
        users = Counter(
            (scope, id(policy)) for (scope, _), profile in profiles.items() for policy in profile.network_policies
        )
        for identity, profile in profiles.items():
            scope, _ = identity
            shared = {policy for policy in map(id, profile.network_policies) if users[scope, policy] > 1}
            made.pod_chain_names[identity] = self._compile_profile(made, profile, scope, shared)
        _add_dns_interception(made)
        return made

    def _compile_profile(
        self, structure: _ChainsAndSets, profile: _PolicyProfile, scope: ChainScope, shared: Container[int]
    ) -> str:
        """Create the nftables chain for the policies that select a pod, and return the chain's name."""
        origins = split_by_origin(profile.admin_policies, profile.network_policies, profile.baseline_policies)
        parts = [[NftRule((), Jump(self._compile_filter(structure, earlier, scope)))] for earlier in origins[:-1]]
        parts.append(self._compile_last_origin(structure, origins[-1], scope, shared))
        name = _add_hashed_chain(structure, scope.direction.value, scope, [rule for part in parts for rule in part])
        if scope.direction is Direction.EGRESS:
            without_dns_rule = (
                part
                for policies, part in zip(origins, parts, strict=True)
                if not any(map(has_dns_rule, policies.all_policies))
            )
            probe = tuple(rule for part in without_dns_rule for rule in part)
            structure.dns_probes[name] = PolicyChain(scope.family, probe)
        return name

    def _compile_last_origin(
        self, structure: _ChainsAndSets, policies: OriginPolicies, scope: ChainScope, shared: Container[int]
    ) -> list[NftRule]:
        """Return the rules that give the final verdict.

        A policy's rules are inlined. A policy in `shared`, which the chains of several profiles use, gets its own chain
        instead. Fewer chains make updates faster, because the kernel checks all chains of the table for loops whenever
        a map element with a jump is added.
        """
        rules = []
        if policies.admin_policies:
            rules.append(_jump_to(structure, self._compile_tier(structure, policies.admin_policies, scope)))
        for policy in policies.network_policies:
            compiled = self._compile_policy(structure, policy, scope)
            if id(policy) in shared:
                rules.append(_jump_to(structure, compiled, policy.display_name))
            else:
                rules += compiled.chain.rules
        if policies.network_policies:
            rules += _default_deny_rules(structure, policies.network_policies, scope.direction, scope.family)
        elif policies.baseline_policies:
            rules.append(_jump_to(structure, self._compile_tier(structure, policies.baseline_policies, scope)))
        return rules

    def _compile_filter(self, structure: _ChainsAndSets, policies: OriginPolicies, scope: ChainScope) -> str:
        """Create a chain that denies what one origin denies, and otherwise returns. Return the chain's name.

        `return` leaves only one chain, so all stages are inlined or reached by `goto`.
        """
        rules: list[NftRule] = []
        for policy in policies.network_policies:
            rules += _return_instead_of_accept(self._compile_policy(structure, policy, scope), Return())
        if policies.network_policies:
            rules += _default_deny_rules(structure, policies.network_policies, scope.direction, scope.family)
        elif policies.baseline_policies:
            baseline = self._compile_tier(structure, policies.baseline_policies, scope)
            rules += _return_instead_of_accept(baseline, Return())
        if policies.admin_policies:
            after_admin = Goto(_add_hashed_chain(structure, "filter", scope, rules))
            admin = self._compile_tier(structure, policies.admin_policies, scope)
            rules = [*_return_instead_of_accept(admin, after_admin), NftRule((), after_admin)]
        return _add_hashed_chain(structure, "filter", scope, rules)

    def _compile_policy(self, structure: _ChainsAndSets, policy: NetworkPolicy, scope: ChainScope) -> CompiledChain:
        at = (scope, id(policy))
        known = structure.compiled_chain_cache.get(at) or self._chains_and_sets.compiled_chain_cache.get(at)
        compiled = known[1] if known else compile_policy(policy, scope, self._cluster_identity)
        return _add_chain(structure, at, policy, compiled)

    def _compile_tier(
        self, structure: _ChainsAndSets, policies: Sequence[ClusterPolicy], scope: ChainScope
    ) -> CompiledChain:
        at = (scope, *map(id, policies))
        known = structure.compiled_chain_cache.get(at) or self._chains_and_sets.compiled_chain_cache.get(at)
        compiled = known[1] if known else compile_tier(policies, scope, self._cluster_identity)
        return _add_chain(structure, at, policies, compiled)


def _jump_to(structure: _ChainsAndSets, compiled: CompiledChain, comment: str = "") -> NftRule:
    """Add a compiled chain to the ruleset, and return the rule that jumps to it."""
    structure.chains[compiled.name] = compiled.chain
    return NftRule((), Jump(compiled.name), comment)


def _add_hashed_chain(structure: _ChainsAndSets, prefix: str, scope: ChainScope, rules: Iterable[NftRule]) -> str:
    chain = PolicyChain(scope.family, tuple(rules))
    name = f"{prefix}-{short_hash(chain)}"
    structure.chains[name] = chain
    return name


def _return_instead_of_accept(compiled: CompiledChain, on_pass: RuleAction) -> Iterator[NftRule]:
    """Yield a chain's rules with `return` for each accept, and `on_pass` for each Pass rule of a tier."""
    verdicts: dict[RuleAction, RuleAction] = {Accept(): Return(), Return(): on_pass}
    return (replace(rule, verdict=verdicts.get(rule.verdict, rule.verdict)) for rule in compiled.chain.rules)


def _add_chain(
    structure: _ChainsAndSets, cache_key: object, policies: object, compiled: CompiledChain
) -> CompiledChain:
    """Cache a compiled chain, and add its sets and deny chains to the ruleset."""
    if cache_key not in structure.compiled_chain_cache:
        structure.compiled_chain_cache[cache_key] = (policies, compiled)
        structure.dynamic_sets |= compiled.dynamic_sets
        structure.constant_sets |= compiled.constant_sets
        for tag, (chain, reason) in compiled.deny_chains.items():
            structure.chains[deny_chain_name(tag)] = chain
            structure.denial_reasons[tag] = reason
    return compiled


def _add_dns_interception(structure: _ChainsAndSets) -> None:
    """Prepare DNS interception for the policies that have domain name rules.

    Add the nftables sets of the cluster's DNS servers, and record which sets receive the IPs of each domain name.
    """
    structure.profiles_with_domain_rules = frozenset(
        identity
        for identity, profile in structure.profiles.items()
        if identity[0].direction is Direction.EGRESS and profile.has_domain_rules
    )
    if not structure.profiles_with_domain_rules:
        return
    for family in FAMILIES:
        structure.dynamic_sets[dns_server_set_name(family)] = (ADDRESS[family], family, CLUSTER_NAME_SERVERS)
    by_set: dict[tuple[str, int], list[str]] = {}
    for name, (_, family, contents) in structure.dynamic_sets.items():
        for domain in contents.names if isinstance(contents, DomainAddressesSpec) else ():
            by_set.setdefault((domain, family), []).append(name)
    structure.set_names_by_domain = {key: tuple(names) for key, names in by_set.items()}


def _default_deny_rules(
    structure: _ChainsAndSets, policies: Iterable[NetworkPolicy], direction: Direction, family: int
) -> tuple[NftRule, ...]:
    """Return the default-deny rules at the end of a pod's policy chain.

    These rules are inlined in that chain, because each additional chain makes nftables updates slower (see
    `_compile_last_origin`).
    """
    policy_names = ", ".join(f"{policy.namespace}/{policy.name}" for policy in select_isolating_policies(policies))
    tag, rules, reason = build_deny_rules(direction, family, policy_names)
    structure.denial_reasons[tag] = reason
    return rules


def _build_resolver_sets(
    cluster: ClusterSnapshot, profiles: Mapping[_Identity, _PolicyProfile]
) -> dict[str, PolicySet]:
    """Return the sets of further trusted DNS servers. They are empty on Kubernetes, where tenants write policies."""
    servers = set(cluster.host_dns.resolvers)
    if cluster.host_dns.weave_dns_addresses:
        local_names = {policy.key for profile in profiles.values() for policy in profile.network_policies}
        policies = [
            policy
            for key, policy in cluster.policies.items()
            if policy.origin is not PolicyOrigin.LABEL or key in local_names
        ]
        servers.update(list_trusted_dns_servers([*policies, *cluster.cluster_policies.values()]))
    return {
        resolver_set_name(family): PolicySet(
            ADDRESS[family], frozenset(format_address(server) for server in servers if server.version == family)
        )
        for family in FAMILIES
    }


def _build_local_pod(
    pod: Pod | None,
    addresses: tuple[IPAddress, ...],
    profiles: Mapping[Direction, _PolicyProfile],
    foreign_addresses: Container[IPAddress],
    *,
    detects_snat_clients: bool,
) -> _LocalPod:
    weave_texts = []
    entries = []
    for address in addresses:
        family = address.version
        text = format_address(address)
        for direction, profile in profiles.items():
            identity = (ChainScope(direction, family), profile.cache_key)
            entries.append((text, dispatch_map_name(direction, family), identity, profile))
        is_foreign = address in foreign_addresses
        if not is_foreign:
            weave_texts.append((family, text))
        if (ingress := profiles.get(Direction.INGRESS)) is not None and (is_foreign or detects_snat_clients):
            identity = (ChainScope(Direction.INGRESS, family, is_for_unknown_clients=True), ingress.cache_key)
            map_name = unknown_client_map_name(family) if is_foreign else snat_client_map_name(family)
            entries.append((text, map_name, identity, ingress))
    return _LocalPod(pod, addresses, tuple(weave_texts), tuple(entries))


def _select_ingress_restricted_ports(pods: Iterable[_LocalPod], ports: Mapping[IPAddress, str]) -> frozenset[str]:
    restricted = (
        pod
        for pod in pods
        if any(scope.direction is Direction.INGRESS for _, _, (scope, _), _ in pod.dispatch_map_entries)
    )
    return frozenset(port for pod in restricted for address in pod.addresses if (port := ports.get(address)))


def _bridge_allowlist_by_family(pods: Iterable[_LocalPod], others: Iterable[IPAddress]) -> dict[int, frozenset[str]]:
    texts = [
        *((address.version, format_address(address)) for address in others),
        *(entry for pod in pods for entry in pod.family_and_address_texts),
    ]
    return {family: frozenset(text for version, text in texts if version == family) for family in FAMILIES}
