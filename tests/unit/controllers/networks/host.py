"""The networks of a host without a kernel."""

from collections.abc import Sequence
from pathlib import Path

from tests.unit.controllers.host import ME, RANGE, FakeHost, FakeMesh
from weave.addresses import IPNetwork
from weave.controllers.networks.controller import Networks
from weave.controllers.networks.dns_standby import DnsStandby
from weave.controllers.networks.registry import NetworkRegistry
from weave.controllers.synced import InitialGossipSync


class NoIsolation:
    """Network isolation that needs no kernel."""

    async def isolate(self) -> None:
        """Succeed at once."""


def build_networks(home: FakeHost, ranges: Sequence[IPNetwork] = (RANGE,)) -> Networks:
    """Return the networks of a fake host."""
    return Networks(
        registry=NetworkRegistry(home.store, FakeMesh(), ME),  # type: ignore[arg-type]
        isolation=NoIsolation(),  # type: ignore[arg-type]
        store=home.store,
        address_manager=home.address_manager,
        name_registrar=home.name_registrar,
        endpoint_publisher=home.endpoint_publisher,
        ranges=tuple(ranges),
        dns_standby=DnsStandby(Path("/nonexistent/weave.sock")),
        synced=InitialGossipSync(ME, expects_peers=False),
        used_addresses=lambda: [
            address for endpoint in home.endpoint_publisher.local_endpoints() for address in endpoint.addresses
        ],
    )
