"""Publish this node's public key on its Node object, and write the keys of all nodes to the router's members file.

The registration does both before the router starts, and the agent keeps both up to date. The file is in the state
directory, so it outlasts an outage of the API server. It is also written if the cluster has a password, so that a
cluster that loses its Secret still admits only its nodes.
"""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import trio

from weave.api.members import MAX_NODE_ADDRESSES, MEMBERS_FILE, Member, decode_members, encode_members
from weave.errors import RemoteError
from weave.kube import limits
from weave.kube.client import STRATEGIC_PATCH, KubeClient
from weave.kube.informer import Informer
from weave.kube.node.files import read_file, write_if_changed
from weave.kube.node.nodes import IDENTITY_ANNOTATION, NodeView
from weave.kube.node.options import NodeOptions
from weave.kube.node.record.state_file import load_identity
from weave.kube.resource import NODES
from weave.model.names import PeerName, is_peer_name
from weave.system.reconciler import Reconciler


def list_members(nodes: Mapping[str, NodeView], previous: Mapping[str, Member]) -> dict[str, Member]:
    """Return the member of each node whose router is known, by node name.

    `previous` fills the gap that a recreated Node leaves until its agent has annotated it.
    """
    members = {}
    for name, node in nodes.items():
        peer, _, key = node.identity.partition(" ")
        addresses = node.all_addresses[:MAX_NODE_ADDRESSES]
        if is_peer_name(peer):
            members[name] = Member(name, PeerName(peer), key, addresses, is_ready=node.is_ready)
        elif name in previous:
            members[name] = replace(previous[name], addresses=addresses, is_ready=node.is_ready)
    return members


def load_members(state_dir: Path) -> dict[str, Member]:
    """Return the members in the file, by node name; empty if the file is missing or invalid, and must be replaced."""
    with suppress(RemoteError):
        return {member.node: member for member in decode_members(read_file(state_dir / MEMBERS_FILE) or b"").members}
    return {}


def save_members(state_dir: Path, members: Mapping[str, Member]) -> None:
    """Write the router's members file."""
    write_if_changed(state_dir / MEMBERS_FILE, encode_members(members[node] for node in sorted(members)), 0o600)


def forget_readiness(state_dir: Path) -> None:
    """List no node as Ready in the members file, so that IPAM waits for no node during an outage of the API server."""
    members = load_members(state_dir)
    if any(member.is_ready for member in members.values()):
        save_members(state_dir, {node: replace(member, is_ready=False) for node, member in members.items()})


async def publish_identity(client: KubeClient, state_dir: Path, node: NodeView | None) -> None:
    """Annotate the local Node with its router's peer name and public key, unless it has that annotation."""
    identity = load_identity(state_dir)
    if node is not None and identity and node.identity != identity:
        await client.patch(
            NODES.path(name=node.name, subresource="status"),
            {"metadata": {"annotations": {IDENTITY_ANNOTATION: identity}}},
            STRATEGIC_PATCH,
        )


class MemberSync:
    """The agent's controller of the members file, and of the local Node's annotation."""

    def __init__(self, options: NodeOptions, client: KubeClient, nodes: Informer[NodeView]) -> None:
        self._options = options
        self._client = client
        self._nodes = nodes
        self._evict_at_by_node: dict[str, float] = {}
        self.reconciler = Reconciler(
            "members",
            self._reconcile,
            impact="the router's list of nodes is out of date",
            debounce_s=limits.MEMBERS_DEBOUNCE_S,
            resync_s=limits.POLL_RECORD_S,
        )
        nodes.subscribe(lambda _updates: self.reconciler.trigger())

    async def _reconcile(self) -> None:
        if not self._nodes.is_synced:
            return
        try:
            with trio.fail_after(limits.REQUEST_DEADLINE_S):
                await publish_identity(
                    self._client, self._options.state_dir, self._nodes.snapshot().get(self._options.node)
                )
        finally:  # a failed request must not delay an eviction
            self._write_members()

    def _write_members(self) -> None:
        now = trio.current_time()
        nodes = self._nodes.snapshot()
        previous = load_members(self._options.state_dir)
        self._evict_at_by_node = {
            name: self._evict_at_by_node.get(name, now + limits.DELETED_NODE_GRACE_S)
            for name in previous.keys() - nodes.keys()
        }
        members = list_members(nodes, previous)
        for name, evict_at in self._evict_at_by_node.items():
            if now < evict_at:
                members[name] = replace(previous[name], is_ready=False)
                self.reconciler.trigger_at(evict_at)
        save_members(self._options.state_dir, members)
