"""What another router publishes of its Docker networks. Allowed: values that survive the wire, `WireError`."""

from contextlib import suppress

from weave.controllers.networks.compose import ComposeServiceDigests
from weave.controllers.networks.registry import NETWORKS, NetworkEntry
from weave.model.addresses import parse_address, parse_network
from weave.wire import WireError, pack


def target(data: bytes) -> None:
    with suppress(WireError):
        network = NETWORKS.decode(data)
        assert NETWORKS.decode(NETWORKS.encode(network)) == network


SEEDS: list[bytes] = [
    NETWORKS.encode(
        NetworkEntry(
            "shop_back",
            (parse_network("10.40.1.0/24"), parse_network("fd00:32::/80")),
            (parse_address("10.40.1.7"),),
            (ComposeServiceDigests("db", "0123456789ab", "1", "2", "3"),),
        )
    ),
    pack({"n": "", "s": ["10.40.1.0/33"]}),
]
