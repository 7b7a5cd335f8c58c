"""HTTP rules in the cluster: requests to a pod are filtered, whether sent to its address or to its service."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from tests.kubernetes.conftest import ready
from tests.kubernetes.flavour import DEPLOY, PLAIN, flavoured
from tests.kubernetes.workload import HTTP, Workload, is_ready, pod
from tests.testbed.kubernetes.bare_cluster import wait_for

pytestmark = flavoured(PLAIN)
TAKES_EFFECT_S = 40.0
"""The controllers look for a new kind every quarter of a minute."""
KIND, CLUSTERWIDE_KIND = "ciliumnetworkpolicies", "ciliumclusterwidenetworkpolicies"
DEFINITIONS = "".join(
    f"""
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {{name: {plural}.cilium.io}}
spec:
  group: cilium.io
  names: {{kind: {kind}, plural: {plural}, singular: {kind.lower()}}}
  scope: {scope}
  versions:
  - name: v2
    served: true
    storage: true
    schema: {{openAPIV3Schema: {{type: object, x-kubernetes-preserve-unknown-fields: true}}}}
---
"""
    for plural, kind, scope in (
        (KIND, "CiliumNetworkPolicy", "Namespaced"),
        (CLUSTERWIDE_KIND, "CiliumClusterwideNetworkPolicy", "Cluster"),
    )
)
ONLY_THE_NAME = f"""
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {{name: only-the-name}}
spec:
  endpointSelector: {{matchLabels: {{app: web}}}}
  ingress:
  - fromEndpoints: [{{matchLabels: {{color: red}}}}]
    toPorts: [{{ports: [{{port: "{HTTP}", protocol: TCP}}], rules: {{http: [{{method: GET, path: /hostname}}]}}}}]
"""
NOT_FOR_RED = """
apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata: {name: not-for-red}
spec:
  endpointSelector: {matchLabels: {app: web}}
  ingress: [{fromEntities: [cluster]}]
  ingressDeny: [{fromEndpoints: [{matchLabels: {color: red}}]}]
"""
READ = f"""
while :; do printf 'GET /hostname HTTP/1.1\\r\\nHost: web\\r\\n\\r\\n'; sleep 0.2; done | nc SERVER {HTTP} > /tmp/heard
"""
"""Asks again and again by one connection, and ends with it."""
WRITE = f"while :; do wget -q -O- 'http://SERVER:{HTTP}/echo?msg=passed' >> /tmp/heard 2>&1; sleep 0.1; done"
"""Asks for something that is not allowed, each time by a new connection."""
CONTROLLER = "^/opt/weave/bin/python3 .*weave-npc"


@pytest.fixture(scope="module")
def colors(workload: Workload) -> Iterator[Workload]:
    """Give a red and a blue pod on two nodes, and the kind of the policies."""
    cluster = workload.cluster
    workload.add_colors()
    cluster.apply(DEFINITIONS)
    names = [f"{kind}.cilium.io" for kind in (KIND, CLUSTERWIDE_KIND)]
    cluster.kubectl("wait", "--for=condition=Established", *(f"crd/{name}" for name in names), "--timeout=30s")
    yield workload
    cluster.kubectl("delete", "crd", *names, "--wait")
    cluster.kubectl("delete", "pods", "-l", "kind=color", "--wait")


def answer(workload: Workload, source: str, url: str) -> str:
    """Return what a server or the proxy says to a request: the body, or the status of a refusal."""
    return workload.cluster.inside(source, "sh", "-c", f"timeout 3 wget -q -O- http://{url} 2>&1 || echo no").strip()


def test_01_a_pod_may_send_the_requests_that_a_policy_allows(colors: Workload) -> None:
    cluster = colors.cluster
    service = cluster.objects("services", "--field-selector=metadata.name=web")[0]["spec"]["clusterIP"]
    cluster.apply(ONLY_THE_NAME)
    for server in (*(f"{address}:{HTTP}" for address in colors.addresses.values()), service):
        wait_for(
            lambda server=server: answer(colors, "red", f"{server}/echo?msg=a"),  # type: ignore[misc]
            lambda said: "403" in said,
            f"red may say anything to {server}",
            TAKES_EFFECT_S,
        )
        assert answer(colors, "red", f"{server}/hostname") in colors.names.values()
        assert answer(colors, "blue", f"{server}/hostname").endswith("no")
    assert all(colors.ready_pods("app=web", len(cluster.nodes))), "nodes reach their own pods"


Heard = Callable[[], list[int]]


@contextmanager
def asking(colors: Workload) -> Iterator[Heard]:
    """Have red pods of n1 ask the server on n2 while the block runs: one by one connection, and one for too much.

    Give a function that counts what the server let the first know, and what the proxy refused to the second.
    """
    cluster, names = colors.cluster, ("reader", "writer")
    cluster.apply(
        "".join(
            pod(
                name,
                "n1",
                ("sh", "-c", script.replace("SERVER", colors.addresses["n2"])),
                labels="{color: red, kind: asking}",
            )
            for name, script in zip(names, (READ, WRITE), strict=True)
        )
    )

    def heard() -> list[int]:
        return [
            cluster.inside(name, "cat", "/tmp/heard").count(word)
            for name, word in zip(names, ("200 OK", "403 Forbidden"), strict=True)
        ]

    try:
        colors.ready_pods("kind=asking", len(names))
        wait_for(heard, lambda counts: min(counts) > 3, "the clients get no responses", 40)
        yield heard
        before = heard()
        wait_for(
            heard,
            lambda counts: all(now > then + 10 for now, then in zip(counts, before, strict=True)),
            "requests are not answered any more",
            40,
        )
        assert "passed" not in cluster.inside("writer", "cat", "/tmp/heard")
        assert [item["status"]["phase"] for item in cluster.objects("pods", "-l", "kind=asking")] == ["Running"] * 2
    finally:  # the next scenario would adopt these pods, and with them a connection through a proxy that it replaces
        cluster.kubectl("delete", "pods", "-l", "kind=asking", "--wait")


def test_02_a_connection_survives_a_kill_of_the_controller_container(colors: Workload) -> None:
    cluster = colors.cluster
    with asking(colors) as received:
        proxy = cluster.on("n2", "pgrep", "-x", "haproxy")
        cluster.on("n2", "pkill", "-KILL", "-of", CONTROLLER)
        before = received()
        wait_for(
            received,
            lambda counts: all(now > then + 10 for now, then in zip(counts, before, strict=True)),
            "requests are not answered without the controller",
            40,
        )
        wait_for(lambda: cluster.on("n2", "pgrep", "-of", CONTROLLER), bool, "the controller does not start again", 60)
        ready(cluster)
        assert cluster.on("n2", "pgrep", "-x", "haproxy") == proxy


def test_03_a_standalone_proxy_pod_keeps_connections_through_an_update(colors: Workload) -> None:
    cluster = colors.cluster
    cluster.apply((DEPLOY / "kubernetes" / "http-proxy.yaml").read_text())
    wait_for(
        lambda: cluster.objects("pods", "-n", "kube-system", "-l", "name=weave-http-proxy"),
        lambda pods: len(pods) == len(cluster.nodes) and all(map(is_ready, pods)),
        "no pod runs the proxy",
        60,
    )
    restart = (
        "-n",
        "kube-system",
        "delete",
        "pod",
        "--wait",
        "-l",
        "name=weave-net",
        "--field-selector",
        "spec.nodeName=n2",
    )
    cluster.kubectl(*restart)  # from now on the other pod runs the proxy
    ready(cluster)
    with asking(colors):
        cluster.kubectl(*restart)
        ready(cluster)
    cluster.kubectl("-n", "kube-system", "delete", "daemonset", "weave-http-proxy", "--wait")


def test_04_without_the_policy_everything_passes_again(colors: Workload) -> None:
    colors.cluster.kubectl("delete", KIND, "--all")
    for address in colors.addresses.values():
        wait_for(
            lambda address=address: answer(colors, "blue", f"{address}:{HTTP}/echo?msg=a"),  # type: ignore[misc]
            lambda said: said == "a",
            f"{address} stays closed",
            TAKES_EFFECT_S,
        )


def test_05_a_cluster_wide_policy_denies_what_another_policy_allows(colors: Workload) -> None:
    cluster = colors.cluster
    cluster.apply(NOT_FOR_RED)
    for address in colors.addresses.values():
        wait_for(
            lambda address=address: answer(colors, "red", f"{address}:{HTTP}/hostname"),  # type: ignore[misc]
            lambda said: said.endswith("no"),
            "red may still ask",
            TAKES_EFFECT_S,
        )
        assert answer(colors, "blue", f"{address}:{HTTP}/hostname") in colors.names.values()
    cluster.kubectl("delete", CLUSTERWIDE_KIND, "--all")
