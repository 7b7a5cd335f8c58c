"""Follow the network's policy set by long polling on the router's socket, and report the version that is in force.

While the router is down, the last version stays in force. The router of a Kubernetes node has no set.
"""

import json
import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from http import HTTPStatus
from pathlib import Path

import trio

from weave.api.http.http1 import request_path
from weave.api.policy_set import PolicySetReport, ReplacementDecision
from weave.errors import EnvironmentFailure, WeaveError
from weave.logs import fields
from weave.npc.instance import Starter, is_enabled_by_operator
from weave.npc.placement import CompilerInput
from weave.npc.router_watch import RETRY_S, request_router_api
from weave.npc.source.network_set import NOT_RECEIVED, NetworkSetReader, parse_if_valid
from weave.npc.source.replacements import decide_replacements
from weave.npc.source.store import PolicyStore, SourceHealth, SourceSynced
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.npc")

NO_SET_POLL_S = 3.0
"""The interval at which a router without a set is asked again, because it may restart with other options."""


@dataclass(slots=True)
class NetworkSetWatcher:
    """Keeps a `PolicyStore` equal to the router's replica of the set."""

    router_socket: Path
    on_changed: Callable[[], None]
    starter: Starter = Starter.ROUTER
    store: PolicyStore = field(default_factory=lambda: PolicyStore(source_health=NOT_RECEIVED))
    local_store: PolicyStore = field(default_factory=PolicyStore)
    """The host's local policies."""
    enforced_version: int | None = None
    _local_manifests: Mapping[str, str] = field(default_factory=dict)
    _keeps_replaced_policies: bool = False
    _decision: ReplacementDecision = field(default_factory=ReplacementDecision)
    _unreported_decision: bytes = b""
    _reader: NetworkSetReader = field(default_factory=NetworkSetReader)
    _generation: int | None = None
    _reported_version: int | None = None
    _reporter: Reconciler = field(init=False)

    def __post_init__(self) -> None:
        self._reporter = Reconciler(
            "set-version", self._report_version, impact="`weave policy apply` does not see that this host enforces it"
        )

    @property
    def version(self) -> int | None:
        """Return the version of the set in `store`."""
        return self._reader.version

    def assume_no_set(self) -> bool:
        """Stop waiting for a set, but keep the objects of an earlier set; return whether the rules may change."""
        return self.store.apply([SourceSynced(), SourceHealth(is_healthy=True, message="the router has no set")])

    def keep_replaced_policies(self, place_pods: Callable[[], CompilerInput]) -> None:
        """Add the replaced policies that local containers need to `local_store`. Call this before each compilation."""
        replaced = self._reader.replaced
        if not replaced or self._decision.kept:  # the router reports the set again when it has stored the decision
            return
        if self._keeps_replaced_policies:
            placed = place_pods()
            self._decision = decide_replacements(
                replaced, self.store, placed.cluster, placed.local_pods.addresses_by_pod
            )
        kept = {replaced[index]["Name"]: replaced[index]["Manifest"] for index in sorted(self._decision.kept)}
        self._set_local_policies({**kept, **self._reader.local_policies})
        if len(self._decision.deferred) < len(replaced):
            self._unreported_decision = self._decision.encode(self._reader.generation)

    def _set_local_policies(self, manifests: Mapping[str, str]) -> None:
        if manifests != self._local_manifests:
            self._local_manifests, self.local_store = manifests, PolicyStore()
            self.local_store.apply([parsed for entry in manifests.items() if (parsed := parse_if_valid(*entry))])

    def record_enforced(self, version: int | None) -> None:
        """Record that the kernel has the rules for this version of the set."""
        self.enforced_version = version
        self._reporter.trigger()

    async def run(self) -> None:
        """Long-poll the router, retrying after errors; never returns."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._reporter.run)
            while True:
                try:
                    await self._poll()
                except WeaveError as exc:  # the watch of the endpoints reports that the router is down
                    log.debug("cannot get the network's policies", extra=fields(reason=exc))
                    self._generation = self._reported_version = None
                    await trio.sleep(RETRY_S)

    async def _poll(self) -> None:
        query = {} if self._generation is None else {"after": str(self._generation)}
        response = await request_router_api(self.router_socket, "GET", request_path("policy", "set", query=query))
        if response.status == HTTPStatus.OK:
            report = json.loads(response.body)
            if report.get("Replaced"):
                self._keeps_replaced_policies = await is_enabled_by_operator(self.starter)
            self._store_report(report)
        elif response.status == HTTPStatus.NOT_FOUND:
            self._generation = self._reported_version = None
            if self.assume_no_set():
                self.on_changed()
            await trio.sleep(NO_SET_POLL_S)
        elif response.status != HTTPStatus.NO_CONTENT:
            raise EnvironmentFailure(f"the router answered {response.status}")

    def _store_report(self, report: PolicySetReport) -> None:
        """Store the router's set. A report that only acknowledges the decision on replaced policies changes no rule."""
        is_same_router = report["Generation"] - 1 == self._generation  # a router starts at a random generation
        before = (self.version, self._local_manifests)
        self._generation = report["Generation"]
        has_new_objects = self.store.apply(self._reader.read(report))
        self._decision, self._unreported_decision = ReplacementDecision(), b""
        self._set_local_policies(self._reader.local_policies)
        is_unchanged = is_same_router and not has_new_objects and before == (self.version, self._local_manifests)
        if self._reader.replaced or not is_unchanged:
            self._reported_version = None
            self.on_changed()

    async def _report_version(self) -> None:
        version = self.enforced_version
        if self._generation is None:
            return
        if decision := self._unreported_decision:  # first, so that `weave policy apply` can list the local policies
            await self._put(request_path("policy", "replaced"), decision)
        if version not in (None, self._reported_version):
            await self._put(request_path("policy", "enforcement", query={"version": str(version)}))
            self._reported_version = version

    async def _put(self, path: str, body: bytes = b"") -> None:
        response = await request_router_api(self.router_socket, "PUT", path, body)
        if response.status != HTTPStatus.NO_CONTENT:
            raise EnvironmentFailure(f"the router answered {response.status}: {response.text.strip()}")
