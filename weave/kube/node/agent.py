"""`weave-kube agent`: the controllers that connect one node's router to the cluster.

    nodes ──> members and connection targets of the router        deleted nodes ──> reclaim their addresses
    router readiness ──> `weave expose`, install the CNI plugin, write the ready file, set the node condition

Each controller is a `Reconciler`, which retries a failed pass and logs each distinct error once. While the API server
is unreachable nothing changes: the router, the plugin and the kernel keep their state.
"""

import logging
import random
from collections.abc import Sequence
from functools import partial
from math import inf

import trio

from weave.errors import EnvironmentFailure
from weave.kube import limits
from weave.kube.client import STRATEGIC_PATCH, KubeClient
from weave.kube.informer import Informer, ObjectUpdate, identity_parser
from weave.kube.names.controller import run_dns_controllers
from weave.kube.networks.controller import SecondaryNetworkController
from weave.kube.node.clients import PolicyControllerClient, RouterClient
from weave.kube.node.cni.cni_install import CniPaths, find_missing_file, find_portmap_directory, install
from weave.kube.node.cni.cni_monitor import CniMonitor
from weave.kube.node.cni.portmap import query_portmap_cni_versions
from weave.kube.node.files import remove_file, write_file, write_if_changed
from weave.kube.node.further_addresses import FurtherAddressPlanner
from weave.kube.node.member_sync import MemberSync
from weave.kube.node.nodes import NodeView, PeerNode, choose_peers, network_unavailable_patch, read_node
from weave.kube.node.options import NodeOptions
from weave.kube.node.record.reclaim_service import IpRangeReclaimService
from weave.kube.node.record.registration import rfc3339_now
from weave.kube.node.record.registry import ClusterRecordStore
from weave.kube.node.record.state_file import load_identity, load_membership, load_node_targets, save_node_targets
from weave.kube.resource import NODES, PODS
from weave.kube.watch import list_and_watch, retry_until_done
from weave.logs import fields
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.kube")

RESEND_S = 60.0
"""The router's targets are checked at this interval, because `weave forget` or `weave rmpeer` may remove a node's."""
ALIVE_FILE = "agent-alive"
"""Each readiness poll rewrites this file, beside the ready file. The liveness probe checks the file's age."""


class Agent:
    """The agent of one node."""

    def __init__(self, options: NodeOptions, client: KubeClient, rng: random.Random) -> None:
        self._options = options
        self._client = client
        self._rng = rng
        self._router = RouterClient(options.socket)
        self._policy_client = PolicyControllerClient(options.npc_socket)
        self._nodes = Informer(read_node)
        self._cni_paths = CniPaths(options.cni_source, options.cni_bin, options.cni_conf, options.cni_reference_source)
        self._pods = Informer(identity_parser)
        self._cni_monitor = CniMonitor(options.cni_conf, self._router, self._pods)
        self._is_router_ready = False
        self._is_ready_for_pods = False
        """Pods can start on this node."""
        self._prepared_identity = ""
        """The identity of the router that was last prepared for pods."""
        self._sent_peer_addresses: tuple[str, ...] | None = None
        self._peer_addresses_sent_at = 0.0
        self._peers: tuple[PeerNode, ...] = ()
        self._further_addresses = FurtherAddressPlanner()
        self._sent_cordon: bool | None = None
        self._network_condition_node_uid: str | None = None
        """The uid of the Node object on which the condition was set."""
        self._router_peer_name_and_uid: tuple[str, int] | None = None
        self._running_since = 0.0
        self._reclaim_service: IpRangeReclaimService | None = None
        fast = partial(Reconciler, max_backoff_s=limits.POLL_ROUTER_S)
        self._readiness_reconciler = fast(
            "readiness", self._reconcile_readiness, impact="pods cannot start on this node"
        )
        self._peer_address_reconciler = fast(
            "targets", self._reconcile_peer_addresses, impact="cannot update the router's peers"
        )
        self._network_condition_reconciler = fast(
            "condition", self._reconcile_network_condition, impact="cannot set the node's network condition"
        )
        self._cordon_reconciler = fast("cordon", self._reconcile_cordon, impact="a drain does not move the node's VIPs")
        self._reclaim_reconciler = Reconciler(
            "reclaim",
            self._run_reclaim_step,
            max_backoff_s=inf,  # limited by its poll interval
            impact="cannot reclaim the addresses of deleted nodes",
        )
        self._nodes.subscribe(self._nodes_changed)

    async def run(self) -> None:
        """Watch the nodes and the local pods, and run all of the agent's controllers, until cancelled."""
        options = self._options
        client = self._client
        rng = self._rng
        remove_file(options.ready_file)
        pods = self._pods
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(list_and_watch, client, NODES, self._nodes.apply, rng=rng))
            nursery.start_soon(
                partial(
                    list_and_watch,
                    client,
                    PODS,
                    pods.apply,
                    rng=rng,
                    selection={"fieldSelector": f"spec.nodeName={options.node}"},
                )
            )
            for reconciler in (
                self._readiness_reconciler,
                self._peer_address_reconciler,
                self._network_condition_reconciler,
                self._cordon_reconciler,
                self._reclaim_reconciler,
                self._cni_monitor.reconciler,
                MemberSync(options, client, self._nodes).reconciler,
            ):
                nursery.start_soon(reconciler.run)
            nursery.start_soon(run_dns_controllers, options, client, self._router, rng, pods, self._nodes)
            nursery.start_soon(
                SecondaryNetworkController(options, client, self._router, rng, pods, self._report_problems).run
            )
            nursery.start_soon(
                self._run_load_balancers if options.external_ip_pools.all_ranges else self._clear_load_balancers
            )
            if options.dns.cluster_name:
                nursery.start_soon(self._run_service_exports)

    async def _run_load_balancers(self) -> None:
        from weave.kube.loadbalancers.controller import LoadBalancerController  # needs an address pool

        await LoadBalancerController(self._options, self._client, self._rng, self._router, self._nodes).run()

    async def _clear_load_balancers(self) -> None:
        """Remove the LoadBalancer services that the router has stored while an address pool was configured."""

        async def clear() -> None:
            while not await self._router.is_ready():  # noqa: ASYNC110 - the router is another process
                await trio.sleep(limits.POLL_ROUTER_S)
            await self._router.send_load_balancers({"begins": True, "ends": True})

        await retry_until_done("load-balancers", clear, impact="cannot sync LoadBalancer services to the router")

    async def _run_service_exports(self) -> None:
        from weave.kube.exports.controller import KubeServiceExportController  # needs a cluster name

        options = self._options
        await KubeServiceExportController(
            options.dns.cluster_name, options.node, self._client, self._rng, self._router, self._nodes
        ).run()

    @property
    def _api_denial(self) -> str:
        return self._pods.denial or self._nodes.denial

    def _report_problems(self) -> dict[str, object]:
        return {
            **self._cni_monitor.report(),
            "needPassword": self._further_addresses.nodes_needing_password,
            "denied": self._api_denial,
        }

    def _nodes_changed(self, updates: Sequence[ObjectUpdate[NodeView]]) -> None:
        self._peer_address_reconciler.trigger()
        self._network_condition_reconciler.trigger()
        self._cordon_reconciler.trigger()
        if any(update.old is None or update.new is None for update in updates):
            self._trigger_reclaim()

    # --- the router ----------------------------------------------------------------------------------------------

    async def _reconcile_cordon(self) -> None:
        """Send the router whether this node is cordoned, as during `kubectl drain`."""
        node = self._nodes.snapshot().get(self._options.node)
        if self._is_router_ready and node is not None and node.is_cordoned != self._sent_cordon:
            self._sent_cordon = None  # a request that fails may have had its effect
            await self._router.set_cordoned(is_cordoned=node.is_cordoned)
            self._sent_cordon = node.is_cordoned

    async def _reconcile_readiness(self) -> None:
        """Poll the router's readiness, and allow new pods on this node only while the router is ready."""
        write_file(self._options.ready_file.with_name(ALIVE_FILE), b"", 0o600)
        was_router_ready = self._is_router_ready
        self._is_router_ready = await self._router.is_ready()
        if self._is_router_ready:
            self._peer_address_reconciler.trigger()  # the router joins the mesh even while pods cannot start
            if not was_router_ready:
                self._trigger_reclaim()  # pods cannot start while a former peer owns all addresses
            if self._sent_cordon is None:
                self._cordon_reconciler.trigger()
            if self._is_ready_for_pods and (missing := find_missing_file(self._cni_paths)):
                log.warning("a CNI file is missing or empty; reinstalling it", extra=fields(path=missing))
                self._mark_not_ready()
            if load_identity(self._options.state_dir) != self._prepared_identity:  # a reset between two polls
                self._mark_not_ready()
            if not self._is_ready_for_pods:
                await self._prepare_node_for_pods()
            await self._update_ready_file()
        else:
            self._sent_peer_addresses = self._sent_cordon = None
            if self._is_ready_for_pods:
                self._mark_not_ready()
                log.warning(
                    "the router is not ready; existing pods keep their network, and new pods wait",
                    extra=fields(node=self._options.node),
                )
        interval = limits.POLL_ROUTER_READY_S if self._is_ready_for_pods else limits.POLL_ROUTER_S
        self._readiness_reconciler.trigger_at(trio.current_time() + interval)

    async def _prepare_node_for_pods(self) -> None:
        self._prepared_identity = load_identity(self._options.state_dir)
        await self._router.expose_host()
        if self._options.expects_npc and not await self._policy_client.has_loaded_rules():
            raise EnvironmentFailure(
                f"waiting for the policy controller at {self._options.npc_socket} to load its "
                "rules; to run without network policy, set EXPECT_NPC=0"
            )
        portmap_versions = await query_portmap_cni_versions(find_portmap_directory(self._cni_paths))
        await trio.to_thread.run_sync(self._install_cni, portmap_versions)
        self._is_ready_for_pods = True
        self._network_condition_node_uid = None
        self._network_condition_reconciler.trigger()
        log.info("pods can start on this node", extra=fields(node=self._options.node))

    def _install_cni(self, portmap_versions: Sequence[str] | None) -> None:
        if not install(self._cni_paths, hairpin=self._options.hairpin, portmap_versions=portmap_versions):
            log.info(
                "not overwriting the CNI configuration: it was edited manually",
                extra=fields(directory=self._cni_paths.conf_dir),
            )

    async def _update_ready_file(self) -> None:
        """Report the agent as ready, unless new pods would bypass weave, or would wait for the agent forever."""
        if name := await self._cni_monitor.check_config():
            remove_file(self._options.ready_file)
            raise EnvironmentFailure(
                "new pods bypass weave and its network policies, or do not start, because the container runtime uses "
                f"{name} in the node's CNI configuration directory; remove that file"
            )
        if self._api_denial:
            remove_file(self._options.ready_file)
            raise EnvironmentFailure(self._api_denial)
        write_if_changed(self._options.ready_file, b"", 0o600)

    def _mark_not_ready(self) -> None:
        remove_file(self._options.ready_file)
        self._is_ready_for_pods = False

    async def _reconcile_peer_addresses(self) -> None:
        if not self._is_router_ready or not self._nodes.is_synced:
            return
        peers = choose_peers(self._nodes.snapshot(), self._options.node)
        now = trio.current_time()
        is_due = self._sent_peer_addresses is None or now - self._peer_addresses_sent_at >= RESEND_S
        if not is_due and peers == self._peers and not self._further_addresses.has_unconnected_nodes:
            return
        further = await self._plan_further_addresses(peers)
        targets = tuple(dict.fromkeys([*(peer.preferred_address for peer in peers), *further]))
        if is_due or targets != self._sent_peer_addresses:
            await self._send_peer_addresses(targets)
        self._peers = peers

    async def _plan_further_addresses(self, peers: Sequence[PeerNode]) -> list[str]:
        has_further_addresses = any(peer.further_addresses for peer in peers)
        router = (await self._router.status_report())["Router"] if has_further_addresses else None
        reported = self._further_addresses.nodes_needing_password
        targets = self._further_addresses.plan(peers, router, trio.current_time())
        for node in sorted({*self._further_addresses.nodes_needing_password} - {*reported}):
            log.warning(
                "a node is unreachable, and dialling its public address needs encryption; remove --no-password "
                "from EXTRA_ARGS, and restart the weave pods",
                extra=fields(node=node),
            )
        return targets

    async def _send_peer_addresses(self, targets: tuple[str, ...]) -> None:
        """Make the router dial the nodes at `targets`, and keep the targets that the operator has added."""
        state_dir = self._options.state_dir
        current = set((await self._router.status_report())["Router"]["Targets"])
        managed = load_node_targets(state_dir)
        if managed is None:  # weave 4.0.0 did not save them
            managed = {address for node in self._nodes.snapshot().values() for address in node.all_addresses}
        missing = set(targets) - current
        if obsolete := (managed & current) - set(targets):
            await self._router.remove_targets(obsolete)
        save_node_targets(state_dir, (managed & set(targets)) | missing)
        if missing:
            await self._router.add_targets(missing)
        if targets != self._sent_peer_addresses:
            log.info("the router's peer address list changed", extra=fields(targets=",".join(targets) or "none"))
        self._sent_peer_addresses = targets
        self._peer_addresses_sent_at = trio.current_time()

    async def _reconcile_network_condition(self) -> None:
        """Clear the NetworkUnavailable condition when the router is ready. Clear it again if the Node is recreated."""
        node = self._nodes.snapshot().get(self._options.node)
        if not self._is_ready_for_pods or node is None or node.uid == self._network_condition_node_uid:
            return
        with trio.fail_after(limits.REQUEST_DEADLINE_S):
            await self._client.patch(
                NODES.path(name=node.name, subresource="status"),
                network_unavailable_patch(rfc3339_now(), is_up=True),
                STRATEGIC_PATCH,
            )
        self._network_condition_node_uid = node.uid

    # --- the cluster record --------------------------------------------------------------------------------------

    def _trigger_reclaim(self) -> None:
        self._reclaim_reconciler.trigger_at(trio.current_time() + self._rng.uniform(0, limits.CLAIM_JITTER_S))

    async def _run_reclaim_step(self) -> None:
        """Run one step of reclaiming the IP ranges of deleted nodes. Do nothing for `SETTLE_S` after a router start.

        The delay gives the router time to sync the IPAM ring.
        """
        self._reclaim_reconciler.trigger_at(trio.current_time() + limits.POLL_RECORD_S * self._rng.uniform(0.8, 1.2))
        if not self._is_router_ready or not self._nodes.is_synced:
            return
        incarnation = await self._router.peer_name_and_uid()
        if incarnation != self._router_peer_name_and_uid:
            self._router_peer_name_and_uid = incarnation
            self._running_since = trio.current_time()
        if trio.current_time() - self._running_since < limits.SETTLE_S:
            self._reclaim_reconciler.trigger_at(self._running_since + limits.SETTLE_S)
            return
        saved = await trio.to_thread.run_sync(load_membership, self._options.state_dir)
        if saved is None or saved.peer_name != incarnation[0]:
            raise EnvironmentFailure(
                "the running router's peer name does not match the cluster membership saved in "
                f"{self._options.state_dir}; start the router with `weave-kube router`"
            )
        if self._reclaim_service is None or self._reclaim_service.saved_membership.peer_name != saved.peer_name:
            store = ClusterRecordStore(self._client, self._options.namespace)
            self._reclaim_service = IpRangeReclaimService(
                self._options.node, saved, store, self._client, self._router, self._nodes.snapshot
            )
        await self._reclaim_service.execute_next_step()
        if self._reclaim_service.should_requeue:
            self._trigger_reclaim()
