"""The chart in daily operation: an upgrade from the last release, values that change, and a switch to kubectl and back.

The scenarios share one cluster, and each continues from the state that the previous scenario left.
"""

import json
import re
from pathlib import Path

import pytest

from tests.kubernetes import cluster_dns, releases, test_http
from tests.kubernetes.cluster import Cluster
from tests.kubernetes.conftest import ready
from tests.kubernetes.flavour import HELM_OPERATIONS, PASSWORD, flavoured, kernel_link_options, with_kernel_links
from tests.kubernetes.helm import ADOPT, BUILT, apply_chart, deploy, lossless_traffic
from tests.kubernetes.helm_client import RELEASE, helm
from tests.kubernetes.test_helm_3_features import EFFECT_S, FEATURES, ONLY_THE_NAME, assigned_ip, balancer
from tests.kubernetes.test_helm_4_lifecycle import NETWORK_CRD
from tests.kubernetes.test_load_balancers import call, machine
from tests.kubernetes.workload import HTTP, SERVE, Workload, pod
from tests.testbed.kubernetes.bare_cluster import KubernetesError, wait_for

__all__ = ["machine"]
pytestmark = flavoured(HELM_OPERATIONS)
SYSTEM = ("-n", "kube-system")
AT_ONCE = {"updateStrategy": {"rollingUpdate": {"maxUnavailable": "100%"}}}
ALL_OFF = {"networkPolicy": {"enabled": False}, "dns": {"stubZone": False}}
VIRTUAL_NODES = ("a1", "a2", "a3")
NODE_STATE = "nft list tables | grep weave | while read -r table; do nft list $table; done; ip address; ip n show proxy"
"""Omits the tables of kube-proxy, which keeps its rules for the external IPs in the status of services."""


def weave_pod(cluster: Cluster) -> dict:
    """Return the pod template of weave-net."""
    return cluster.objects("daemonset", "weave-net", *SYSTEM)[0]["spec"]["template"]["spec"]


def containers(cluster: Cluster) -> list[str]:
    """Return the names of the init containers and of the containers of weave-net."""
    template = weave_pod(cluster)
    return [container["name"] for container in (*template["initContainers"], *template["containers"])]


def options(cluster: Cluster) -> dict[str, str]:
    """Return the data of the ConfigMap weave-net-options."""
    return cluster.objects("configmap", "weave-net-options", *SYSTEM)[0].get("data", {})


def start_pod(workload: Workload, name: str, app: str = "new") -> str:
    """Start a server on the second node, and return the URL of its hostname."""
    workload.cluster.apply(pod(name, "n2", SERVE, labels=f"{{app: {app}, pod: {name}}}"))
    [started] = workload.ready_pods(f"pod={name}", 1)
    return f"{started['status']['podIP']}:{HTTP}/hostname"


def expect(workload: Workload, url: str, *, is_reachable: bool) -> None:
    """Wait until the pod of the first node reaches a URL, or no longer reaches it."""
    wait_for(lambda: workload.reaches("n1", url), lambda seen: seen == is_reachable, f"wrong verdict: {url}", EFFECT_S)


def test_an_upgrade_from_the_last_release_and_the_rollback_lose_no_connection(
    workload: Workload, tmp_path: Path
) -> None:
    cluster = workload.cluster
    apply_chart(cluster, "install", {}, *ADOPT, chart=str(releases.chart(HELM_OPERATIONS.release, tmp_path)))
    ready(cluster)
    with lossless_traffic(workload):
        deploy(cluster, "upgrade", {})
        assert "privileged" not in weave_pod(cluster)["containers"][0]["securityContext"]
        helm(cluster, "rollback", RELEASE)
        ready(cluster)
    assert weave_pod(cluster)["containers"][0]["image"].endswith(HELM_OPERATIONS.release)


def test_nodes_without_weave_stall_neither_an_upgrade_nor_load_balancers(workload: Workload, machine: None) -> None:
    cluster = workload.cluster
    for name in VIRTUAL_NODES:
        metadata = {"name": name, "labels": {"type": "virtual-kubelet", "kubernetes.io/os": "linux"}}
        cluster.apply(json.dumps({"apiVersion": "v1", "kind": "Node", "metadata": metadata}))
    cluster.apply(test_http.DEFINITIONS)
    cluster_dns.configure(cluster)
    with lossless_traffic(workload):
        apply_chart(cluster, "upgrade", FEATURES)
        cluster.kubectl(*SYSTEM, "rollout", "status", "daemonset/weave-net", "--timeout=300s", deadline_s=310)
    status = json.dumps({"status": {"conditions": [{"type": "Ready", "status": "True"}]}})
    for name in VIRTUAL_NODES:
        cluster.kubectl("patch", "node", name, "--subresource=status", "--patch", status)
    address = assigned_ip(cluster, "front", balancer("front"))
    wait_for(lambda: call(address), bool, f"{address} does not respond", EFFECT_S)
    cluster.kubectl("delete", "nodes", *VIRTUAL_NODES)


def test_features_can_be_turned_off_and_leave_nothing_on_the_nodes(workload: Workload, machine: None) -> None:
    cluster = workload.cluster
    address = assigned_ip(cluster, "front", balancer("front"))
    cluster.apply(ONLY_THE_NAME)
    guarded = start_pod(workload, "guarded", app="combined")
    expect(workload, guarded, is_reachable=False)
    wait_for(lambda: cluster_dns.corefile(cluster), lambda text: "weave.local" in text, "no stub zone", EFFECT_S)
    with lossless_traffic(workload):
        deploy(cluster, "upgrade", ALL_OFF)
    expect(workload, guarded, is_reachable=True)
    expect(workload, start_pod(workload, "without-policy"), is_reachable=True)
    leftover = re.compile(rf"weave[-_](?:npc|http)\S*|{re.escape(address)}\b")
    for node in cluster.nodes:
        wait_for(
            lambda node=node: [
                line for line in cluster.on(node, "sh", "-c", NODE_STATE).splitlines() if leftover.search(line)
            ],
            lambda lines: not lines,
            f"{node} keeps state of a disabled feature",
            EFFECT_S,
        )
    wait_for(lambda: cluster_dns.corefile(cluster), cluster_dns.COREFILE.__eq__, "the stub zone stays", EFFECT_S)
    assert cluster.objects("crd", NETWORK_CRD), "deleting the CRD would delete the user's networks"


def test_features_can_be_turned_on_again(workload: Workload, machine: None) -> None:
    cluster = workload.cluster
    with lossless_traffic(workload):
        deploy(cluster, "upgrade", FEATURES)
    expect(workload, start_pod(workload, "with-policy"), is_reachable=True)
    expect(workload, start_pod(workload, "guarded-again", app="combined"), is_reachable=False)
    address = assigned_ip(cluster, "front", balancer("front"))
    wait_for(lambda: call(address), bool, f"{address} does not respond", EFFECT_S)


def test_an_upgrade_is_refused_if_the_pod_range_or_the_live_options_differ(cluster: Cluster) -> None:
    with pytest.raises(KubernetesError, match=r"the pod range of this cluster is 10\.32\.0\.0/12 and cannot change"):
        deploy(cluster, "upgrade", {**FEATURES, "podCIDRs": ["10.48.0.0/16"]})
    patch = (*SYSTEM, "patch", "configmap", "weave-net-options", "--patch")
    cluster.kubectl(*patch, '{"data": {"CONN_LIMIT": "40"}}')
    with pytest.raises(KubernetesError, match=r"the values lack these options .*: CONN_LIMIT=40"):
        deploy(cluster, "upgrade", FEATURES)
    cluster.kubectl(*patch, '{"data": {"CONN_LIMIT": null}}')


def test_a_password_can_be_turned_on_and_off(workload: Workload) -> None:
    cluster = workload.cluster
    remote = f"{workload.addresses['n2']}:{HTTP}/hostname"
    cluster.kubectl(*SYSTEM, "create", "secret", "generic", "mesh", f"--from-literal=password={PASSWORD}")
    for values, expected in (({"encryption": {"existingSecret": "mesh"}}, False), ({}, True)):
        deploy(cluster, "upgrade", {**AT_ONCE, **ALL_OFF, **values})
        expect(workload, remote, is_reachable=True)
        report = cluster.inside("daemonset/weave-net", "weave", "report", container="weave", namespace="kube-system")
        assert json.loads(report)["Router"]["MembersOnly"] is expected


def test_a_switch_to_the_manifest_and_back_leaves_no_container_or_option(workload: Workload) -> None:
    """Runs the steps of docs/reference/installation.md."""
    cluster, manifest = workload.cluster, with_kernel_links((BUILT / "kubernetes" / "weave.yaml").read_text())
    with lossless_traffic(workload):
        cluster.kubectl(*SYSTEM, "delete", "secrets", "-l", f"owner=helm,name={RELEASE}")
        cluster.kubectl("replace", "--save-config", "-f", "-", stdin=manifest)
        ready(cluster)
        assert containers(cluster) == ["prepare-kernel", "weave", "agent", "weave-npc", "http-proxy"]
        assert options(cluster) == kernel_link_options()
        deploy(cluster, "install", AT_ONCE, *ADOPT)
    assert containers(cluster) == ["prepare-kernel", "weave", "agent", "weave-npc"]
    expect(workload, start_pod(workload, "adopted"), is_reachable=True)
