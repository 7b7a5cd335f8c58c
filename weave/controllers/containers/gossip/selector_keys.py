"""Collect the label keys that selectors name. Reports show their values, and Traefik's labels are gossiped for them.

Every host has all services and egress rules. Only `weave-npc` knows a host's policies, and these can select the
containers of other hosts. So each router stores the keys of Traefik that its `weave-npc` reports, and
advertises them.

A label is withheld again only when all selectors are known: after the sync, and once all peers have sent their keys.
"""

from collections.abc import Callable, Iterable, Sequence

import trio

from store import Store
from weave.controllers.component import Component, Stage
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.stored_table import TEXT_KEY, InvalidRow, StoredTable
from weave.controllers.synced import InitialGossipSync
from weave.errors import LocalError
from weave.mesh.service import MeshService
from weave.model.containers.withheld_labels import traefik_keys
from weave.system.reconciler import Reconciler
from weave.wire import pack, unpack

FEATURE = "selector_keys"
"""The capability with the keys that a host's policies name. Its value is nil while they are unknown."""
ROW = "policy"
MAX_CHARACTERS = 8192
"""The limit for the keys of one host's policies, which are part of its peer record of at most 32 KiB."""
DEBOUNCE_S = 0.05


class SelectorKeyController:
    """Decides which of Traefik's labels this host's endpoints have."""

    def __init__(
        self,
        store: Store,
        meshes: Sequence[MeshService],
        containers: AttachmentManager,
        synced: InitialGossipSync,
        has_policy_rules: Callable[[], bool],
    ) -> None:
        self.policy_keys: list[str] | None = None
        """None while `weave-npc` has rules, but no keys are stored or reported."""
        self._store = store
        self._meshes = meshes
        self._containers = containers
        self._synced = synced
        self._has_policy_rules = has_policy_rules
        self._stored_keys: list[str] | None = None
        self._keys_by_feature: dict[str, frozenset[str]] = {}
        self._reconciler = Reconciler(
            "selector-keys", self._reconcile, impact="selectors may miss Traefik's labels", debounce_s=DEBOUNCE_S
        )
        for mesh in meshes:
            mesh.on_peers_changed.subscribe(self._reconciler.trigger)

    @property
    def component(self) -> Component:
        """Return the task and the handlers that the router runs for this controller."""
        return Component(
            name="selector keys",
            parts=(Component(name="stored selector keys", stage=Stage.BEFORE_MESH, restore_state=self._restore),),
            tasks=(self._reconciler.run, self._reconcile_after_sync),
            on_containers_changed=self._on_containers_changed,
        )

    @property
    def all_keys(self) -> frozenset[str]:
        """Return the keys that the services, the egress rules and this host's policies name."""
        return frozenset(self.policy_keys or ()).union(*self._keys_by_feature.values())

    def set_policy_keys(self, keys: Sequence[str]) -> None:
        """Replace the keys that this host's policies name; raise `LocalError` if they are invalid."""
        if (valid := _parse_keys(sorted(traefik_keys(keys)))) is None:
            raise LocalError(
                f"the keys of Traefik's labels must have at most {MAX_CHARACTERS} characters in all; select the "
                "containers by other labels"
            )
        has_changed = valid != self._traefik_policy_keys
        self.policy_keys = sorted(set(keys))
        if has_changed:
            for mesh in self._meshes:
                mesh.set_feature(FEATURE, valid)
            self._publish_labels(valid)

    def set_feature_keys(self, feature: str, keys: Iterable[str]) -> None:
        """Replace the label keys that the selectors of a feature name."""
        previous = traefik_keys(self._keys_by_feature.get(feature, ()))
        self._keys_by_feature[feature] = frozenset(keys)
        if (named := traefik_keys(self._keys_by_feature[feature])) != previous:
            self._publish_labels(named)

    @property
    def _traefik_policy_keys(self) -> list[str] | None:
        return None if self.policy_keys is None else sorted(traefik_keys(self.policy_keys))

    def _publish_labels(self, keys: Iterable[str]) -> None:
        self._containers.set_selector_keys(self._containers.selector_keys.union(keys))
        self._reconciler.trigger()

    def _on_containers_changed(self) -> None:
        if self._containers.selector_keys:
            self._reconciler.trigger()

    async def _restore(self) -> None:
        self.policy_keys = await POLICY_KEYS.get(self._store, ROW)
        if self.policy_keys is None and not self._has_policy_rules():
            self.policy_keys = []
        self._stored_keys = self.policy_keys
        self._publish_labels(self.policy_keys or ())
        for mesh in self._meshes:
            mesh.core.add_features({FEATURE: self.policy_keys})

    async def _reconcile_after_sync(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        task_status.started()
        await self._synced.wait()
        self._reconciler.trigger()

    async def _reconcile(self) -> None:
        keys = self._traefik_policy_keys
        peers = [peer for mesh in self._meshes for peer in mesh.core.peers() if not peer.is_self]
        of_policies = [keys, *(_parse_keys(peer.features.get(FEATURE)) for peer in peers)]
        is_complete = self._synced.is_finished() and None not in of_policies
        kept = frozenset[str]() if is_complete else self._containers.selector_keys
        self._containers.set_selector_keys(kept.union(*filter(None, of_policies), traefik_keys(self.all_keys)))
        if (keys or []) != (self._stored_keys or []):
            await self._store.commit([POLICY_KEYS.put(ROW, keys) if keys else POLICY_KEYS.delete(ROW)])
            self._stored_keys = keys
        await self._containers.store_public_labels()


def _parse_keys(value: object) -> list[str] | None:
    """Return the sorted keys; None if they are absent or invalid."""
    if not isinstance(value, list) or not all(isinstance(key, str) for key in value):
        return None
    is_valid = sum(map(len, value)) <= MAX_CHARACTERS and traefik_keys(value) == set(value)
    return sorted(set(value)) if is_valid else None


POLICY_KEYS = StoredTable("router.selector_keys", TEXT_KEY, pack, lambda row: _parse_keys(unpack(row)), InvalidRow.SKIP)
"""Without its row, the keys are unknown while `weave-npc` has rules."""
