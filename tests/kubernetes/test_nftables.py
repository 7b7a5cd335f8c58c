"""kube-proxy in its nftables mode, and a pod in a user namespace."""

from tests.kubernetes.flavour import NFTABLES, flavoured
from tests.kubernetes.test_network import (
    test_06_a_service_reaches_every_backend,
    test_08_node_ports_work_on_every_node_and_local_ones_keep_the_source,
)
from tests.kubernetes.test_policy import (
    DENY_ALL,
    _no_policies,
    becomes,
    colors,
    test_05_policy_is_enforced_through_services,
)
from tests.kubernetes.workload import SERVE, Workload, pod

__all__ = [
    "_no_policies",
    "colors",
    "test_05_policy_is_enforced_through_services",
    "test_06_a_service_reaches_every_backend",
    "test_08_node_ports_work_on_every_node_and_local_ones_keep_the_source",
]
pytestmark = flavoured(NFTABLES)


def test_a_pod_in_a_user_namespace_has_network_and_policy(colors: Workload) -> None:
    cluster = colors.cluster
    assert "kube-proxy" in cluster.on("n1", "nft", "list", "tables")
    cluster.apply(pod("mapped", "n1", SERVE, labels="{app: mapped}", extra="hostUsers: false"))
    try:
        [mapped] = colors.ready_pods("app=mapped", 1, 60)
        _, host_uid, _ = cluster.inside("mapped", "cat", "/proc/self/uid_map").split()
        assert host_uid != "0"
        becomes(cluster, "mapped", colors.addresses["n2"], is_open=True)
        becomes(cluster, "blue", mapped["status"]["podIP"], is_open=True)
        cluster.apply(DENY_ALL)
        becomes(cluster, "blue", mapped["status"]["podIP"], is_open=False)
    finally:
        cluster.kubectl("delete", "pod", "mapped")
