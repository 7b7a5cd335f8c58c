"""Without a password, a machine on the nodes' LAN neither joins the mesh, nor reads or forges pod traffic."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.kubernetes.capture import Capture, capturing, recording
from tests.kubernetes.cluster import Cluster
from tests.kubernetes.conftest import ready
from tests.kubernetes.test_encrypted import SECRET, say
from tests.kubernetes.test_load_balancers import MACHINE, machine
from tests.kubernetes.test_network import OUTAGE_S, all_is_as_before, our_processes
from tests.kubernetes.workload import Workload
from tests.scripts import read_script
from tests.testbed.kubernetes.bare_cluster import wait_for

__all__ = ["machine"]
pytestmark = pytest.mark.usefixtures("machine")
ON_MACHINE = ("nsenter", f"--net=/run/netns/{MACHINE}", sys.executable)
REFUSAL = "this host is not a node of the other end's Kubernetes cluster"
DEADLINE_S = 30.0
JOIN_S = 30.0


@contextmanager
def guest_router(address: str, directory: Path) -> Iterator[Path]:
    """Run a router without credentials that dials a node; provide the path of its log."""
    log = directory / "guest.log"
    command = [*ON_MACHINE, "-m", "weave.router", "--no-password", "--no-dns", "--docker=off", "--metrics-addr=off"]
    environment = {**os.environ, "WEAVE_SOCKET": str(directory / "weave.sock"), "WEAVE_STATE_DIR": str(directory)}
    with log.open("w") as output, subprocess.Popen([*command, address], env=environment, stderr=output) as router:
        try:
            yield log
        finally:
            router.terminate()


def assert_guest_is_refused(cluster: Cluster, node: str, directory: Path) -> None:
    with guest_router(cluster.address(node), directory) as log:
        wait_for(log.read_text, lambda text: REFUSAL in text, f"{node} does not refuse the guest", DEADLINE_S)
    assert "connection up" not in log.read_text()


def assert_traffic_is_encrypted(workload: Workload, directory: Path) -> None:
    cluster, forge = workload.cluster, read_script("packets/forged_vxlan")
    with capturing(cluster, directory) as captured, recording("n1", "weave", directory / "bridge"):
        subprocess.run([*ON_MACHINE, "-c", forge, cluster.address("n1"), cluster.address("n2")], check=True)
        say(workload)
    on_bridge = Capture((directory / "bridge",))
    assert on_bridge.holds(SECRET.encode()), "the capture misses plaintext even on the bridge"
    assert not captured.holds(SECRET.encode())
    assert Capture((directory / "n1",)).count(f"udp dst port 6784 and src {cluster.address('n2')}") > 0
    assert on_bridge.count("ether src 0a:00:00:00:0b:ad") == 0


def test_1_a_machine_without_credentials_is_refused(cluster: Cluster, tmp_path: Path) -> None:
    assert_guest_is_refused(cluster, "n1", tmp_path)


def test_2_no_plaintext_leaves_a_node_and_forged_vxlan_reaches_no_pod(workload: Workload, tmp_path: Path) -> None:
    all_is_as_before(workload)
    assert_traffic_is_encrypted(workload, tmp_path)


def count_connections(cluster: Cluster, node: str) -> int:
    """Return the number of a node's established mesh connections, without asking the API server."""
    return len(cluster.on(node, "ss", "-Htn", "state", "established", "sport = :6783 or dport = :6783").splitlines())


def test_3_a_router_that_restarts_without_the_api_server_admits_only_nodes(cluster: Cluster, tmp_path: Path) -> None:
    before = our_processes(cluster, "n2")["weave.router"]
    cluster.kill("kube-apiserver")
    try:
        cluster.on("n2", "kill", "-KILL", before)
        wait_for(lambda: our_processes(cluster, "n2")["weave.router"], before.__ne__, "no router starts", 2 * OUTAGE_S)
        wait_for(lambda: count_connections(cluster, "n2"), lambda count: count == 2, "n2 does not reconnect", OUTAGE_S)
        assert_guest_is_refused(cluster, "n2", tmp_path)
        assert count_connections(cluster, "n2") == 2
    finally:
        cluster.start("kube-apiserver")
    cluster.wait_for_api_server()
    ready(cluster)


def test_4_a_new_node_joins_within_30_seconds(workload: Workload) -> None:
    cluster = workload.cluster
    cluster.crash("n3")
    cluster.kubectl("delete", "node", "n3")
    for file in (cluster.disk("n3") / "weave").iterdir():
        if file.is_file():
            file.unlink()
    cluster.boot("n3")
    # Until the node has mounted its /proc, pgrep also lists the routers of the other nodes.
    wait_for(lambda: cluster.on("n3", "pgrep", "-f", "[w]eave.router --nickname n3"), bool, "no router starts", 180)
    wait_for(lambda: count_connections(cluster, "n3"), lambda count: count == 2, "n3 does not join", JOIN_S)
    ready(cluster)
    all_is_as_before(workload)
