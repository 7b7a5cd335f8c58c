"""On Kubernetes, a peer trusts its stored ring only after the reply of another peer, or if no other node is Ready."""

from tests.unit.ipam.cluster import Cluster, peer
from tests.unit.ipam.scenes import allocated, answer, seeded, status, wait
from weave.ipam.limits import STALE_SYNC_TIMEOUT_S, SYNC_GRACE_S
from weave.ipam.status import ISOLATED


def restart_in_partition() -> tuple[Cluster, int]:
    """Restart peer 1 without a connection to peer 2, whose node is Ready; return a request that waits."""
    cluster = seeded(2)
    cluster.split([1], [2])
    cluster.crash(1)
    cluster.start(1)
    cluster.set_nodes(1, [peer(1), peer(2)])
    request = cluster.allocate(1, "pod")
    wait(cluster, 2 * STALE_SYNC_TIMEOUT_S)
    assert (request in cluster.outcomes, status(cluster, 1)) == (False, ISOLATED)
    return cluster, request


def test_a_restarted_peer_waits_until_it_is_connected() -> None:
    cluster, request = restart_in_partition()
    cluster.heal()
    assert answer(cluster, request) == "10.32.0.1/24"


def test_the_wait_ends_when_no_other_node_is_ready() -> None:
    cluster, request = restart_in_partition()
    cluster.set_nodes(1, [peer(1)], [peer(2)])
    assert answer(cluster, request, SYNC_GRACE_S + 1) == "10.32.0.1/24"


def test_a_running_peer_allocates_in_a_partition_while_its_node_is_ready() -> None:
    cluster = seeded(2)
    cluster.set_nodes(1, [peer(1), peer(2)])
    wait(cluster, 1)
    cluster.split([1], [2])
    wait(cluster, 2 * SYNC_GRACE_S)
    assert allocated(cluster, 1, "first") == "10.32.0.1/24"
    cluster.set_nodes(1, [peer(2)], [peer(1)])
    cluster.set_nodes(1, [peer(1), peer(2)])
    assert allocated(cluster, 1, "second", within=2 * SYNC_GRACE_S) == ""


def test_a_peer_whose_node_was_deleted_waits_for_every_ready_node() -> None:
    cluster, peers = seeded(3), [peer(1), peer(2), peer(3)]
    cluster.set_nodes(1, peers)
    cluster.split([1, 2], [3])
    wait(cluster, 1)
    cluster.set_nodes(1, [peer(3)])
    cluster.set_nodes(1, peers)  # a restore of etcd brings both Nodes back
    wait(cluster, 1)
    request = cluster.allocate(1, "pod")
    assert answer(cluster, request, 2 * SYNC_GRACE_S) == ""
    cluster.heal()
    assert answer(cluster, request) == "10.32.0.1/24"
    cluster.split([1], [2], [3])
    wait(cluster, 1)
    assert allocated(cluster, 1, "later") == "10.32.0.2/24"
