"""Register a node in the cluster before its router starts: the first part of `weave-kube router`.

This module executes the decisions of `join`. It runs at every start of the router's container, so a node notices
its removal from the cluster before its router connects to peers. If the API server is unreachable, an existing member
starts from its saved membership after a timeout: a reboot must not depend on the control plane.
"""

import logging
import secrets
import subprocess
import sys
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import assert_never

import trio

from weave.errors import EnvironmentFailure, LocalError
from weave.kube import limits
from weave.kube.client import STRATEGIC_PATCH, KubeClient
from weave.kube.failure import ApiFailure
from weave.kube.node.member_sync import forget_readiness, list_members, load_members, publish_identity, save_members
from weave.kube.node.nodes import NodeView, describe_node_ip_in_range, network_unavailable_patch, read_node
from weave.kube.node.options import NodeOptions
from weave.kube.node.record.join import (
    JoinInputs,
    RefuseJoin,
    ResetRouterState,
    RetryJoin,
    SavedMembership,
    StartRouter,
    Verdict,
    WriteClusterRecord,
    decide_join_step,
)
from weave.kube.node.record.registry import ClusterRecordStore, VersionedMembershipRecord
from weave.kube.node.record.state_file import (
    delete_membership,
    has_router_state,
    load_membership,
    save_identity,
    save_membership,
)
from weave.kube.reflector import ListRequest
from weave.kube.resource import NODES, as_list, as_mapping, as_text, metadata
from weave.logs import fields

log = logging.getLogger("weave.kube")

RETRY_S = 1.0
"""The poll interval while the first nodes of a cluster wait for each other."""
MODULE_DEADLINE_S = 60.0
PLACEHOLDER_SEED = ("02:00:00:00:00:01",)
"""Completes the router's arguments before the cluster has a seed."""


async def register_node(
    options: NodeOptions, client: KubeClient, environment: Mapping[str, str] | None = None
) -> tuple[str, ...]:
    """Wait until this node can start its router, then return the peers that seed the IPAM ring.

    `environment` is the router's, if it differs from that of this process.
    """
    return await NodeRegistration(options, client, ClusterRecordStore(client, options.namespace), environment).run()


class NodeRegistration:
    """Registers this node in the cluster's membership record before its router starts."""

    def __init__(
        self,
        options: NodeOptions,
        client: KubeClient,
        registry: ClusterRecordStore,
        environment: Mapping[str, str] | None,
    ) -> None:
        self._options = options
        self._environment = environment
        self._first_start_error = ""
        self._client = client
        self._record_store = registry
        self._stored_membership = _saved_membership(options)
        self._peer_name = ""
        self._is_registered = False
        self._started_at = trio.current_time()
        self._logged_wait_reason = ""

    async def run(self) -> tuple[str, ...]:
        """Execute the join steps that `decide_join_step` returns, until the router can start."""
        self._first_start_error = await self._check_first_start()
        self._peer_name = await self._ensure_peer_name()
        while True:
            try:
                with trio.fail_after(limits.REQUEST_DEADLINE_S):
                    stored = await self._record_store.read()
                    nodes = await self._list_nodes()
                    verdict = self._decide_join_step(stored, nodes)
                    seed = await self._execute_join_step(verdict, stored, nodes)
            except (ApiFailure, trio.TooSlowError) as exc:
                self._log_wait_reason(f"cannot ask the API server: {str(exc) or 'request timed out'}")
                seed = self._ipam_seed_for_offline_start()
            if seed:
                return seed
            await trio.sleep(RETRY_S)

    def _decide_join_step(self, stored: VersionedMembershipRecord, nodes: Mapping[str, NodeView]) -> Verdict:
        me = self._options.node
        return decide_join_step(
            JoinInputs(
                self._peer_name,
                me,
                self._options.ipam_range,
                self._stored_membership,
                stored.record,
                nodes.keys(),
                frozenset(name for name, node in nodes.items() if name != me and node.is_ready and node.runs_weave),
                self._is_registered,
                trio.current_time() - self._started_at,
                secrets.token_hex(8),
                self._options.pod_range_conflict_error or describe_node_ip_in_range(nodes, self._options.pod_ranges),
                self._first_start_error,
                is_identity_published=me in nodes and nodes[me].identity.startswith(self._peer_name),
            )
        )

    async def _execute_join_step(
        self, verdict: Verdict, stored: VersionedMembershipRecord, nodes: Mapping[str, NodeView]
    ) -> tuple[str, ...]:
        match verdict:
            case WriteClusterRecord(record, registers):
                if await self._record_store.write(record, stored.version):
                    self._is_registered |= registers
            case StartRouter(seed):
                assert stored.record is not None
                if self._options.pod_range_conflict_error:
                    log.warning(
                        "the pod range overlaps the service CIDR, so pods may not reach cluster IPs",
                        extra=fields(reason=self._options.pod_range_conflict_error),
                    )
                state_dir = self._options.state_dir
                save_members(state_dir, list_members(nodes, load_members(state_dir)))
                await publish_identity(self._client, state_dir, nodes.get(self._options.node))
                save_membership(
                    state_dir,
                    SavedMembership(
                        self._peer_name, seed, self._options.ipam_range, stored.record.record_id, self._options.node
                    ),
                )
                log.info(
                    "node registered; starting the router", extra=fields(peer=self._peer_name, seed=",".join(seed))
                )
                return seed
            case ResetRouterState(reason):
                await self._reset_router_state(reason)
            case RetryJoin(reason):
                self._log_wait_reason(reason)
                if stored.record is None:
                    await self._set_network_unavailable()
            case RefuseJoin(reason):
                raise LocalError(reason)
            case _:
                assert_never(verdict)
        return ()

    async def _reset_router_state(self, reason: str) -> None:
        """Delete the router's state, so that the router joins as a new peer without addresses."""
        log.warning(
            "deleting the state of this node; it joins as a new peer", extra=fields(peer=self._peer_name, reason=reason)
        )
        await wipe_router(self._options, restarts_pods=True)
        self._stored_membership = _saved_membership(self._options)
        self._first_start_error = await self._check_first_start()
        self._peer_name = await self._ensure_peer_name()
        self._is_registered = False

    async def _check_first_start(self) -> str:
        """Return the error with which the router would refuse its first start; empty if it has started before."""
        if self._stored_membership.ipam_seed_peers:
            return ""
        arguments = self._options.router_arguments(PLACEHOLDER_SEED)
        try:
            await run_python_module(["weave.install.preflight", *arguments], self._environment)
        except EnvironmentFailure as exc:
            return str(exc)
        return ""

    async def _ensure_peer_name(self) -> str:
        """Return the local peer name, creating the membership file and the router's state file if necessary."""
        save_membership(self._options.state_dir, self._stored_membership)
        identity = (await run_python_module(["weave.router.identify", str(self._options.state_dir)])).strip()
        save_identity(self._options.state_dir, identity)
        return identity.partition(" ")[0]

    async def _set_network_unavailable(self) -> None:
        """Set the node's NetworkUnavailable condition, so that no pod is scheduled before the router has joined."""
        await self._client.patch(
            NODES.path(name=self._options.node, subresource="status"),
            network_unavailable_patch(rfc3339_now(), is_up=False),
            STRATEGIC_PATCH,
        )

    async def _list_nodes(self) -> dict[str, NodeView]:
        nodes: dict[str, NodeView] = {}
        continuation = ""
        while True:
            page = await self._client.list_page(NODES, ListRequest(limits.PAGE_OBJECTS, continuation), {})
            for entry in as_list(as_mapping(page).get("items")):
                node = read_node(entry)
                if node is not None:
                    nodes[node.name] = node
            continuation = as_text(metadata(page).get("continue"))
            if not continuation:
                return nodes

    def _ipam_seed_for_offline_start(self) -> tuple[str, ...]:
        """Return the saved IPAM seed, so that an existing member can start while the API server is unreachable."""
        if (
            not self._stored_membership.ipam_seed_peers
            or self._stored_membership.is_copied_to(self._options.node)
            or trio.current_time() - self._started_at < limits.OFFLINE_START_S
        ):
            return ()
        if self._stored_membership.ipam_range != self._options.ipam_range:
            raise LocalError(
                f"IPALLOC_RANGE changed from {self._stored_membership.ipam_range} to {self._options.ipam_range}, "
                "and the API server is unreachable, so the new range cannot be verified; wait for the API server, or "
                "restore the old range"
            )
        log.warning(
            "API server unavailable; starting with the saved cluster membership", extra=fields(peer=self._peer_name)
        )
        forget_readiness(self._options.state_dir)
        return self._stored_membership.ipam_seed_peers

    def _log_wait_reason(self, message: str) -> None:
        if message != self._logged_wait_reason:
            self._logged_wait_reason = message
            log.warning("cannot start the router yet", extra=fields(reason=message))


def _saved_membership(options: NodeOptions) -> SavedMembership:
    """Return the cluster membership that this node saved on its disk; empty at the first start."""
    saved = load_membership(options.state_dir)
    if saved is None:
        if has_router_state(options.state_dir):
            raise LocalError(
                f"{options.state_dir} holds the state of a router that was not started by weave-kube; "
                "run `weave reset` on this node, or remove the directory, to let it join this cluster"
            )
        return SavedMembership("", (), options.ipam_range, "", options.node)
    return saved


async def wipe_router(options: NodeOptions, *, restarts_pods: bool = False) -> None:
    """Remove the router's kernel state, its state file and the saved membership."""
    arguments = [*options.device_cleanup_arguments, *(["--expect-agent"] if restarts_pods else [])]
    await run_python_module(["weave.router", "--wipe", "--state-dir", str(options.state_dir), *arguments])
    delete_membership(options.state_dir)


async def run_python_module(arguments: Sequence[str], environment: Mapping[str, str] | None = None) -> str:
    """Run one of weave's Python modules and return its output; raise `EnvironmentFailure` if it fails."""
    command = [sys.executable, "-P", "-m", *arguments]
    run = partial(
        subprocess.run,
        command,
        capture_output=True,
        text=True,
        timeout=MODULE_DEADLINE_S,
        check=False,
        stdin=subprocess.DEVNULL,
        env=environment,
    )
    try:
        done = await trio.to_thread.run_sync(run)
    except subprocess.TimeoutExpired as exc:
        raise EnvironmentFailure(f"`{' '.join(arguments)}` took longer than {MODULE_DEADLINE_S:g} s") from exc
    if done.returncode:
        lines = done.stderr.strip().splitlines() or [f"`{' '.join(arguments)}` failed with status {done.returncode}"]
        raise EnvironmentFailure(lines[-1])
    return done.stdout


def rfc3339_now() -> str:
    """Return the current time as a Kubernetes (RFC 3339) timestamp."""
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
