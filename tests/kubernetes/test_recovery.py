"""Day two: a reset, a restored etcd, a recreated ServiceAccount, a reinstallation, a host that is no node, a clone.

Each scenario continues from the state that the previous scenario left.
"""

import json
import os
import re
import shutil
import subprocess
from contextlib import suppress
from functools import partial
from itertools import product
from pathlib import Path

import pytest

from tests.kubernetes.cluster import Cluster
from tests.kubernetes.conftest import ready
from tests.kubernetes.flavour import DEPLOY, NFTABLES, PASSWORD, flavoured
from tests.kubernetes.helm_client import RELEASE, helm
from tests.kubernetes.test_admission import ON_MACHINE
from tests.kubernetes.test_load_balancers import MACHINE, machine
from tests.kubernetes.test_network import COUNTER, RETURN_S, all_is_as_before, netns_of, router_of, status
from tests.kubernetes.workload import HTTP, Workload, is_ready, pod
from tests.testbed.kubernetes import components
from tests.testbed.kubernetes.bare_cluster import KubernetesError, wait_for
from tests.testbed.kubernetes.config import POD_RANGE, SUBNET

__all__ = ["machine"]
pytestmark = flavoured(NFTABLES)
SYSTEM = ("-n", "kube-system")
OPERATORS_TARGET = f"{SUBNET}.201"
TCP_RTO_MAX_S = 120.0
RESTART = """
pid=$(pgrep -ox "$0")
mapfile -d "" command < "/proc/$pid/cmdline"
kill "$pid"
while [ -e "/proc/$pid" ]; do sleep 0.1; done
setsid -f "${command[@]}" &>> "$1"
"""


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
    # Unlike weave, these programs keep waiting for a resource version that the restored etcd has not reached.
    for node, program in product(cluster.nodes, ("kubelet", "kube-proxy")):
        cluster.on(node, "bash", "-ec", RESTART, program, str(cluster.disk(node) / "log" / f"{program}.log"))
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


@pytest.mark.usefixtures("machine")
def test_5_a_host_with_the_password_joins_and_resolves_a_pod(workload: Workload, tmp_path: Path) -> None:
    cluster = workload.cluster
    assert "Admission: hosts with the password" in weave(cluster, "n1", "status")
    cluster.run(["ip", "-n", MACHINE, "link", "set", "lo", "up"])
    (tmp_path / "password").write_text(PASSWORD)
    variables = {"WEAVE_SOCKET": str(tmp_path / "weave.sock"), "WEAVE_STATE_DIR": str(tmp_path)}
    on_host = ["env", *(f"{name}={value}" for name, value in variables.items()), *ON_MACHINE, "-m", "weave"]
    options = [f"--password-file={tmp_path}/password", f"--ipalloc-range={POD_RANGE}", "--ipalloc-init=observer"]
    command = [*ON_MACHINE, "-m", "weave.router", "--docker=off", "--nickname=host", *options, cluster.address("n1")]
    with subprocess.Popen(command, env=os.environ | variables) as router:
        try:
            wait_for(lambda: cluster.run([*on_host, "expose"]), bool, "the host gets no IP", 60)
            name = f"{workload.names['n2']}.default.weave.local"
            address = wait_for(lambda: cluster.run([*on_host, "dns", "lookup", name]), bool, "no such name", 30).strip()
            assert address == workload.addresses["n2"]
            fetch = [
                "ip",
                "netns",
                "exec",
                MACHINE,
                "curl",
                "-sS",
                "--noproxy",
                "*",
                "-m3",
                f"{address}:{HTTP}/hostname",
            ]
            wait_for(partial(cluster.run, fetch), workload.names["n2"].__eq__, "the host does not reach the pod", 30)
            cluster.run([*on_host, "reset"])
        finally:
            router.terminate()


def test_6_a_clone_joins_as_a_new_peer_and_the_original_keeps_its_pod(workload: Workload) -> None:
    cluster = workload.cluster
    original, replaced = (peer_of(cluster, node) for node in cluster.nodes)
    address = workload.addresses["n1"]
    cluster.crash("n2")
    shutil.rmtree(cluster.disk("n2") / "weave")
    cluster.run(["cp", "-a", str(cluster.disk("n1") / "weave"), str(cluster.disk("n2"))])
    cluster.boot("n2")
    wait_for(
        lambda: json.loads(read_record(cluster)).get("removed", ()),
        lambda removed: replaced in removed,
        "the former peer of n2 is not reclaimed",
        RETURN_S,
    )
    all_is_as_before(workload)
    assert (peer_of(cluster, "n1"), workload.addresses["n1"]) == (original, address)
    members = json.loads(read_record(cluster))["members"]
    assert {peer: member["node"] for peer, member in members.items()} == {original: "n1", peer_of(cluster, "n2"): "n2"}
