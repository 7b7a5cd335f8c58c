"""Which peers announce which addresses: sent to the allocator incrementally, for any order of entries."""

from weave.controllers.containers.gossip.endpoints import encode_endpoint
from weave.controllers.containers.gossip.remote_endpoints import Announced, GossipedAddressTracker
from weave.mesh.gossip.entries import ChannelChange
from weave.model.addresses import IPAddress, parse_address, parse_ip_interface
from weave.model.names import PeerName
from weave.net.model import Endpoint

ONE, TWO = PeerName("02:00:00:00:00:01"), PeerName("02:00:00:00:00:02")


def change(owner: PeerName, mac: int, *addresses: str) -> ChannelChange:
    endpoint = Endpoint(
        mac=f"02:00:00:00:01:{mac:02x}",
        addresses=tuple(map(parse_ip_interface, addresses)),
        container="c",
        interface="eth0",
        peer=owner,
    )
    return ChannelChange(owner, *encode_endpoint(endpoint))


def test_allocator_hears_who_has_an_address() -> None:
    known: dict[IPAddress, frozenset[PeerName]] = {}

    def publish(update: Announced) -> None:
        known.update(update)

    announced = GossipedAddressTracker(publish)
    four, six = parse_address("10.32.0.1"), parse_address("fd00::1")
    announced.apply_endpoint_gossip([change(ONE, 1, "10.32.0.1/12", "fd00::1/64"), change(TWO, 2, "10.32.0.1/12")])
    assert known == {four: {ONE, TWO}, six: {ONE}}
    announced.apply_endpoint_gossip([change(ONE, 3, "10.32.0.1/12"), ChannelChange(ONE, change(ONE, 1).key, None)])
    assert known == {four: {ONE, TWO}, six: set()}
    announced.apply_endpoint_gossip([change(ONE, 3), ChannelChange(TWO, change(TWO, 2).key, b"no endpoint")])
    assert known == {four: set(), six: set()}


def test_repeated_entry_is_not_an_update() -> None:
    reported: list[Announced] = []
    announced = GossipedAddressTracker(reported.append)
    for _ in range(2):
        announced.apply_endpoint_gossip([change(ONE, 1, "10.32.0.1/12")])
    assert len(reported) == 1
