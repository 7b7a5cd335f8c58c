"""`weave cluster name` among real mesh services on loopback."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from ipaddress import ip_address, ip_network

import pytest
import trio

from store.memory import MemoryStore
from tests.unit.mesh.loopback import address_of, make_service, until
from weave.api.errors import Conflict
from weave.config.settings import parse_settings
from weave.controllers.disk import WriteErrorTrackingStore
from weave.controllers.lww import VersionedValue
from weave.errors import CannotStore, LocalError
from weave.features.clusters import name_controller
from weave.features.clusters.assignment import ClusterNameAssignment, apply_assignment
from weave.features.clusters.gossip import ClusterRegistration, decode_cluster
from weave.features.clusters.name_controller import ClusterNameController, read_assignment
from weave.features.clusters.state import ClusterState
from weave.model.names import PeerName

WEST = ClusterNameAssignment(1, "west", "10.32.0.0/11")
EXPLICIT = ("--cluster-name=east", "--network-range=10.32.0.0/11")


@pytest.fixture(autouse=True)
def _fast(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, seconds in {"DEBOUNCE_S": 0.01, "CONFIRM_S": 0.3, "REPLY_S": 0.0, "RESTART_INTERVAL_S": 0.01}.items():
        monkeypatch.setattr(name_controller, name, seconds)
    monkeypatch.setattr("weave.mesh.limits.LINKS_INTERVAL_S", 0.02)
    monkeypatch.setattr("weave.mesh.limits.GRAPH_INTERVAL_S", 0.02)


class Host:
    def __init__(
        self, nickname: str, *options: str, address: str = "192.0.2.1", clusters: ClusterState | None = None
    ) -> None:
        self.mesh = make_service(nickname)
        self.store = MemoryStore()
        self.restart_due = trio.Event()
        self.names = ClusterNameController(
            parse_settings(options, {}),
            self.mesh,
            WriteErrorTrackingStore(self.store),
            lambda: {ip_address(address): "eth0"},
            clusters,
            self.restart_due.set,
        )
        self.mesh.on_peers_changed.subscribe(
            lambda: self.names.component.on_peers_changed(self.mesh.core.reachable_peers())
        )


@asynccontextmanager
async def network(*hosts: Host) -> AsyncIterator[None]:
    async with trio.open_nursery() as nursery:
        for host in hosts:
            for task in (host.mesh.run, *host.names.component.tasks):
                await nursery.start(task)
        for host in hosts[1:]:
            host.mesh.connect([address_of(hosts[0].mesh)])
        await until(lambda: sum(bool(peer.uid) for peer in hosts[0].mesh.core.peers()) == len(hosts))
        yield
        nursery.cancel_scope.cancel()


async def test_all_hosts_restart_except_a_host_whose_lan_lies_in_the_network_range() -> None:
    a, b, c = Host("a"), Host("b"), Host("c", address="10.50.0.1")
    async with network(a, b, c):
        assert "c" in await a.names.assign_name("west", None)
        await until(lambda: a.restart_due.is_set() and b.restart_due.is_set() and c.names._reconciler.error)
    assert [await read_assignment(host.store) for host in (a, b, c)] == [WEST, WEST, ClusterNameAssignment()]
    assert "contains 10.50.0.1" in c.names._reconciler.error
    assert not c.restart_due.is_set()


@pytest.mark.parametrize(
    ("options", "name", "network_range", "error"),
    [
        ((), "West", None, "not a valid cluster name"),
        ((), "west", "10.32.0.0/12", "must contain --ipalloc-range"),
        (("--dns-address=10.50.0.53",), "west", None, "contains the --dns-address"),
        (EXPLICIT, "west", None, "change --cluster-name on each host"),
    ],
)
async def test_a_refused_name_is_not_stored(options, name: str, network_range: str | None, error: str) -> None:
    async with network(host := Host("a", *options)):
        with pytest.raises((LocalError, Conflict), match=error):
            await host.names.assign_name(name, network_range)
    assert await read_assignment(host.store) == ClusterNameAssignment()


async def test_a_name_that_cannot_be_stored_is_not_published() -> None:
    async with network(host := Host("a")):
        host.store.fail("disk full")
        with pytest.raises(CannotStore):
            await host.names.assign_name("west", None)
        assert host.names._newest_assignment() == ClusterNameAssignment()


def test_the_options_of_a_router_override_the_assignment() -> None:
    assert apply_assignment(parse_settings(EXPLICIT, {}), WEST).cluster.name == "east"


def test_removing_the_name_restores_the_settings() -> None:
    settings = parse_settings((), {})
    assert apply_assignment(apply_assignment(settings, WEST), ClusterNameAssignment(2)) == settings


async def test_a_change_that_would_disconnect_a_joined_cluster_is_not_stored() -> None:
    clusters = ClusterState(decode_cluster("west 10.32.0.0/16"), [ip_network("10.32.0.0/11")])
    clusters.registry.set(
        PeerName("e1"), decode_cluster("east 10.48.0.0/16"), VersionedValue(1, ClusterRegistration(True))
    )
    clusters.update({})
    async with network(host := Host("a", "--ipalloc-range=10.32.0.0/16", clusters=clusters)):
        await host.names.assign_name("west", None)
        with pytest.raises(Conflict, match="another cluster is called east"):
            await host.names.assign_name("east", None)
        with pytest.raises(Conflict, match="disconnect the cluster east"):
            await host.names.assign_name("west", "10.32.0.0/12")
        with pytest.raises(Conflict, match="weave cluster leave"):
            await host.names.unassign_name()
    assert await read_assignment(host.store) == WEST
