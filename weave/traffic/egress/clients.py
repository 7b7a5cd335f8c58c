"""Track the containers that must use an egress IP, including those that are being attached or started on this host."""

from collections.abc import Callable, Iterable, Sequence

import trio

from weave.api.control import ContainerAttachment
from weave.api.traffic.egress import LABEL
from weave.controllers.containers.foreign_interfaces import ForeignInterfaceTracker
from weave.controllers.containers.gossip.endpoint_publisher import EndpointPublisher
from weave.controllers.networks.registry import DOCKER_PREFIX
from weave.hooks import Hook
from weave.mesh.gossip.entries import ChannelChange
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.net.model import Endpoint
from weave.traffic.egress.rule_store import EgressRuleStore
from weave.traffic.egress.state import EgressClient, find_egress_clients

START_TIMEOUT_S = 30.0
"""How long a starting Docker container is held while it has no default route."""
ATTACH_TIMEOUT_S = 60.0
"""A container that is not attached within this time after `prepare_container` is removed from the tables."""


class EgressClientTracker:
    """Matches the containers of all hosts against the egress rules."""

    def __init__(
        self,
        rules: EgressRuleStore,
        endpoint_publisher: EndpointPublisher,
        remote_endpoints: Callable[[], Iterable[Endpoint]],
        attachments: Callable[[], Sequence[ContainerAttachment]],
        foreign_interfaces: ForeignInterfaceTracker,
    ) -> None:
        self.on_changed = Hook[[]]()
        self.on_hold_released = Hook[[]]()
        self._rules = rules
        self._endpoint_publisher = endpoint_publisher
        self._remote_endpoints = remote_endpoints
        self._attachments = attachments
        self._foreign_interfaces = foreign_interfaces
        self._egress_labelled_endpoints: set[tuple[PeerName, bytes]] = set()
        """The remote endpoints that have the egress label."""
        self._attaching_containers: dict[tuple[str, str], tuple[Endpoint, float]] = {}
        """The containers that are about to be attached, each with a deadline."""
        self._starting_containers: dict[str, tuple[ContainerAttachment, float]] = {}
        """The clients that Docker is starting, by MAC, each with a deadline. Their default route is still unknown."""
        foreign_interfaces.on_interfaces_changed.subscribe(self.on_changed)

    @property
    def may_have_clients(self) -> bool:
        """Return whether any egress rule or egress label may exist."""
        return bool(
            self._attaching_containers
            or self._egress_labelled_endpoints
            or self._rules.has_entries
            or self._endpoint_publisher.has_endpoint_with_label(LABEL)
        )

    def endpoints(self) -> list[Endpoint]:
        """Return the endpoints of all hosts."""
        return [*self._endpoint_publisher.local_endpoints(), *self._remote_endpoints()]

    def container_ips(self) -> frozenset[IPAddress]:
        """Return the IPs of the containers of all hosts."""
        return frozenset(address.ip for endpoint in self.endpoints() for address in endpoint.addresses)

    def local_container_ips(self) -> list[tuple[str, IPAddress]]:
        """Return each IP of each local container, on weave's bridge and on other bridges."""
        endpoints = self._endpoint_publisher.local_endpoints()
        return [
            *((endpoint.container, address.ip) for endpoint in endpoints for address in endpoint.addresses),
            *((port.container, ip) for port in self._foreign_interfaces.interfaces for ip in port.addresses),
        ]

    def foreign_bridges(self) -> frozenset[str]:
        """Return the other bridges to which local containers are connected."""
        return frozenset(interface.bridge for interface in self._foreign_interfaces.interfaces)

    def attaching_ips(self) -> set[IPAddress]:
        """Return the IPs of the clients that are about to be attached."""
        return {address.ip for endpoint, _ in self._attaching_containers.values() for address in endpoint.addresses}

    def find_clients(self) -> list[EgressClient]:
        """Return the containers on all hosts that must use an egress IP, including those being attached here."""
        local = self._endpoint_publisher.local_endpoints()
        now = trio.current_time()
        attached = {(endpoint.container, endpoint.interface) for endpoint in local}
        self._attaching_containers = {
            key: pending
            for key, pending in self._attaching_containers.items()
            if key not in attached and now < pending[1]
        }
        return find_egress_clients(
            self._rules.all_rules(),
            [*local, *(endpoint for endpoint, _ in self._attaching_containers.values()), *self._remote_endpoints()],
        )

    def endpoints_changed(self, changes: Sequence[ChannelChange]) -> None:
        """Record which remote endpoints have the egress label."""
        for change in changes:
            if change.value is not None and LABEL.encode() in change.value:
                self._egress_labelled_endpoints.add((change.owner, change.key))
            else:
                self._egress_labelled_endpoints.discard((change.owner, change.key))
        self.on_changed()

    def add_attaching_client(self, endpoint: Endpoint) -> None:
        """Count a container as a client before it is attached."""
        deadline = trio.current_time() + ATTACH_TIMEOUT_S
        self._attaching_containers[endpoint.container, endpoint.interface] = endpoint, deadline

    # --- the hold of starting Docker containers ------------------------------------------------------------------

    @property
    def has_starting_containers(self) -> bool:
        """Return whether any client is held."""
        return bool(self._starting_containers)

    def hold_if_starting(self, attachment: ContainerAttachment) -> bool:
        """Hold a client that Docker is starting; return whether `attachment` is such a client."""
        is_new = self._endpoint_publisher.find_interface_by_mac(attachment.mac) is None
        is_starting = is_new and (attachment.network or "").startswith(DOCKER_PREFIX)
        if is_starting:
            self._starting_containers[attachment.mac] = attachment, trio.current_time() + START_TIMEOUT_S
        return is_starting

    def release_started_containers(
        self, attachments: Iterable[ContainerAttachment], has_default_route: Callable[[str], bool]
    ) -> None:
        """End the hold of each container that is rerouted, needs no rerouting, or runs without a default route."""
        now = trio.current_time()
        by_mac = {attachment.mac: attachment for attachment in attachments}
        for mac, (planned, deadline) in list(self._starting_containers.items()):
            attached = by_mac.get(mac)
            # The driver replaces the path of the namespace in `StartPhase.RUNNING`.
            has_started = attached is not None and (
                has_default_route(attached.container) or attached.netns != planned.netns
            )
            if has_started or now >= deadline:
                del self._starting_containers[mac]
                self.on_hold_released()

    def find_ips_exempt_from_hold(self) -> frozenset[IPAddress] | None:
        """Return the foreign IPs of the containers that are not held; None if no container is held."""
        starting = {attachment.container for attachment, _ in self._starting_containers.values()}
        if not starting:
            return None
        attachments = self._attachments()  # a provisional id may have been replaced
        starting |= {attachment.container for attachment in attachments if attachment.mac in self._starting_containers}
        others = (interface for interface in self._foreign_interfaces.interfaces if interface.container not in starting)
        return frozenset(address for interface in others for address in interface.addresses)
