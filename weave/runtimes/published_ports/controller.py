"""Publish the ports of Podman containers (`podman run --publish`), and the IPv6 ports of Docker containers.

Podman's mappings are stored, so that a restarted router keeps them. A mapping is in effect only while its container is
attached. The nftables table exists only while a port is published.
"""

import json
import logging
from collections.abc import Callable, Collection, Sequence

from store import Store
from store.changes import Change
from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.cni.netavark import PortMapping, default_route_metric, read_port_mappings
from weave.cni.reading import decode_cni_config
from weave.config.settings import Settings
from weave.controllers.component import Component
from weave.controllers.containers.gossip.endpoint_publisher import EndpointPublisher
from weave.controllers.stored_table import INTERFACE_KEY, InvalidRow, StoredTable
from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.net.datapath import Datapath
from weave.net.host import sysctl
from weave.nft.conntrack import ConntrackCleaner, StaleEntryFilter
from weave.nft.hooks import PUBLISHED
from weave.nft.managed import ManagedTable
from weave.nft.table import Table
from weave.runtimes.published_ports import PORTS_TABLE
from weave.runtimes.published_ports.ruleset import (
    DnatTarget,
    build_conntrack_filter,
    find_external_ipv6_port,
    published_ports_table,
)

log = logging.getLogger("weave.podman")


class PublishedPortController:
    """Stores the port mappings of this host's containers, and reconciles the nftables table `weave_published`."""

    def __init__(
        self,
        store: Store,
        endpoint_publisher: EndpointPublisher,
        datapath: Datapath,
        settings: Settings,
        docker_targets: Callable[[], Sequence[DnatTarget]] = tuple,
        runtime_bridges: Callable[[], Collection[str]] = tuple,
    ) -> None:
        self._list_docker_targets = docker_targets
        self._list_runtime_bridges = runtime_bridges
        self._store = store
        self._endpoint_publisher = endpoint_publisher
        self._datapath = datapath
        self._container_ranges = settings.container_ranges
        self._bridge = settings.bridge
        self._port_mappings: dict[tuple[str, str], Sequence[PortMapping]] = {}
        """The mappings by row key, the latest last."""
        self._is_route_localnet_set = False
        self._applied_dnat_targets: Sequence[DnatTarget] = ()
        self._conntrack_cleaner = ConntrackCleaner("published-ports", self._build_conntrack_filter)
        self._table = ManagedTable(
            "published-ports",
            (PUBLISHED,),
            self._build_tables,
            impact="published ports of containers are unreachable",
            conntrack=self._conntrack_cleaner,
        )
        self._table.on_applied.subscribe(self._enable_loopback_dnat)
        self.apply = self._table.apply
        self.components = (self.component,)

    @property
    def component(self) -> Component:
        """Return the startup step and the task that publish ports. The router must recover its containers first."""
        return Component(
            name="published ports",
            restore_state=self._load_stored_mappings,
            tasks=(self._table.run,),
            on_containers_changed=self.containers_changed,
            warnings=self._list_warnings,
        )

    def containers_changed(self) -> None:
        """Request an update of the DNAT rules, because a container or an address of the bridge has changed."""
        if self._port_mappings or self._applied_dnat_targets:
            self._table.trigger()

    async def publish(self, container: str, interface: str, mappings: Sequence[PortMapping]) -> None:
        """Replace the port mappings of an interface, and wait until the change is in effect."""
        key = container, interface
        if not mappings and key not in self._port_mappings:
            return
        attached = {(endpoint.container, endpoint.interface) for endpoint in self._endpoint_publisher.local_endpoints()}
        removed = sorted({key, *(self._port_mappings.keys() - attached)})
        changes: list[Change] = [MAPPINGS.delete(stale) for stale in removed if stale != key or not mappings]
        await self._store.commit([*changes, MAPPINGS.put(key, tuple(mappings))] if mappings else changes)
        for removed_key in removed:
            self._port_mappings.pop(removed_key, None)
        if mappings:
            self._port_mappings[key] = mappings
        await self._table.apply()

    def _list_warnings(self) -> list[Finding]:
        if not self._port_mappings or sysctl.is_forwarding(6):
            return []
        port = find_external_ipv6_port(self._applied_dnat_targets, self._datapath.host_addresses())
        return [] if port is None else [codes.PUBLISHED_PORT_IPV6_UNREACHABLE.finding(port=port)]

    async def _load_stored_mappings(self) -> None:
        self._port_mappings |= await MAPPINGS.read(self._store)
        self._is_route_localnet_set = bool(self._port_mappings)

    def _build_tables(self) -> list[Table]:
        published = [*self._list_docker_targets(), *(self._list_dnat_targets() if self._port_mappings else ())]
        self._conntrack_cleaner.record_removed_rules(set(self._applied_dnat_targets).difference(published))
        self._applied_dnat_targets = published
        if published:
            return [
                published_ports_table(
                    published,
                    self._container_ranges,
                    self._bridge,
                    self._datapath.bridge_addresses(),
                    self._list_runtime_bridges(),
                )
            ]
        if self._is_route_localnet_set:  # before the table, which guards the loopback addresses, is deleted
            self._set_route_localnet(enabled=False)
        return []

    def _build_conntrack_filter(self, unpublished: frozenset[DnatTarget]) -> StaleEntryFilter | None:
        if not self._applied_dnat_targets and not unpublished:
            return None
        return StaleEntryFilter(
            build_conntrack_filter(
                self._applied_dnat_targets, tuple(unpublished), frozenset(self._datapath.host_addresses())
            )
        )

    def _list_dnat_targets(self) -> list[DnatTarget]:
        """Return the DNAT targets; the last target of a port wins.

        A container in several networks is reached at the interface through which it sends its replies.
        """
        endpoints = {
            (endpoint.container, endpoint.interface): endpoint
            for endpoint in self._endpoint_publisher.local_endpoints()
        }
        attached = [key for key in self._port_mappings if key in endpoints]
        attached.sort(key=lambda key: -default_route_metric(endpoints[key].interface))
        return [
            (address.ip, mapping)
            for key in attached
            for address in endpoints[key].addresses
            for mapping in self._port_mappings[key]
        ]

    def _enable_loopback_dnat(self) -> None:
        if self._port_mappings and self._table.loaded_table(PUBLISHED) is not None:
            self._set_route_localnet(enabled=True)

    def _set_route_localnet(self, *, enabled: bool) -> None:
        try:
            sysctl.set_route_localnet(self._bridge, enabled=enabled)
        except OSError as exc:
            if not enabled:
                raise EnvironmentFailure(f"cannot disable route_localnet on {self._bridge}: {exc.strerror}") from exc
            log.warning(
                "cannot enable route_localnet; published ports are unreachable at 127.0.0.1",
                extra=fields(bridge=self._bridge, reason=exc.strerror),
            )
        else:
            self._is_route_localnet_set = enabled


def _encode_port_mappings(mappings: Sequence[PortMapping]) -> bytes:
    """Encode port mappings in netavark's format."""
    return json.dumps(
        {
            "port_mappings": [
                {
                    "protocol": mapping.protocol,
                    "host_ip": str(mapping.host_ip or ""),
                    "host_port": mapping.host_port,
                    "container_port": mapping.container_port,
                    "range": mapping.port_count,
                }
                for mapping in mappings
            ]
        }
    ).encode()


MAPPINGS = StoredTable(
    PORTS_TABLE,
    INTERFACE_KEY,
    _encode_port_mappings,
    lambda row: read_port_mappings(decode_cni_config(row)),
    InvalidRow.FAIL,
)
