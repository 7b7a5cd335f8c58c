"""The directory of host addresses: old routers, invalid gossip, and hosts that are down."""

from store.changes import Put
from weave.controllers.hosts.directory import FEATURE, HOSTS, HostDirectory, encode_addresses
from weave.mesh.views import PeerView
from weave.model.addresses import ip_address
from weave.model.names import PeerName

ONE, TWO = PeerName("02:00:00:00:00:01"), PeerName("02:00:00:00:00:02")


def peer(name: PeerName, **features: object) -> PeerView:
    return PeerView(name, "h", 1, "", False, True, 6783, 3, 3, ("192.0.2.1",), (), features, ())


def test_a_host_has_its_advertised_addresses_and_its_valid_listed_addresses() -> None:
    directory = HostDirectory({})
    directory.merge_peer_records(
        [peer(ONE), peer(TWO, **{FEATURE: [*encode_addresses([ip_address("fd00::1")]), b"x", 5, None]})]
    )
    assert [host.sorted_addresses for host in directory.hosts.values()] == [("192.0.2.1",), ("192.0.2.1", "fd00::1")]


def test_a_host_stays_known_after_a_restart_until_it_is_removed() -> None:
    [row] = HostDirectory({}).merge_peer_records([peer(ONE)])
    assert isinstance(row, Put)
    restarted = HostDirectory({ONE: HOSTS.decode(row.value)})
    assert (
        restarted.merge_peer_records([]),
        restarted.retain_peers([ONE]),
        restarted.merge_peer_records([peer(ONE)]),
    ) == ([], [], [])
    assert (len(restarted.retain_peers([])), restarted.hosts) == (1, {})


def test_dial_targets_count_as_hosts_until_a_peer_is_known() -> None:
    directory, targets = HostDirectory({}), ["192.0.2.1", "192.0.2.7:6783", "[fd00::7]:6783", "fd00::8", "h9"]
    directory.merge_peer_records([peer(ONE)])
    assert directory.hosts_or_connection_targets(targets).keys() == {ONE, "192.0.2.7", "fd00::7", "fd00::8"}
    directory.merge_peer_records([peer(TWO)])
    assert directory.hosts_or_connection_targets(targets).keys() == {ONE, TWO}
