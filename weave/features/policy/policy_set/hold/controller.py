"""Hold new connections with the containers that a missed policy selects, until their host enforces the policy.

After a partition, the kernel forwards again before the routers have reconnected. So the hosts that have a change
install the hold while the other host is still away. Containers that they do not know yet are evaluated before the link
manager programs them. The local `weave-npc` evaluates the selectors.
"""

from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.api.policy_set import ENFORCE_TIMEOUT_S
from weave.api.report import EndpointReport
from weave.api.text.formatting import abbreviate_list
from weave.controllers.component import CheckInputs, Component, Stage
from weave.controllers.containers.ips.addresses import EXPOSE_OWNER_ID
from weave.controllers.synced import POLL_S, InitialGossipSync
from weave.errors import EnvironmentFailure, WeaveError
from weave.features.policy.policy_set.controller import MAX_LISTED, PolicySetController
from weave.features.policy.policy_set.hold import state
from weave.features.policy.policy_set.hold.ruleset import RENEW_S, hold_table
from weave.features.policy.policy_set.hold.state import HeldAddress, Lag, PeerStatus
from weave.features.policy.policy_set.hold.storage import LagStorage
from weave.features.policy.policy_set.npc_process import NpcProcess
from weave.features.policy.policy_set.state import PolicySet
from weave.mesh.service import MeshService
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.net.model import Endpoint
from weave.nft.hooks import POLICY_HOLD
from weave.nft.managed import ManagedTable
from weave.nft.table import Table
from weave.system.reconciler import Reconciler
from weave.ticks import next_tick

ENDPOINTS_TIMEOUT_S = 2.0
"""How long the link to a returning host waits for its endpoints. The bridge floods frames to unknown endpoints."""
MAX_EARLIER_SETS = 4
_IMPACT = "connections to a host that has missed a policy change are not held"


class PolicyHoldController:
    """Compares the other hosts' versions with this host's set, and owns the table of held IPs."""

    def __init__(
        self,
        mesh: MeshService,
        policy_set: PolicySetController,
        process: NpcProcess,
        storage: LagStorage,
        synced: InitialGossipSync,
        *,
        members: Callable[[], Mapping[PeerName, str]],
        remote_endpoints: Callable[[], Sequence[Endpoint]],
        local_addresses: Callable[[], Sequence[IPAddress]],
    ) -> None:
        self._mesh = mesh
        self._policy_set = policy_set
        self._process = process
        self._storage = storage
        self._initial_sync = synced
        self._list_members = members
        self._list_remote_endpoints = remote_endpoints
        self._list_local_addresses = local_addresses
        self._lags: dict[PeerName, Lag] = {}
        self._policies = PolicySet()
        """The set that `_lags` refers to."""
        self._earlier_sets: deque[PolicySet] = deque(maxlen=MAX_EARLIER_SETS)
        """The sets that lagging hosts may still confirm."""
        self._set_changed_at = trio.current_time()
        self._held_since: dict[PeerName, float] = {}
        self._selections: dict[PeerName, tuple[object, set[HeldAddress]]] = {}
        """The last query to `weave-npc` for each host, with its result."""
        self._awaited_peers: set[PeerName] = set()
        self._table = ManagedTable("policy-hold-table", (POLICY_HOLD,), self._desired_tables, impact=_IMPACT)
        self._reconciler = Reconciler("policy-hold", self._reconcile, impact=_IMPACT)
        self._persister = Reconciler(
            "policy-hold-store",
            lambda: storage.save(self._lags),
            impact="the policy versions of other hosts are not stored",
        )
        mesh.on_policy_status_changed.subscribe(self._reconciler.trigger)
        policy_set.on_changed.subscribe(self._reconciler.trigger)
        policy_set.on_enforcement_changed.subscribe(self._reconciler.trigger)

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for this controller."""
        return Component(
            name="policy hold",
            parts=(Component(name="stored policy hold", stage=Stage.BEFORE_MESH, restore_state=self._load),),
            tasks=(self._table.run, self._reconciler.run, self._persister.run),
            on_peers_changed=lambda _reachable: self._reconciler.trigger(),
            on_containers_changed=self._on_containers_changed,
            warnings=self._warnings,
            check=CheckInputs(explain_unreachable=self._explain_unreachable),
        )

    async def apply(self) -> None:
        """Return when the hold covers all known containers, or has failed to."""
        self._update_lags()
        if self._list_missing_peers():
            with suppress(WeaveError):  # the reconciler reports the error, and retries
                await self._reconciler.reconcile_now()

    async def before_forwarding(self) -> None:
        """Update the hold before new links and endpoints are programmed. A failing hold does not delay them again."""
        self._update_lags()
        returning = {peer for peer in self._list_missing_peers() if self._mesh.core.is_reachable(peer)}
        awaited, self._awaited_peers = returning - self._awaited_peers, returning
        with trio.move_on_after(ENDPOINTS_TIMEOUT_S):
            while awaited and self._mesh.core.is_anti_entropy_pending():  # noqa: ASYNC110 - the mesh has no such event
                await trio.sleep(POLL_S)
        if self._reconciler.error is None:
            await self.apply()

    async def _load(self) -> None:
        self._lags = await self._storage.load()
        self._policies = self._policy_set.shared_policies

    def _on_containers_changed(self) -> None:
        if self._held_since:
            self._reconciler.trigger()

    def _list_missing_peers(self) -> list[PeerName]:
        return sorted(peer for peer, lag in self._lags.items() if lag.has_missed_change)

    def _read_peer_statuses(self) -> dict[PeerName, PeerStatus]:
        is_synced = self._initial_sync.is_finished()  # until then, this router has not reached all hosts
        statuses = dict.fromkeys(self._list_members(), PeerStatus(None, is_unreachable=is_synced))
        summaries = self._policy_set.summaries.by_peer()
        for peer in self._mesh.core.peers():
            summary = summaries.get(peer.name)
            if peer.is_self or (peer.uid and not state.can_confirm(summary)):
                statuses.pop(peer.name, None)
            elif peer.reachable or peer.name in statuses:
                statuses[peer.name] = PeerStatus(summary, is_unreachable=is_synced and not peer.reachable)
        return statuses

    def _update_lags(self) -> None:
        previous, self._policies = self._policies, self._policy_set.shared_policies
        if previous.version != self._policies.version:
            self._set_changed_at = trio.current_time()
            self._earlier_sets.append(previous)
        is_overdue = trio.current_time() >= self._set_changed_at + ENFORCE_TIMEOUT_S
        peers = {} if self._policies.is_empty else self._read_peer_statuses()
        lags = state.update_lags(self._lags, peers, previous, self._policies, is_overdue=is_overdue)
        self._lags = state.advance_baselines(lags, peers, self._earlier_sets)
        if not self._lags:
            self._earlier_sets.clear()

    async def _reconcile(self) -> None:
        self._update_lags()
        try:
            for peer in self._list_missing_peers() if self._policy_set.is_enforced else ():
                await self._update_held(peer)
        finally:  # a failure for one host must not prolong the hold of another host
            now = trio.current_time()
            self._selections = {peer: result for peer, result in self._selections.items() if peer in self._lags}
            held = [peer for peer, lag in self._lags.items() if lag.held and not self._policy_set.is_wiped]
            self._held_since = {peer: self._held_since.get(peer, now) for peer in held}
            self._persister.trigger()
            self._table.trigger()
        if self._lags:
            self._reconciler.trigger_at(next_tick(now))
            await self._table.apply()

    async def _update_held(self, peer: PeerName) -> None:
        if (lag := self._lags.get(peer)) is None:
            return
        if not (missed := state.list_missed_objects(lag.baseline, self._policies)):  # the change was rolled back
            self._lags[peer] = replace(lag, held=frozenset())
            return
        endpoints = self._list_remote_endpoints()
        containers = [
            endpoint for endpoint in endpoints if endpoint.peer == peer and endpoint.container != EXPOSE_OWNER_ID
        ]
        query = (self._policies.version, missed, containers)
        if peer not in self._selections or self._selections[peer][0] != query:
            self._selections[peer] = query, await self._select_addresses(missed, containers)
        if peer in self._lags:
            announced = {address.ip for endpoint in endpoints for address in endpoint.addresses}
            announced.update(self._list_local_addresses())
            self._lags[peer] = state.update_held(self._lags[peer], self._selections[peer][1], announced)

    async def _select_addresses(self, missed: Mapping[str, str], endpoints: Sequence[Endpoint]) -> set[HeldAddress]:
        if not endpoints:
            return set()
        labels: dict[str, dict[str, str]] = {}
        for endpoint in endpoints:
            labels.setdefault(endpoint.container, {}).update(endpoint.labels)
        match await self._process.query("missed", {"earlier": missed, "containers": labels}):
            case {"ingress": list(servers), "egress": list(clients)}:
                return {
                    HeldAddress(address.ip, is_ingress)
                    for is_ingress, selected in ((True, set(servers)), (False, set(clients)))
                    for endpoint in endpoints
                    if endpoint.container in selected
                    for address in endpoint.addresses
                }
        raise EnvironmentFailure(
            "weave-npc does not respond; see `weave policy status`, and restart it after an upgrade"
        )

    def _desired_tables(self) -> list[Table]:
        held = {held for lag in self._lags.values() for held in lag.held}
        return [hold_table(held, int(trio.current_time() // RENEW_S))] if held and not self._policy_set.is_wiped else []

    def _warnings(self) -> Iterator[Finding]:
        for peer, since in sorted(self._held_since.items()):
            if peer in self._lags and trio.current_time() >= since + ENFORCE_TIMEOUT_S:
                yield self._describe_hold(peer)

    def _explain_unreachable(self, _client: EndpointReport | None, server: IPAddress, _service: str) -> list[Finding]:
        held = HeldAddress(server, is_ingress=True)
        return [
            self._describe_hold(peer)
            for peer, lag in self._lags.items()
            if peer in self._held_since and held in lag.held
        ]

    def _describe_hold(self, peer: PeerName) -> Finding:
        addresses = sorted({str(held.address) for held in self._lags[peer].held})
        return codes.POLICY_CHANGE_MISSED.finding(
            remote=self._list_members().get(peer) or peer, addresses=abbreviate_list(addresses, MAX_LISTED)
        )
