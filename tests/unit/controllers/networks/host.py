"""The networks of a host without a kernel."""

from collections.abc import Sequence
from pathlib import Path

from tests.unit.controllers.host import ME, RANGE, FakeHost, FakeMesh
from weave.controllers.networks.controller import NetworkController
from weave.controllers.networks.registry import NetworkRegistry
from weave.controllers.synced import InitialGossipSync
from weave.dns.server import DnsConfig, DnsServer
from weave.hooks import QueryHook
from weave.model.addresses import IPNetwork


class NoIsolation:
    """Network isolation that needs no kernel."""

    def __init__(self) -> None:
        self.restriction_sources = QueryHook()

    def reconcile_restrictions(self) -> None:
        """Do nothing."""

    async def apply_rules(self) -> None:
        """Succeed at once."""

    async def ensure_rules_loaded(self) -> None:
        """Succeed at once."""


def build_networks(home: FakeHost, ranges: Sequence[IPNetwork] = (RANGE,)) -> NetworkController:
    """Return the networks of a fake host."""
    home.network_registry = NetworkRegistry(home.store, FakeMesh(), ME)  # type: ignore[arg-type]
    return NetworkController(
        registry=home.network_registry,
        isolation=NoIsolation(),  # type: ignore[arg-type]
        store=home.store,
        address_manager=home.address_manager,
        name_registrar=home.name_registrar,
        endpoint_publisher=home.endpoint_publisher,
        runtime_inventory=home.runtime_inventory,
        ranges=tuple(ranges),
        remote_endpoints=tuple,
        dns_server=DnsServer(home.record_store, DnsConfig()),
        api_socket=Path("/nonexistent/weave.sock"),
        synced=InitialGossipSync(ME, expects_peers=False),
        logs_dns_replies=True,
        used_addresses=lambda: [
            *home.address_manager.allocated_interfaces(),
            *(address for endpoint in home.endpoint_publisher.local_endpoints() for address in endpoint.addresses),
        ],
    )
