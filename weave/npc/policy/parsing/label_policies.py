"""Translate the labels `weave.allow` and `weave.egress` to a NetworkPolicy for one container. No I/O.

    label  = entry, entry, ...
    entry  = PEER[:PORT[-PORT][/PROTOCOL]]
    PEER   = SERVICE | PROJECT/SERVICE | IP | CIDR | [IPv6 address or CIDR] | domain name or @internet (egress only)

A label isolates its container in one direction, and allows only its entries. Egress also allows DNS queries to the
container's host and to that host's resolvers. A label with any invalid entry allows none of its entries, because a
misplaced comma can turn the rest into a wider rule.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace

from weave.defaults import MAX_PORT
from weave.model.addresses import ip_network, is_address
from weave.model.containers.labels import COMPOSE_PROJECT, COMPOSE_SERVICE, is_label_value
from weave.model.containers.policy_labels import ALLOW_LABEL, EGRESS_LABEL, MAX_TEXT_BYTES, read_policy_labels
from weave.model.internet import INTERNET_BLOCKS, SPECIAL_PURPOSE_RANGES
from weave.model.protocols import DNS_PORT
from weave.npc.policy.domains import parse_domain
from weave.npc.policy.model import (
    CidrPeer,
    ClusterSnapshot,
    DomainPeer,
    ExternalPeer,
    HostPeer,
    LocalNetworks,
    NamespacedName,
    NetworkPolicy,
    Operator,
    Peer,
    Pod,
    PodPeer,
    PolicyOrigin,
    PolicyRule,
    PortRange,
    Protocol,
    Requirement,
)
from weave.npc.policy.parsing.fields import ManifestError, quote
from weave.npc.policy.parsing.parts import parse_cidr_block
from weave.npc.policy.selectors import EVERYTHING, select_by_labels, selector_matches

SUBJECT_LABEL = "weave.local/policy-subject"
"""Has a unique value on each pod with policy labels. `weave-npc` sets this label; a container cannot."""
NAME_PREFIX = "label:"
INTERNET = "@internet"
_DNS_RULE = PolicyRule(
    (HostPeer(is_local=True),),
    (PortRange(Protocol.UDP, DNS_PORT, DNS_PORT), PortRange(Protocol.TCP, DNS_PORT, DNS_PORT)),
    field_path=f"{EGRESS_LABEL} (DNS)",
)
_ENTRY = re.compile(
    r"(?:\[(?P<bracketed>[^]]*:[^]]*)]|(?P<ipv6_cidr>[^/]*:[^/]*:[^/]*/[0-9]+)|(?P<plain>[^:]+))(?::(?P<ports>[^:]*))?"
)
_PORTS = re.compile(r"(?P<first>[0-9]{1,5})(?:-(?P<last>[0-9]{1,5}))?(?:/(?P<protocol>tcp|udp|sctp))?", re.IGNORECASE)


@dataclass(slots=True)
class LabelPolicyBuilder:
    """Adds the label policies to a cluster. The result is cached, because the compiler compares by identity."""

    _policies_by_pod: dict[NamespacedName, tuple[object, NetworkPolicy]] = field(default_factory=dict)
    _other_policies: Mapping[NamespacedName, NetworkPolicy] | None = None
    _all_policies: Mapping[NamespacedName, NetworkPolicy] = field(default_factory=dict)

    def add_policies(self, cluster: ClusterSnapshot) -> ClusterSnapshot:
        """Return the cluster with a policy for each container that has policy labels."""
        previous, networks = self._policies_by_pod, cluster.local_networks
        self._policies_by_pod = {
            key: previous[key]
            if key in previous and previous[key][0] == (pod.labels, pod.bridge_services, networks)
            else ((pod.labels, pod.bridge_services, networks), parse_label_policy(pod, networks))
            for key, pod in cluster.pods.items()
            if SUBJECT_LABEL in pod.labels
        }
        if not self._policies_by_pod:
            return cluster
        if cluster.policies is not self._other_policies or self._policies_by_pod != previous:
            self._other_policies = cluster.policies
            added = {policy.key: policy for _, policy in self._policies_by_pod.values()}
            self._all_policies = {**cluster.policies, **added}
        return replace(cluster, policies=self._all_policies)


def list_label_policies(cluster: ClusterSnapshot) -> Iterator[tuple[NetworkPolicy, Pod, Mapping[str, str]]]:
    """Yield each label policy of a cluster, with its container and the text of each label."""
    for policy in cluster.policies.values():
        if policy.origin is PolicyOrigin.LABEL:
            pod = cluster.pods[NamespacedName(policy.namespace, policy.name.removeprefix(NAME_PREFIX))]
            yield policy, pod, read_policy_labels(pod.labels)


def has_internet_entry(cluster: ClusterSnapshot, pod: Pod | None) -> bool:
    """Return whether a container has a valid label with `@internet`."""
    if pod is None:
        return False
    policy = cluster.policies.get(NamespacedName(pod.namespace, PolicyOrigin.LABEL.qualify(NAME_PREFIX + pod.name)))
    rules = () if policy is None else policy.egress or ()
    return any(isinstance(peer, ExternalPeer) and peer.is_internet for rule in rules for peer in rule.peers or ())


def omit_remote_label_policies(cluster: ClusterSnapshot, local_pods: Iterable[NamespacedName]) -> list[NetworkPolicy]:
    """Return a cluster's policies, except the label policies whose selector requires the subject of a remote pod."""
    local_subjects = {cluster.pods[key].labels.get(SUBJECT_LABEL) for key in local_pods if key in cluster.pods}

    def is_remote(policy: NetworkPolicy) -> bool:
        match policy.pod_selector.requirements:
            case (Requirement(key, Operator.IN, subjects),) if key == SUBJECT_LABEL:
                return policy.origin is PolicyOrigin.LABEL and local_subjects.isdisjoint(subjects)
        return False

    return [policy for policy in cluster.policies.values() if not is_remote(policy)]


def parse_label_policy(pod: Pod, local_networks: LocalNetworks | None) -> NetworkPolicy:
    """Return the policy of a pod that has `SUBJECT_LABEL`. Errors are listed in the policy's `problems`."""
    rules: dict[str, tuple[PolicyRule, ...]] = {}
    problems = []
    for label, text in read_policy_labels(pod.labels).items():
        try:
            rules[label] = _parse_label(label, text, pod, local_networks)
        except ManifestError as exc:
            rules[label] = ()
            problems.append(f"{exc}; the label allows none of its entries.")
    return NetworkPolicy(
        pod.namespace,
        f"{NAME_PREFIX}{pod.name}",
        select_by_labels({SUBJECT_LABEL: pod.labels[SUBJECT_LABEL]}),
        rules.get(ALLOW_LABEL),
        (*rules[EGRESS_LABEL], _DNS_RULE) if EGRESS_LABEL in rules else None,
        tuple(problems),
        PolicyOrigin.LABEL,
    )


def _parse_label(label: str, text: str, pod: Pod, local_networks: LocalNetworks | None) -> tuple[PolicyRule, ...]:
    if len(text.encode()) > MAX_TEXT_BYTES:
        raise ManifestError(f"{label} is longer than {MAX_TEXT_BYTES} bytes, which is the limit")
    entries = filter(None, map(str.strip, text.split(",")))
    return tuple(_parse_entry(label, entry, pod, local_networks) for entry in entries)


def _parse_entry(label: str, entry: str, pod: Pod, local_networks: LocalNetworks | None) -> PolicyRule:
    place = f"the entry {quote(entry)} of {label}"
    if not entry.isascii() or not entry.isprintable() or " " in entry or "%" in entry:
        raise ManifestError(f"{place} has a space or an invalid character; separate entries with commas")
    peer_text, ports_text = _split_entry(entry, place)
    is_egress = label == EGRESS_LABEL
    if peer_text.startswith("@"):
        peers = _parse_internet(peer_text, local_networks, place, is_egress=is_egress)
    else:
        peer = _parse_peer(peer_text, pod.labels.get(COMPOSE_PROJECT, ""), place, allows_domains=is_egress)
        peers = (peer, *_list_bridge_peers(peer, pod))
    ports = None if ports_text is None else (_parse_ports(ports_text, place),)
    return PolicyRule(peers, ports, field_path=f"{label}={entry}")


def _parse_internet(
    text: str, local_networks: LocalNetworks | None, place: str, *, is_egress: bool
) -> tuple[Peer, ...]:
    if text.lower() != INTERNET:
        raise ManifestError(f"{place} is unknown; the only name that starts with @ is {INTERNET}")
    if not is_egress:
        raise ManifestError(f"{place} is valid only in {EGRESS_LABEL}; to admit any client, write 0.0.0.0/0, ::/0")
    if local_networks is None:
        raise ManifestError(
            f"{place} needs the addresses of the hosts, which the router has not reported yet (if this lasts, run the "
            "same version of the router and weave-npc)"
        )
    return list_internet_peers(local_networks)


def list_internet_peers(local_networks: LocalNetworks) -> tuple[Peer, ...]:
    """Return a peer for each IP family: Cilium's `world` without the special-purpose ranges and the local networks."""
    excluded = (*SPECIAL_PURPOSE_RANGES, *local_networks.prefixes)
    return tuple(
        ExternalPeer(CidrPeer(block, tuple(filter(block.overlaps, excluded))), is_internet=True)
        for block in INTERNET_BLOCKS
    )


def _list_bridge_peers(peer: Peer, pod: Pod) -> Iterator[CidrPeer]:
    """Yield the IPs of a service's containers that are only in bridge networks of the pod's host."""
    if isinstance(peer, PodPeer):
        for project, service, address in pod.bridge_services:
            if selector_matches(peer.pod_selector, {COMPOSE_PROJECT: project, COMPOSE_SERVICE: service}):
                yield CidrPeer(ip_network(address))


def _split_entry(entry: str, place: str) -> tuple[str, str | None]:
    if is_address(entry):
        return entry, None
    match = _ENTRY.fullmatch(entry)
    if match is None:
        raise ManifestError(f"{place} should be like web, web:80, 10.0.0.0/8:53/udp or [fd00::1]:80")
    return match["bracketed"] or match["ipv6_cidr"] or match["plain"], match["ports"]


def _parse_peer(text: str, own_project: str, place: str, *, allows_domains: bool) -> Peer:
    head, slash, tail = text.partition("/")
    if is_address(text):
        return CidrPeer(parse_cidr_block(str(ip_network(text)), place))
    if ":" in text or (slash and "." in head):  # the name of a project has no dot
        return CidrPeer(parse_cidr_block(text, place))
    if slash:
        return _select_service(head, tail, place)
    if "." in text:
        if not allows_domains:
            raise ManifestError(f"{place} is not an IP address, and only {EGRESS_LABEL} accepts domain names")
        return DomainPeer((parse_domain(text, place),))
    if text.isdecimal():
        raise ManifestError(f"{place} has no peer; write a peer before each port, like web:80, web:443")
    if not own_project:
        raise ManifestError(f"{place} names no project, and the container is in none; write PROJECT/SERVICE")
    return _select_service(own_project, text, place)


def _select_service(project: str, service: str, place: str) -> PodPeer:
    """Return the containers of a Compose service, in whichever namespace they are."""
    if not all(name and is_label_value(name) for name in (project, service)):
        raise ManifestError(f"{place} should name a service, like web or shop/web")
    return PodPeer(EVERYTHING, select_by_labels({COMPOSE_PROJECT: project, COMPOSE_SERVICE: service}))


def _parse_ports(text: str, place: str) -> PortRange:
    match = _PORTS.fullmatch(text)
    if match is not None:
        first, last = int(match["first"]), int(match["last"] or match["first"])
        if 0 < first <= last <= MAX_PORT:
            return PortRange(Protocol((match["protocol"] or "tcp").upper()), first, last)
    raise ManifestError(f"{place} should have a port like 80, 8000-8010 or 53/udp")
