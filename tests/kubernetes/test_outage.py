"""A node that reboots while there is no API server: what it comes back with, and what it keeps closed.

kubelet starts static pods alone then, so the router, its agent and the policy controller are static pods on that node
while it lasts: those of the DaemonSet, with the values from the API server inlined.
"""

import base64
import ipaddress
import json
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from tests.kubernetes.cluster import Cluster
from tests.kubernetes.conftest import ready
from tests.kubernetes.flavour import PLAIN, flavoured
from tests.kubernetes.test_names import CLUSTER_DOMAIN
from tests.kubernetes.test_network import RANGE, all_is_as_before, netns_of, status
from tests.kubernetes.test_policy import ALLOW_RED, DENY_ALL, becomes
from tests.kubernetes.workload import HTTP, SERVE, Workload
from tests.programs import PROJECT
from tests.testbed.kubernetes.bare_cluster import KubernetesError, wait_for
from tests.testbed.kubernetes.components import WEAVE_DNS
from tests.testbed.kubernetes.config import STATIC_PODS, SUBNET
from tests.testbed.kubernetes.images import WORKLOAD_IMAGE

pytestmark = flavoured(PLAIN)
NODE = "n3"
WEAVE = str(PROJECT / ".venv" / "bin" / "weave")
ACCOUNT = "/var/lib/weave/account"
RETURN_S = 150.0
TOKEN = """
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata: {name: weave-net-alone, namespace: kube-system, annotations: {kubernetes.io/service-account.name: weave-net}}
"""
ALLOW_STILL = ALLOW_RED.replace("app: web", "app: still").replace("allow-red", "allow-still")
STILL = {
    "apiVersion": "v1",
    "kind": "Pod",
    "metadata": {"name": "still", "labels": {"app": "still"}},
    "spec": {
        "terminationGracePeriodSeconds": 0,
        "containers": [
            {"name": "c", "image": WORKLOAD_IMAGE, "command": SERVE, "ports": [{"containerPort": HTTP, "name": "http"}]}
        ],
    },
}


def static_pods(cluster: Cluster) -> Path:
    """Return the static pod directory of the node's kubelet."""
    place = cluster.disk(NODE) / Path(STATIC_PODS).relative_to("/var/lib")
    place.mkdir(exist_ok=True)
    return place


def standing_alone(cluster: Cluster) -> dict[str, Any]:
    """Return the DaemonSet's pod as a static one: without references to what only the API server knows."""
    [daemons] = cluster.objects("daemonset", "weave-net", "-n", "kube-system")
    [options] = cluster.objects("configmap", "weave-net-options", "-n", "kube-system")
    spec = daemons["spec"]["template"]["spec"]
    reported = {
        **options.get("data", {}),
        "NODE_NAME": NODE,
        "POD_NAMESPACE": "kube-system",
        "KUBERNETES_SERVICE_HOST": f"{SUBNET}.1",
        "KUBERNETES_SERVICE_PORT": "6443",
    }
    remote = {volume["name"] for volume in spec["volumes"] if volume.keys() & {"secret", "configMap", "projected"}}
    spec["volumes"] = [volume for volume in spec["volumes"] if volume["name"] not in remote]
    for container in spec["containers"]:
        container.pop("envFrom")
        container["volumeMounts"] = [each for each in container["volumeMounts"] if each["name"] not in remote]
        container["env"] = [{"name": name, "value": value} for name, value in reported.items()]
        container["volumeMounts"].append(
            {"name": "account", "readOnly": True, "mountPath": "/var/run/secrets/kubernetes.io/serviceaccount"}
        )
    spec["volumes"].append({"name": "account", "hostPath": {"path": ACCOUNT}})
    for name in ("serviceAccount", "serviceAccountName", "priorityClassName", "nodeSelector"):
        spec.pop(name, None)
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "spec": spec,
        "metadata": {"name": "weave-alone", "namespace": "kube-system", "labels": {"name": "weave-alone"}},
    }


def keep_account(cluster: Cluster) -> None:
    """Put the credentials of our service account on the node's disk."""
    cluster.apply(TOKEN)
    [secret] = wait_for(
        lambda: cluster.objects("secret", "weave-net-alone", "-n", "kube-system"),
        lambda found: "token" in found[0].get("data", {}),
        "the account gets no token",
        RETURN_S,
    )
    place = cluster.disk(NODE) / "weave" / "account"
    place.mkdir(exist_ok=True)
    for name in ("token", "ca.crt"):
        (place / name).write_bytes(base64.b64decode(secret["data"][name]))


@pytest.fixture
def still(workload: Workload) -> Iterator[Workload]:
    """Have a static pod on the node, and a red and a blue pod elsewhere; red may ask it."""
    cluster = workload.cluster
    (static_pods(cluster) / "still.yaml").write_text(json.dumps(STILL))
    workload.add_colors()
    workload.ready_pods("app=still", 1)
    keep_account(cluster)
    yield workload
    (static_pods(cluster) / "still.yaml").unlink()
    cluster.kubectl("delete", "pods", "-l", "kind=color", "--wait")
    cluster.kubectl("delete", "networkpolicies", "--all")


def address_of_still(cluster: Cluster) -> str:
    """Return the address of the static pod, as its own node knows it."""
    found = [
        row["Addresses"]
        for row in report(cluster)["Endpoints"]
        if row["Local"] and row["Labels"].get("io.kubernetes.pod.name") == f"still-{NODE}"
    ]
    if not found:
        raise KubernetesError(f"the router of {NODE} knows no endpoint of the static pod")
    return str(found[-1][0]).partition("/")[0]


def report(cluster: Cluster) -> dict[str, Any]:
    """Return the report of the node's router, asked on the node."""
    return dict(json.loads(cluster.on(NODE, WEAVE, "report")))


def connects(cluster: Cluster, node: str, source: str, address: str) -> bool:
    """Say whether the pod that has the source's address gets through, without asking the API server for help."""
    try:
        netns = netns_of(cluster, node, source)
        cluster.on(node, "ip", "netns", "exec", netns, "timeout", "2", "bash", "-c", f"</dev/tcp/{address}/{HTTP}")
    except KubernetesError:
        return False
    return True


def answer_for_services(cluster: Cluster) -> None:
    """Have the routers answer for the domain of the cluster, too; they restart for that, one after the other."""
    cluster.kubectl(
        "-n",
        "kube-system",
        "patch",
        "configmap",
        "weave-net-options",
        "--patch",
        f'{{"data": {{"DNS_CLUSTER_DOMAIN": "{CLUSTER_DOMAIN}"}}}}',
    )
    cluster.kubectl("-n", "kube-system", "rollout", "restart", "daemonset/weave-net")
    ready(cluster)


def dig(cluster: Cluster, name: str) -> str:
    """Ask the router of the node for a name."""
    return cluster.on(NODE, "dig", f"@{WEAVE_DNS[0]}", "+short", "+tries=1", name).strip()


def test_a_node_reboots_while_there_is_no_api_server(still: Workload) -> None:
    cluster = still.cluster
    cluster.apply("---".join((DENY_ALL, ALLOW_RED, ALLOW_STILL)))
    before, old = status(cluster, NODE), address_of_still(cluster)
    becomes(cluster, "red", old, is_open=True)
    becomes(cluster, "blue", old, is_open=False)
    answer_for_services(cluster)
    web = str(cluster.objects("service", "web")[0]["spec"]["clusterIP"])
    wait_for(
        lambda: dig(cluster, "web.default.svc.cluster.local"),
        lambda seen: seen == web,
        "the router does not answer for services",
        RETURN_S,
    )
    red, blue = (str(cluster.objects("pod", name)[0]["status"]["podIP"]) for name in ("red", "blue"))
    alone, alone_pod = static_pods(cluster) / "weave.yaml", json.dumps(standing_alone(cluster))
    cluster.kill("kube-apiserver")
    try:
        cluster.crash(NODE)
        alone.write_text(alone_pod)
        cluster.boot(NODE)
        wait_for(
            lambda: report(cluster)["Router"]["Name"],
            lambda name: name == before["Router"]["Name"],
            "the router does not come back as itself",
            RETURN_S,
        )
        address = wait_for(lambda: address_of_still(cluster), bool, "the static pod gets no address", RETURN_S)
        assert ipaddress.ip_address(address) in RANGE
        assert connects(cluster, "n1", red, still.addresses["n2"])
        assert not connects(cluster, "n2", blue, address)
        assert not connects(cluster, "n1", red, address), "the connection passes although the policy is unknown"
        assert dig(cluster, "web.default.svc.cluster.local") == web
    finally:
        with suppress(FileNotFoundError):
            alone.unlink()  # the kubelet stops no pod before it has synced all pod sources
        cluster.start("kube-apiserver")
    wait_for(
        lambda: status(cluster, NODE)["Router"]["Name"],
        lambda name: name == before["Router"]["Name"],
        "the router of the DaemonSet does not come back as itself",
        RETURN_S,
    )
    ready(cluster)
    assert address_of_still(cluster) == address
    becomes(cluster, "red", address, is_open=True)
    becomes(cluster, "blue", address, is_open=False)
    cluster.kubectl("delete", "networkpolicies", "--all")
    all_is_as_before(still)
