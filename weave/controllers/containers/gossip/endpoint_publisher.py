"""Announce the endpoints of this host to the other peers: MACs, addresses, containers and labels.

Announcements are debounced. An attach request does not wait until its announcement is signed and published, because
waiting would make the request a third slower.
Containers that start together are announced in one batch.
"""

import logging
from collections import Counter
from collections.abc import Callable
from dataclasses import replace

from weave.controllers.containers.gossip.endpoints import CHANNEL, encode_endpoint, mac_to_key
from weave.errors import LocalError
from weave.logs import fields
from weave.mesh.service import MeshService
from weave.model.names import PeerName
from weave.net.model import Endpoint
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.announce")

DEBOUNCE_S = 0.002


class EndpointPublisher:
    """Announces this host's container interfaces to other peers, in the gossip channel `endpoints`."""

    def __init__(self, mesh: MeshService, local_peer: PeerName, on_changed: Callable[[], None]) -> None:
        self._mesh = mesh
        self._local_peer = local_peer
        self._local_endpoints_by_mac: dict[str, Endpoint] = {}
        self._endpoint_count_by_label: Counter[str] = Counter()
        """The number of local endpoints with each label."""
        self._pending_gossip_updates: dict[bytes, bytes | None] = {}
        """Entries to publish, by key; None deletes an entry."""
        self.reconciler = Reconciler(
            "endpoints", self._publish, impact="endpoints are not announced", debounce_s=DEBOUNCE_S
        )
        self._on_changed = on_changed

    def local_endpoints(self) -> list[Endpoint]:
        """Return the local endpoints, sorted by MAC."""
        return [self._local_endpoints_by_mac[mac] for mac in sorted(self._local_endpoints_by_mac)]

    def has_endpoint_with_label(self, name: str) -> bool:
        """Return whether any local endpoint has this label."""
        return name in self._endpoint_count_by_label

    def find_interface_by_mac(self, mac: str) -> tuple[str, str] | None:
        """Return the local container and interface with this MAC, or None."""
        endpoint = self._local_endpoints_by_mac.get(mac)
        return None if endpoint is None else (endpoint.container, endpoint.interface)

    def check_publishable(self, endpoint: Endpoint) -> None:
        """Raise `LocalError` if an endpoint cannot be announced, for example because it has too many addresses."""
        self._mesh.check_publishable(CHANNEL, *encode_endpoint(endpoint))

    def announce(self, endpoint: Endpoint) -> None:
        """Queue the announcement of a local endpoint to all peers.

        A request that adds to an endpoint calls `check_publishable` first. This method raises no error, because the
        router must start even if an earlier release has stored an endpoint that peers reject.
        """
        local = replace(endpoint, peer=self._local_peer)
        if self._local_endpoints_by_mac.get(local.mac) == local:
            return
        key, value = encode_endpoint(local)
        self._remove_local_endpoint(local.mac)
        self._local_endpoints_by_mac[local.mac] = local
        self._endpoint_count_by_label.update(local.labels.keys())
        self._enqueue(key, value)

    def withdraw(self, mac: str, container: str, interface: str) -> None:
        """Queue the withdrawal of an endpoint, unless its MAC now belongs to another container or interface."""
        local = self._local_endpoints_by_mac.get(mac)
        if local is not None and (local.container, local.interface) == (container, interface):
            self._remove_local_endpoint(mac)
            self._enqueue(mac_to_key(mac), None)

    def _remove_local_endpoint(self, mac: str) -> None:
        if mac in self._local_endpoints_by_mac:
            self._endpoint_count_by_label -= Counter(self._local_endpoints_by_mac.pop(mac).labels.keys())

    def _enqueue(self, key: bytes, value: bytes | None) -> None:
        self._pending_gossip_updates[key] = value
        self.reconciler.trigger()

    async def _publish(self) -> None:
        pending = self._pending_gossip_updates
        self._pending_gossip_updates = {}
        for key, value in pending.items():
            try:
                self._mesh.publish(CHANNEL, key, value)
            except LocalError as exc:  # the endpoint is invalid, or the channel has filled up since the check
                log.warning(
                    "cannot gossip a container's MAC and IPs to other hosts", extra=fields(mac=key.hex(":"), reason=exc)
                )
        if pending:
            self._on_changed()
