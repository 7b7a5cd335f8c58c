"""Keep IPAM from reusing the IP of a former backend while a proxy may still route to it.

Such a proxy would serve the next container with that IP under the old host name. A proxy is *stale* if it does not load
its configuration, or if its host forwards traffic without a router. Every host excludes the IPs, because free addresses
move between hosts. IPAM's own reuse delay covers the time in which a stale proxy is detected.
"""

from collections.abc import Collection, Iterable
from math import inf

import trio

from weave.controllers.component import Component
from weave.controllers.networks.previous_addresses import QUARANTINE_NAME, PreviousAddressStore, ReservationKind
from weave.controllers.presence.controller import PresenceController
from weave.model.addresses import IPAddress
from weave.system.reconciler import Reconciler
from weave.traffic.sites.gossip import SettingKind, SiteContainer
from weave.traffic.sites.replica import SiteReplica

SETTLE_S = 60.0
"""The time in which a restarted router updates its proxies, or reports them as outdated again."""
MAX_QUARANTINED = 1024
"""Bounds the stored row. The earliest IPs stay, because a stale proxy has never seen the later backends."""
DEBOUNCE_S = 0.5


class BackendQuarantine:
    """Decides which IPs must not be reused. No I/O."""

    def __init__(self, stored: Iterable[IPAddress]) -> None:
        self.addresses = tuple(stored)
        self.release_at = inf if self.addresses else -inf
        self._backends = frozenset[IPAddress]()
        self._removed_at: dict[IPAddress, float] = {}

    def update(self, backends: Collection[IPAddress], now: float, *, has_stale_proxy: bool) -> None:
        """Follow the IPs of the running backends."""
        removed_at = self._removed_at | dict.fromkeys(sorted(self._backends.difference(backends), key=str), now)
        self._removed_at = {ip: at for ip, at in removed_at.items() if now < at + SETTLE_S and ip not in backends}
        self._backends = frozenset(backends)
        self.release_at = inf if has_stale_proxy else min(self.release_at, now + SETTLE_S)
        candidates = (*self.addresses, *self._removed_at) if now < self.release_at else ()
        self.addresses = tuple(dict.fromkeys(candidates))[:MAX_QUARANTINED]


class FormerBackendController:
    """Passes the quarantined IPs to IPAM. It also runs without sites, to release the IPs that are still stored."""

    def __init__(self, replica: SiteReplica, presence: PresenceController, store: PreviousAddressStore) -> None:
        self._replica = replica
        self._presence = presence
        self._address_store = store
        self._quarantine: BackendQuarantine | None = None
        self._reconciler = Reconciler(
            "site-former-backends",
            self._reconcile,
            impact="a proxy with an old configuration may serve the wrong container",
            debounce_s=DEBOUNCE_S,
        )
        self.component = Component(name="former backends of sites", tasks=(self._reconciler.run,))
        for hook in (replica.on_containers_changed, replica.on_settings_changed, presence.on_changed):
            hook.subscribe(self._reconciler.trigger)

    async def _reconcile(self) -> None:
        presence, containers = self._presence.current, self._replica.containers
        entries = [entry for key in containers.all_keys() for entry in containers.entries_by_peer(key).items()]
        proxies = [(peer, container) for peer, container in entries if self._is_proxy(container)]
        networks = {network for _, proxy in proxies for _, network in proxy.addresses}
        backends = {
            address.ip
            for _, container in entries
            for address, network in container.addresses
            if not network or not networks.isdisjoint(("", network))
        }
        has_stale_proxy = any(
            peer in presence.carrying and (proxy.is_outdated or peer not in presence.connected)
            for peer, proxy in proxies
        )
        stored_ips = self._address_store.find_ips(ReservationKind.QUARANTINED, QUARANTINE_NAME)
        quarantine = self._quarantine = self._quarantine or BackendQuarantine(stored_ips)
        quarantine.update(backends, trio.current_time(), has_stale_proxy=has_stale_proxy)
        await self._address_store.reserve_ips(ReservationKind.QUARANTINED, QUARANTINE_NAME, quarantine.addresses)
        if quarantine.addresses:
            self._reconciler.trigger_at(quarantine.release_at)

    def _is_proxy(self, container: SiteContainer) -> bool:
        return any(
            self._replica.settings.get((SettingKind.PROXY, name)) for name in (container.workload, container.name)
        )
