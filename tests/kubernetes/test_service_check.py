"""`weave check` follows a pod's connection to a Service, and names the hop of a drop that it cannot evaluate."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.kubernetes.cluster import Cluster
from tests.kubernetes.test_network import router_of
from tests.kubernetes.workload import HTTP, SERVE, Workload, pod
from tests.lab.observability.remedies import NO_BRIDGE_TABLE, opaque_drop
from tests.testbed.kubernetes.bare_cluster import wait_for

DEADLINE_S = 120.0
OBJECTS = f"""
{pod("checked-client", "n1", SERVE, labels="{scenario: check}")}
{pod("checked-server", "n2", SERVE, labels="{scenario: check, app: checked}")}
apiVersion: v1
kind: Service
metadata: {{name: checked, labels: {{scenario: check}}}}
spec: {{selector: {{app: checked}}, ports: [{{port: 80, targetPort: {HTTP}}}]}}
---
apiVersion: v1
kind: Service
metadata: {{name: mistyped, labels: {{scenario: check}}}}
spec: {{selector: {{app: chekced}}, ports: [{{port: 80}}]}}
"""


@pytest.fixture(scope="module")
def cluster_ips(cluster: Cluster) -> Iterator[dict[str, str]]:
    cluster.apply(OBJECTS)
    Workload(cluster).ready_pods("scenario=check", 2)
    services = cluster.objects("services", "-l", "scenario=check")
    yield {service["metadata"]["name"]: service["spec"]["clusterIP"] for service in services}
    cluster.kubectl("delete", "pods,services", "-l", "scenario=check", "--wait")


def run_on(cluster: Cluster, node: str, command: str) -> str:
    router = router_of(cluster, node)
    return cluster.inside(
        router, "sh", "-c", command, container="weave", namespace="kube-system", deadline_s=DEADLINE_S
    )


def wait_for_check(cluster: Cluster, args: str, text: str, status: int = 1) -> None:
    wait_for(
        lambda: run_on(cluster, "n2", f"weave check {args} 2>&1; echo status $?"),
        lambda output: text in output and output.split()[-1] == str(status),
        f"`weave check {args}` does not report: {text}",
        DEADLINE_S,
    )


@contextmanager
def dropping(cluster: Cluster, node: str, hook: str, match: str) -> Iterator[None]:
    # br_netfilter applies DNAT at priority 0.
    run_on(cluster, node, opaque_drop(hook, match).replace("priority 0", "priority -10"))
    try:
        yield
    finally:
        run_on(cluster, node, NO_BRIDGE_TABLE)


def test_the_check_reads_the_endpoints_of_a_service(cluster: Cluster, cluster_ips: dict[str, str]) -> None:
    client, address = "default/checked-client", cluster_ips["checked"]
    wait_for_check(cluster, f"{client} {cluster_ips['mistyped']}", "its selector app=chekced matches no running pod")
    wait_for_check(cluster, f"{client} {address}", "", status=0)


@pytest.mark.exhaustive
@pytest.mark.variant
def test_the_check_names_the_hop_at_which_a_service_fails(cluster: Cluster, cluster_ips: dict[str, str]) -> None:
    client, address = "default/checked-client", cluster_ips["checked"]
    with dropping(cluster, "n1", "prerouting", f"ip daddr {address}"):
        wait_for_check(cluster, f"{client} {address} 80", f"the ClusterIP {address} fails on n1")
    with dropping(cluster, "n2", "forward", f"tcp dport {HTTP}"):
        wait_for_check(cluster, f"{client} {address} 80", "the packets were lost on n2, between tunnel")


@pytest.mark.exhaustive
@pytest.mark.variant
@pytest.mark.usefixtures("cluster_ips")
def test_a_dead_pod_network_is_broken(cluster: Cluster) -> None:
    with dropping(cluster, "n2", "forward", "ip protocol tcp"):
        wait_for_check(cluster, "", "do not reach the pods on n2")
