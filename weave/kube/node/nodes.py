"""Parse Node objects, and choose the nodes that the router connects to. No I/O."""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from weave.kube import limits
from weave.kube.resource import as_list, as_mapping, as_text, metadata
from weave.model.addresses import IPNetwork, ip_address, is_address

UP_REASON = "WeaveIsUp"
STARTING_REASON = "WeaveIsStarting"
UNAVAILABLE = "NetworkUnavailable"
EXCLUDE_LABEL = "node.kubernetes.io/exclude-from-external-load-balancers"
IDENTITY_ANNOTATION = "weave.network/identity"
_IDENTITY = re.compile(r"[0-9a-f:]{17} [0-9A-Za-z+/=]{172}")
_KINDS = ("InternalIP", "ExternalIP")


@dataclass(frozen=True, slots=True)
class NodeView:
    """The fields of a Node that the agent uses."""

    name: str
    uid: str
    """Changes when a node of this name is deleted and created again."""
    addresses: tuple[str, ...]
    """The node's internal IPs, or its external IPs if it has no internal ones."""
    is_ready: bool
    runs_weave: bool
    has_lb_exclusion_label: bool = False
    all_addresses: tuple[str, ...] = ()
    """The node's internal and external IPs."""
    is_cordoned: bool = False
    identity: str = ""
    """The peer name and the public key of the node's router; empty if the annotation is missing or invalid."""


@dataclass(frozen=True, slots=True)
class PeerNode:
    """A node that the router connects to."""

    name: str
    preferred_address: str
    further_addresses: tuple[str, ...]


def read_node(value: object) -> NodeView | None:
    """Parse a Node object; return None if it is invalid."""
    name = as_text(metadata(value).get("name"))
    if not name:
        return None
    status = as_mapping(as_mapping(value).get("status"))
    conditions = {
        as_text(as_mapping(condition).get("type")): as_mapping(condition)
        for condition in as_list(status.get("conditions"))
    }
    network = conditions.get(UNAVAILABLE, {})
    addresses = _addresses_by_kind(as_list(status.get("addresses")))
    identity = as_text(as_mapping(metadata(value).get("annotations")).get(IDENTITY_ANNOTATION))
    return NodeView(
        name,
        as_text(metadata(value).get("uid")),
        tuple(addresses["InternalIP"] or addresses["ExternalIP"]),
        is_ready=as_mapping(conditions.get("Ready")).get("status") == "True",
        runs_weave=network.get("status") == "False" and network.get("reason") == UP_REASON,
        has_lb_exclusion_label=EXCLUDE_LABEL in as_mapping(metadata(value).get("labels")),
        all_addresses=(*addresses["InternalIP"], *addresses["ExternalIP"]),
        is_cordoned=as_mapping(as_mapping(value).get("spec")).get("unschedulable") is True,
        identity=identity if _IDENTITY.fullmatch(identity) else "",
    )


def weave_nodes(nodes: Mapping[str, NodeView]) -> Mapping[str, NodeView]:
    """Return the nodes that run weave; all nodes until the first agent has reported its router."""
    return {name: node for name, node in nodes.items() if node.runs_weave} or nodes


def is_excluded_from_load_balancers(nodes: Mapping[str, NodeView], name: str) -> bool:
    """Return whether a node must not announce the IPs of LoadBalancer services.

    The label `exclude-from-external-load-balancers` decides. It is ignored if all nodes that run weave have it, because
    kubeadm sets it on control plane nodes even in a single-node cluster.
    """
    has_label = name in nodes and nodes[name].has_lb_exclusion_label
    return has_label and not all(node.has_lb_exclusion_label for node in weave_nodes(nodes).values())


def _addresses_by_kind(entries: Iterable[object]) -> dict[str, list[str]]:
    by_kind: dict[str, list[str]] = {kind: [] for kind in _KINDS}
    for entry in entries:
        kind = as_text(as_mapping(entry).get("type"))
        address = as_text(as_mapping(entry).get("address"))
        if kind in by_kind and is_address(address):
            by_kind[kind].append(address)
    return by_kind


def describe_node_ip_in_range(nodes: Mapping[str, NodeView], ranges: Sequence[IPNetwork]) -> str:
    """Return an error and its fix if a pod range contains the address of a node; otherwise empty."""
    for name, node in sorted(nodes.items()):
        # A node that has run weave or Weave Net may also list the address of its bridge.
        for address in map(ip_address, node.addresses[:1] if node.runs_weave else node.addresses):
            if overlapping := [range_ for range_ in ranges if address in range_]:
                return (
                    f"the pod range {overlapping[0]} contains {address}, an address of the node {name}; set "
                    "IPALLOC_RANGE to a range that overlaps no network of a node"
                )
    return ""


def choose_peers(nodes: Mapping[str, NodeView], local_peer: str) -> tuple[PeerNode, ...]:
    """Return the other nodes with their addresses. In a large cluster, select only a subset of the nodes.

    In a large cluster the nodes form a circle, sorted by name, and each node connects to the nodes at distances 1, 2,
    4, ... Distance 1 keeps the circle connected; the other distances shorten the paths.
    """
    names = sorted(nodes.keys() | {local_peer})
    at = names.index(local_peer)
    count = len(names)
    if count - 1 <= limits.MAX_TARGETS:
        chosen = [name for name in names if name != local_peer]
    else:
        chosen = [names[(at + (1 << step)) % count] for step in range((count - 1).bit_length())]
    family = _ip_version(nodes[local_peer].addresses[0]) if local_peer in nodes and nodes[local_peer].addresses else 4
    return tuple(_to_peer_node(nodes[name], family) for name in chosen if nodes[name].addresses)


def _to_peer_node(node: NodeView, family: int) -> PeerNode:
    """Prefer the node's first address of the given IP family, or fall back to the other IP family."""
    same = [address for address in node.addresses if _ip_version(address) == family]
    preferred, *further = dict.fromkeys([*same, *node.addresses, *node.all_addresses])
    return PeerNode(node.name, preferred, tuple(further[-limits.MAX_FURTHER_ADDRESSES :]))


def _ip_version(address: str) -> int:
    return ip_address(address).version


def network_unavailable_patch(now: str, *, is_up: bool) -> Mapping[str, object]:
    """Return the patch that sets a node's NetworkUnavailable condition; `now` is an RFC 3339 timestamp."""
    return {
        "status": {
            "conditions": [
                {
                    "type": UNAVAILABLE,
                    "status": "False" if is_up else "True",
                    "reason": UP_REASON if is_up else STARTING_REASON,
                    "message": "the router of this node is ready"
                    if is_up
                    else "the router of this node is about to start",
                    "lastHeartbeatTime": now,
                    "lastTransitionTime": now,
                }
            ]
        }
    }
