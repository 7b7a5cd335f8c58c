"""Upgrade, roll back, uninstall and install the chart under traffic; then remove weave completely."""

import json

import pytest

from tests.kubernetes import cluster_dns
from tests.kubernetes.cluster import Cluster
from tests.kubernetes.conftest import ready
from tests.kubernetes.flavour import HELM, flavoured
from tests.kubernetes.helm import BUILT, deploy, lossless_traffic
from tests.kubernetes.helm_client import RELEASE, helm
from tests.kubernetes.test_helm_3_features import EFFECT_S, FEATURES, assigned_ip, balancer, external_ips
from tests.kubernetes.test_load_balancers import CLIENT, call, machine
from tests.kubernetes.test_network import all_is_as_before, router_of
from tests.kubernetes.workload import SERVE, Workload, pod
from tests.testbed.kubernetes.bare_cluster import wait_for

__all__ = ["machine"]
pytestmark = flavoured(HELM)
SERVICES = {
    "plain": balancer("plain"),
    "ranged": balancer("ranged", loadBalancerSourceRanges=[f"{CLIENT}/32"]),
    "on-host": balancer("on-host", app="on-host"),
    "local": balancer("local", externalTrafficPolicy="Local"),
}
NETWORK_CRD = "network-attachment-definitions.k8s.cni.cncf.io"
MAX_PODS = 110
MIB = 1 << 20
MEMORY = (
    "cd /sys/fs/cgroup; cat memory/memory.max_usage_in_bytes memory/memory.limit_in_bytes 2>/dev/null || "
    "cat memory.peak memory.max"
)
"""Prints a container's peak memory and its limit, with cgroup v1 or v2."""


@pytest.fixture(scope="module")
def external(workload: Workload, machine: None) -> list[str]:
    """Return the external IPs of four services: plain, with source ranges, with a hostNetwork pod, and `Local`."""
    cluster = workload.cluster
    cluster.apply(pod("on-host", "n3", SERVE, labels="{app: on-host}", extra="hostNetwork: true"))
    addresses = [assigned_ip(cluster, name, manifest) for name, manifest in SERVICES.items()]
    for address in addresses:
        wait_for(lambda address=address: call(address), bool, f"{address} does not respond", EFFECT_S)
    return addresses


def option(cluster: Cluster, name: str) -> str:
    """Return an option as the router's container sees it."""
    return cluster.inside(
        router_of(cluster, "n1"), "sh", "-c", f"echo ${name}", container="weave", namespace="kube-system"
    ).strip()


def firewall(cluster: Cluster, node: str) -> str:
    """Return all nftables and iptables-legacy rules of a node."""
    return cluster.on(node, "sh", "-c", "nft list ruleset 2>/dev/null; iptables-legacy-save")


def test_an_upgrade_loses_no_connection(workload: Workload, external: list[str]) -> None:
    with lossless_traffic(workload, external):
        deploy(workload.cluster, "upgrade", {**FEATURES, "options": {"CONN_LIMIT": 40}})
    assert option(workload.cluster, "CONN_LIMIT") == "40"


def test_a_rollback_loses_no_connection(workload: Workload, external: list[str]) -> None:
    with lossless_traffic(workload, external):
        helm(workload.cluster, "rollback", RELEASE)
        ready(workload.cluster)
    assert option(workload.cluster, "CONN_LIMIT") == ""


@pytest.mark.usefixtures("external")
def test_an_uninstall_cleans_up_and_loses_no_pod_connection(workload: Workload) -> None:
    cluster = workload.cluster
    cluster_dns.configure(cluster)
    assert all("WEAVE-FORWARD" in firewall(cluster, node) for node in cluster.nodes)
    with lossless_traffic(workload):
        helm(cluster, "uninstall", RELEASE)
    assert not any("WEAVE-" in firewall(cluster, node) for node in cluster.nodes)
    assert not any(external_ips(cluster, name) for name in SERVICES)
    assert cluster_dns.corefile(cluster) == cluster_dns.COREFILE
    wait_for(
        lambda: cluster.kubectl(
            "get",
            "pods,daemonsets,jobs,serviceaccounts,roles,rolebindings,clusterroles,clusterrolebindings",
            "-A",
            "-o",
            "name",
            "-l",
            "name in (weave-net, weave-uninstall)",
        ),
        lambda left: not left,
        "objects of the chart are left",
        EFFECT_S,
    )


def test_a_new_installation_resumes_with_the_same_ips(workload: Workload, external: list[str]) -> None:
    with lossless_traffic(workload):
        deploy(workload.cluster, "install", FEATURES)
    wait_for(
        lambda: [address for name in SERVICES for address in external_ips(workload.cluster, name)],
        lambda addresses: addresses == external,
        "the services do not get their IPs back",
        EFFECT_S,
    )


def test_the_uninstall_manifest_removes_everything_from_the_nodes(cluster: Cluster, external: list[str]) -> None:
    manifest = str(BUILT / "uninstall.yaml")
    cluster.kubectl("-n", "kube-system", "delete", "daemonset", "weave-net")
    cluster.kubectl("apply", "-f", manifest)
    cluster.kubectl("-n", "kube-system", "wait", "--for=condition=Complete", "job/weave-uninstall", "--timeout=100s")
    cluster.kubectl("delete", "-f", manifest, "--cascade=foreground")
    helm(cluster, "uninstall", RELEASE, "--no-hooks")
    for node in cluster.nodes:
        assert "weave" not in cluster.on(node, "nft", "list", "tables")
        assert [
            link["ifname"]
            for link in json.loads(cluster.on(node, "ip", "-j", "link"))
            if link["ifname"].startswith(("weave", "vxlan", "vethwe"))
        ] == []
        assert cluster.on(node, "ls", "-A", "/var/lib/weave") == ""
        assert "weave" not in cluster.on(node, "ls", "/opt/cni/bin", "/etc/cni/net.d")
    assert not any(external_ips(cluster, name) for name in SERVICES)
    assert "weave" not in cluster.kubectl("-n", "kube-system", "get", "configmaps", "-o", "name")


def test_an_installation_on_clean_nodes_connects_pods(workload: Workload) -> None:
    workload.cluster.kubectl("delete", "crd", NETWORK_CRD)
    deploy(workload.cluster, "install", FEATURES)
    assert workload.cluster.objects("crd", NETWORK_CRD)
    workload.cluster.kubectl("delete", "pods", "-l", "app=web", "--wait")
    workload.cluster.kubectl("-n", "kube-system", "delete", "pod", "coredns", "--wait")
    cluster_dns.start(workload.cluster)
    all_is_as_before(workload)


def test_the_memory_limits_hold_with_110_pods_on_a_node(workload: Workload) -> None:
    cluster, node = workload.cluster, "n2"
    count = MAX_PODS - len(cluster.objects("pods", "-A", "--field-selector", f"spec.nodeName={node}"))
    cluster.apply(
        "".join(pod(f"full-{number}", node, ("sleep", "3600"), labels="{app: full}") for number in range(count))
    )
    workload.ready_pods("app=full", count, 600)
    [weave] = cluster.objects("pod", router_of(cluster, node), "-n", "kube-system")
    for container in weave["status"]["containerStatuses"]:
        peak, limit = map(
            int,
            cluster.inside(
                weave["metadata"]["name"], "sh", "-c", MEMORY, container=container["name"], namespace="kube-system"
            ).split(),
        )
        print(f"{container['name']}: peak {peak // MIB} MiB of {limit // MIB} MiB")
        assert container["restartCount"] == 0
        assert peak < limit / 2
