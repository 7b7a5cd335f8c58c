"""Day two: a reset, a restored etcd, a recreated ServiceAccount, a reinstallation, a host that is no node, a clone.

Each scenario continues from the state that the previous scenario left.
"""

import re
import shutil
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from tests.kubernetes.cluster import Cluster
from tests.kubernetes.conftest import ready
from tests.kubernetes.flavour import DEPLOY, NFTABLES, PASSWORD, flavoured
from tests.kubernetes.helm_client import RELEASE, helm
from tests.kubernetes.test_load_balancers import machine
from tests.kubernetes.test_network import COUNTER, RETURN_S, all_is_as_before, netns_of, router_of, status
from tests.kubernetes.workload import Workload, is_ready, pod
from tests.testbed.kubernetes import components
from tests.testbed.kubernetes.bare_cluster import KubernetesError, wait_for
from tests.testbed.kubernetes.config import SUBNET

__all__ = ["machine"]
pytestmark = flavoured(NFTABLES)
SYSTEM = ("-n", "kube-system")
OPERATORS_TARGET = f"{SUBNET}.201"
TCP_RTO_MAX_S = 120.0


def weave(cluster: Cluster, node: str, arguments: str) -> str:
    """Run `weave` in a node's pod, and return its output and exit status."""
    command = ("sh", "-c", f"weave {arguments} 2>&1; echo status $?")
    return cluster.inside(router_of(cluster, node), *command, container="weave", namespace="kube-system", deadline_s=90)


def peer_of(cluster: Cluster, node: str) -> str:
    return str(status(cluster, node)["Router"]["Name"])


def read_record(cluster: Cluster) -> str:
    return str(cluster.objects("configmap", "weave-net", *SYSTEM)[0]["data"]["cluster"])


@pytest.mark.ends_broken("no router answers at the new target")
def test_1_connect_and_forget_accept_the_name_of_a_node(cluster: Cluster) -> None:
    assert "Admission: only the cluster's nodes" in weave(cluster, "n1", "status")
    assert weave(cluster, "n1", "forget n2").endswith("`kubectl delete node n2`\nstatus 0\n")
    assert weave(cluster, "n1", f"connect n2 {OPERATORS_TARGET}") == "status 0\n"
    assert status(cluster, "n1")["Router"]["Targets"] == [cluster.address("n2"), OPERATORS_TARGET]


def test_2_pods_outlast_a_reset_and_then_a_restore_of_an_older_etcd(workload: Workload, tmp_path: Path) -> None:
    cluster, etcd = workload.cluster, workload.cluster.config.state / "etcd"
    cluster.pause("etcd")
    shutil.copytree(etcd, tmp_path / "etcd")
    cluster.pause("etcd", paused=False)
    old_peer = peer_of(cluster, "n2")
    with suppress(KubernetesError):  # the command may end with the router's container
        weave(cluster, "n2", "reset")
    new_peer = wait_for(partial(peer_of, cluster, "n2"), old_peer.__ne__, "n2 gets no new identity", RETURN_S)
    all_is_as_before(workload)
    addresses = dict(workload.addresses)

    control_plane = components.control_plane(cluster.config)
    for name in reversed(control_plane):
        cluster.kill(name)
    shutil.rmtree(etcd)
    shutil.copytree(tmp_path / "etcd", etcd)
    for name in control_plane:
        cluster.start(name)
        if name == "kube-apiserver":
            cluster.wait_for_api_server()
    wait_for(
        partial(read_record, cluster),
        lambda record: new_peer in record and f'"removed":["{old_peer}"]' in record,
        "the record does not catch up",
        RETURN_S,
    )
    cluster.kubectl("annotate", "pods", "--all", "restored=true")  # makes the kubelets correct the restored statuses
    all_is_as_before(workload)
    assert (peer_of(cluster, "n2"), workload.addresses) == (new_peer, addresses)
    assert {owner["Peer"] for owner in status(cluster, "n1")["IPAM"]["Owners"]} == {peer_of(cluster, "n1"), new_peer}
    assert weave(cluster, "n1", f"forget {OPERATORS_TARGET}") == "status 0\n"


def test_3_weave_is_not_ready_after_its_service_account_is_recreated(cluster: Cluster) -> None:
    cluster.kubectl(*SYSTEM, "delete", "serviceaccount", "weave-net")
    cluster.kubectl(*SYSTEM, "create", "serviceaccount", "weave-net")
    cluster.kill("kube-apiserver")  # ends the watches
    cluster.start("kube-apiserver")
    wait_for(
        lambda: cluster.objects("pod", router_of(cluster, "n1"), *SYSTEM)[0]["status"]["containerStatuses"],
        lambda containers: {container["name"] for container in containers if container["ready"]} == {"weave"},
        "the agent or weave-npc stays Ready",
        RETURN_S,
    )
    check = weave(cluster, "n1", "check")
    assert "agent-denied" in check
    assert "rollout restart daemonset/weave-net" in " ".join(check.split())
    assert check.endswith("status 1\n")
    cluster.kubectl(*SYSTEM, "rollout", "restart", "daemonset/weave-net")
    ready(cluster)


def test_4_an_open_connection_resumes_with_its_next_retransmission_after_a_reinstallation(workload: Workload) -> None:
    """The sleeve stops with its pod. TCP then doubles its retransmission timeout, and so resumes later than weave."""
    cluster = workload.cluster
    cluster.apply(pod("server", "n1", ("sh", "-c", "nc -l -p 9000 > /tmp/received"), labels="{app: stream}"))
    [server] = workload.ready_pods("app=stream", 1)
    cluster.apply(
        pod("client", "n2", ("sh", "-c", COUNTER.format(server=server["status"]["podIP"])), labels="{app: stream}")
    )
    client, _ = workload.ready_pods("app=stream", 2)
    netns = netns_of(cluster, "n2", client["status"]["podIP"])

    def count_received() -> int:
        return len(cluster.inside("server", "cat", "/tmp/received").split())

    wait_for(count_received, bool, "the server receives nothing", 20)
    helm(cluster, "uninstall", RELEASE)
    before = count_received()
    # The next scenario needs a password, and this saves a rollout.
    cluster.kubectl(*SYSTEM, "create", "secret", "generic", "weave-password", f"--from-literal=password={PASSWORD}")
    helm(cluster, "install", RELEASE, str(DEPLOY / "helm" / "weave"))
    all_is_as_before(workload)
    socket = cluster.on("n2", "ip", "netns", "exec", netns, "ss", "-Htnio", "dport = :9000")
    print(re.findall(r"timer:\S+|rto:\S+|backoff:\S+", socket))
    wait_for(count_received, lambda count: count > before + 20, "the connection does not resume", TCP_RTO_MAX_S + 10)
    assert all(map(is_ready, cluster.objects("pods", "-l", "app=stream")))
    cluster.kubectl("delete", "pods", "-l", "app=stream")
    ready(cluster)
