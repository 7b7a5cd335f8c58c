"""Pods without any configuration resolve names: by the cluster's DNS on n1 and n2, by their own router on n3."""

import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.kubernetes import cluster_dns
from tests.kubernetes.conftest import ready
from tests.kubernetes.test_network import netns_of
from tests.kubernetes.workload import HTTP, Workload, pod
from tests.programs import PROJECT
from tests.testbed.kubernetes.bare_cluster import wait_for
from tests.testbed.kubernetes.components import WEAVE_DNS

RESOLVER = PROJECT / "tests" / "lab" / "resolver.py"
NAMES_S = 60.0
CLUSTER_DOMAIN = "cluster.local"
DIRECT = "n3"
"""The node whose kubelet configures weave DNS as the only name server of pods."""
BY_CLUSTER = (cluster_dns.SERVICE,) * 5
"""The C library waits five seconds for a server, and our resolver one. CoreDNS itself asks the next after two."""
SERVED_BY = {"n1": BY_CLUSTER, "n2": BY_CLUSTER, DIRECT: WEAVE_DNS}

SHARED = """
apiVersion: v1
kind: Pod
metadata: {name: shop-NUMBER, labels: {app: shop}, annotations: {weave.network/name: market}}
spec:
  nodeName: nNUMBER
  hostname: shop-NUMBER
  subdomain: shop
  terminationGracePeriodSeconds: 0
  containers:
  - name: c
    image: lab.local/workload:1
    command: [/server]
    readinessProbe:
      exec: {command: [test, '!', -e, /tmp/away]}
      periodSeconds: 1
      timeoutSeconds: 10
      failureThreshold: 1
---
"""
SERVICES = """
apiVersion: v1
kind: Service
metadata: {name: shop}
spec: {clusterIP: None, selector: {app: shop}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: alias}
spec: {type: ExternalName, externalName: market.default.weave.local}
---
"""


@pytest.fixture(scope="module")
def coredns(workload: Workload) -> None:
    """Start CoreDNS, with the stub zone that the agents add."""
    cluster_dns.configure(workload.cluster)
    cluster_dns.start(workload.cluster)


@pytest.fixture(scope="module")
def named(workload: Workload, coredns: None) -> Iterator[Workload]:
    """Start pods with shared names on every node."""
    cluster = workload.cluster
    cluster.apply(SERVICES + "".join(SHARED.replace("NUMBER", node[1:]) for node in cluster.nodes))
    cluster.apply(pod("alone", "n2", ("/pause",), labels="{app: alone}"))
    workload.ready_pods("app=shop", len(cluster.nodes))
    yield workload
    cluster.kubectl("delete", "pods", "-l", "app in (shop, alone)", "--wait")
    cluster.kubectl("delete", "services", "shop", "alias")


def resolve(workload: Workload, node: str, name: str) -> str:
    """Return what a pod's own resolver says of a name, or of an address."""
    return workload.cluster.inside(workload.names[node], "nslookup", name)


def addresses(answer: str) -> set[str]:
    """Return the addresses of an answer, without that of the server."""
    return set(re.findall(r"^Address(?: \d+)?: ([\d.]+)", answer.partition("Name:")[2], re.MULTILINE))


def gets(workload: Workload, node: str, name: str, expected: set[str]) -> None:
    """Wait until a pod of the node gets exactly these addresses for a name."""
    wait_for(
        lambda: addresses(resolve(workload, node, name)),
        lambda seen: seen == expected,
        f"a pod on {node} does not get {sorted(expected)} for {name}",
        NAMES_S,
    )


def test_1_pods_find_pods_by_name_from_every_node(named: Workload) -> None:
    for source, destination in named.pairs():
        gets(named, source, f"{named.names[destination]}.default.weave.local", {named.addresses[destination]})


@pytest.mark.read_only
def test_2_a_pod_address_has_a_ptr_record(named: Workload) -> None:
    """CoreDNS has names of its own for pods behind a service, and keeps them."""
    [alone] = named.ready_pods("app=alone", 1)
    for source in named.names:
        assert "alone.default.weave.local" in resolve(named, source, alone["status"]["podIP"])
        kept = f"{named.names['n2']}.default.weave.local" if source == DIRECT else f"web.default.svc.{CLUSTER_DOMAIN}"
        assert kept in resolve(named, source, named.addresses["n2"])


def test_3_shared_names_exclude_pods_that_are_not_ready(named: Workload) -> None:
    cluster = named.cluster
    found = {pod["metadata"]["name"]: pod["status"]["podIP"] for pod in cluster.objects("pods", "-l", "app=shop")}
    for node in cluster.nodes:
        for name in ("shop", "market"):
            gets(named, node, f"{name}.default.weave.local", set(found.values()))
        gets(named, node, "shop-2.shop.default.weave.local", {found["shop-2"]})
    cluster.inside("shop-2", "touch", "/tmp/away")
    for node in cluster.nodes:
        gets(named, node, "market.default.weave.local", set(found.values()) - {found["shop-2"]})
    cluster.inside("shop-2", "rm", "/tmp/away")


def test_4_a_rolling_restart_of_the_routers_fails_no_dns_query(named: Workload) -> None:
    cluster = named.cluster
    name = f"{named.names['n2']}.default.weave.local"
    for node in SERVED_BY:
        gets(named, node, name, {named.addresses["n2"]})
    with ExitStack() as stack:
        asking = {node: stack.enter_context(_asking(named, node, name, servers)) for node, servers in SERVED_BY.items()}
        cluster.kubectl("-n", "kube-system", "rollout", "restart", "daemonset/weave-net")
        ready(cluster)
        output = {node: process.communicate(timeout=30)[0].split(maxsplit=2) for node, process in asking.items()}
    assert all(int(words[0]) > 10 and words[0] == words[1] for words in output.values()), output


def _asking(workload: Workload, node: str, name: str, servers: tuple[str, ...]) -> subprocess.Popen[str]:
    """Have a program ask again and again from the network of the node's pod, until its input is closed."""
    cluster = workload.cluster
    netns = netns_of(cluster, node, workload.addresses[node])
    command = [
        *cluster.enter_node(node),
        "ip",
        "netns",
        "exec",
        netns,
        sys.executable,
        "-I",
        str(RESOLVER),
        name,
        "-",
        *servers,
    ]
    return subprocess.Popen(command, env=cluster.environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


@pytest.mark.read_only
def test_5_a_router_answers_for_services(named: Workload) -> None:
    cluster = named.cluster
    found = {pod["metadata"]["name"]: pod["status"]["podIP"] for pod in cluster.objects("pods", "-l", "app=shop")}
    [web] = cluster.objects("service", "web")
    for name, expected in (
        ("web", {web["spec"]["clusterIP"]}),
        ("shop", set(found.values())),
        ("shop-1.shop", {found["shop-1"]}),
        ("alias", set(found.values())),
    ):
        gets(named, DIRECT, f"{name}.default.svc.{CLUSTER_DOMAIN}", expected)
    for name in ("web", "web.default", "web.default.svc"):
        assert named.fetch(DIRECT, f"{name}/hostname") in named.names.values(), "by the pod's search list"
    assert f"shop-1.shop.default.svc.{CLUSTER_DOMAIN}" in resolve(named, DIRECT, found["shop-1"])
    assert f"web.default.svc.{CLUSTER_DOMAIN}" in resolve(named, DIRECT, web["spec"]["clusterIP"])
    for node in cluster.nodes:
        srv = wait_for(
            lambda node=node: cluster.on(
                node, "dig", f"@{WEAVE_DNS[0]}", "+short", "SRV", f"_http._tcp.shop.default.svc.{CLUSTER_DOMAIN}"
            ),
            lambda said: len(said.splitlines()) == len(cluster.nodes),
            f"{node} lacks ports",
            NAMES_S,
        )
        assert f" {HTTP} shop-1.shop.default.svc.{CLUSTER_DOMAIN}." in srv


def test_6_names_are_answered_while_the_api_server_is_down(named: Workload) -> None:
    cluster = named.cluster
    places = {node: netns_of(cluster, node, named.addresses[node]) for node in cluster.nodes}
    cluster.pause("kube-apiserver")
    try:
        for node, servers in SERVED_BY.items():
            for name in (f"{named.names['n1']}.default.weave.local", f"kubernetes.default.svc.{CLUSTER_DOMAIN}"):
                assert cluster.on(node, "ip", "netns", "exec", places[node], "dig", f"@{servers[0]}", "+short", name)
    finally:
        cluster.pause("kube-apiserver", paused=False)
    wait_for(lambda: cluster.objects("nodes"), bool, "the API server does not come back", NAMES_S)


def test_7_the_coredns_stanza_is_restored_after_an_upgrade(named: Workload) -> None:
    cluster_dns.configure(named.cluster)
