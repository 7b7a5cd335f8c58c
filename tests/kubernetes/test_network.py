"""Pods on three nodes, with our plugin: addresses, services, names, and what happens when things break."""

import ipaddress
import json
from contextlib import suppress

import pytest
import yaml

from tests.kubernetes.cluster import Cluster
from tests.kubernetes.conftest import ready
from tests.kubernetes.test_policy import DENY_ALL, TAKES_EFFECT_S
from tests.kubernetes.workload import HTTP, Workload, pod
from tests.programs import PROJECT
from tests.testbed.kubernetes.bare_cluster import KubernetesError, wait_for
from tests.testbed.kubernetes.config import POD_RANGE

RANGE = ipaddress.ip_network(POD_RANGE)
OUTAGE_S = 60.0
RETURN_S = 180.0
COUNTER = "i=0; while :; do i=$((i+1)); echo $i; sleep 0.1; done | nc {server} 9000"


def router_of(cluster: Cluster, node: str) -> str:
    """Return the pod of the router of a node."""
    return next(
        str(item["metadata"]["name"])
        for item in cluster.objects("pods", "-n", "kube-system", "-l", "name=weave-net")
        if item["spec"]["nodeName"] == node
    )


def status(cluster: Cluster, node: str) -> dict:  # type: ignore[type-arg]
    """Return the report of the router of a node, asked as an operator would."""
    return dict(
        json.loads(
            cluster.inside(router_of(cluster, node), "weave", "report", container="weave", namespace="kube-system")
        )
    )


def all_is_as_before(workload: Workload) -> None:
    """Wait until a restarted node has its new pods, and all pods reach each other."""

    def poll() -> None:
        workload.look()
        assert_full_connectivity(workload)

    wait_for(poll, lambda _: True, "some pods cannot reach each other", RETURN_S)


def assert_full_connectivity(workload: Workload) -> None:
    assert len(set(workload.addresses.values())) == len(workload.cluster.nodes)
    for source, destination in workload.pairs():
        seen = workload.fetch(source, f"{workload.addresses[destination]}:{HTTP}/hostname")
        assert seen == workload.names[destination]


@pytest.mark.read_only
def test_01_nodes_become_ready_with_the_weave_plugin(cluster: Cluster) -> None:
    for node in cluster.nodes:
        assert "10-weave.conflist" in cluster.on(node, "ls", "/etc/cni/net.d")


@pytest.mark.read_only
def test_02_pods_have_unique_addresses_of_the_range(workload: Workload) -> None:
    addresses = [ipaddress.ip_address(text) for text in workload.addresses.values()]
    assert len(set(addresses)) == len(workload.cluster.nodes)
    assert all(address in RANGE for address in addresses)


@pytest.mark.read_only
def test_03_pods_reach_each_other_by_address(workload: Workload) -> None:
    assert_full_connectivity(workload)


@pytest.mark.read_only
def test_04_pods_see_the_source_address_of_the_client(workload: Workload) -> None:
    for source, destination in workload.pairs():
        seen = workload.fetch(source, f"{workload.addresses[destination]}:{HTTP}/clientip")
        assert seen.rpartition(":")[0] == workload.addresses[source]


@pytest.mark.read_only
def test_05_a_trace_between_two_pods_has_results_from_both_routers(workload: Workload) -> None:
    source, destination = "n1", "n2"
    router = router_of(workload.cluster, "n3")
    command = (
        "weave",
        "trace",
        f"default/{workload.names[source]}",
        f"default/{workload.names[destination]}",
        f"tcp/{HTTP}",
        "--json",
    )
    trace = wait_for(
        lambda: json.loads(workload.cluster.inside(router, *command, container="weave", namespace="kube-system")),
        lambda trace: all(step["State"] == "ok" for hop in trace["Legs"] for step in hop["Steps"]),
        "not every step of the trace is right",
        60,
    )
    assert (trace["From"]["Address"], trace["To"]["Address"]) == (
        workload.addresses[source],
        workload.addresses[destination],
    )
    assert [hop["NickName"] for hop in trace["Legs"]] == [source, destination]
    for hop in trace["Legs"]:
        steps = [step["Step"] for step in hop["Steps"]]
        assert steps[:5] == ["container", "route", "neighbour", "forwarding", "link"]
        assert {"firewall", "policy"} <= set(steps)


@pytest.mark.read_only
def test_06_a_service_reaches_every_backend(workload: Workload) -> None:
    service = workload.cluster.objects("service", "web")[0]["spec"]["clusterIP"]
    for node in workload.names:
        seen, all_peers = set[str](), set(workload.names.values())
        for turn in range(100):  # kube-proxy chooses at random
            seen.add(workload.fetch(node, f"{service}:80/hostname"))
            if turn > 15 and seen >= all_peers:
                break
        assert seen == all_peers
        who = {workload.fetch(node, f"{service}:80/clientip").rpartition(":")[0] for _ in range(12)}
        assert workload.addresses[node] in who, "who is behind a service sees who asks, but the one who asks itself"


@pytest.mark.read_only
def test_07_nodes_reach_pods_and_pods_reach_nodes(workload: Workload) -> None:
    cluster = workload.cluster
    for node in cluster.nodes:
        for address in workload.addresses.values():
            assert cluster.on(node, "curl", "-sS", "-m", "3", f"http://{address}:{HTTP}/hostname")
        kubelet = cluster.address(node)
        cluster.inside(workload.names["n1"], "nc", "-z", "-w", "3", kubelet, "10250")


def test_08_node_ports_work_on_every_node_and_local_ones_keep_the_source(workload: Workload) -> None:
    cluster = workload.cluster
    cluster.apply("""
apiVersion: v1
kind: Service
metadata: {name: outside}
spec:
  type: NodePort
  externalTrafficPolicy: Local
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080, nodePort: 30080}]
---
apiVersion: v1
kind: Service
metadata: {name: outside-cluster}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: 8080, nodePort: 30081}]}
""")
    for node in cluster.nodes:
        url = f"http://{cluster.address(node)}:30081/hostname"
        wait_for(
            lambda url=url: cluster.in_lab("curl", "-sS", "-m", "3", url),  # type: ignore[misc]
            lambda seen: seen in workload.names.values(),
            f"no answer at {url}",
            20,
        )
        seen = wait_for(
            lambda node=node: cluster.in_lab(  # type: ignore[misc]
                "curl", "-sS", "-m", "3", f"http://{cluster.address(node)}:30080/clientip"
            ),
            bool,
            "no answer",
            20,
        )
        assert seen.rpartition(":")[0] == "172.31.0.1"
    cluster.kubectl("delete", "service", "outside", "outside-cluster")


def test_09_a_host_port_is_forwarded_to_its_pod(workload: Workload) -> None:
    cluster = workload.cluster
    assert "portmap" in cluster.on("n2", "ls", "/opt/cni/bin/weave-plugins")
    cluster.apply(
        pod("hostport", "n2", ("/server",), labels="{app: hostport}", ports="[{containerPort: 8080, hostPort: 9080}]")
    )
    workload.ready_pods("app=hostport", 1)
    url = f"http://{cluster.address('n2')}:9080/hostname"
    wait_for(
        lambda: cluster.in_lab("curl", "-sS", "-m", "3", url),
        lambda seen: seen == "hostport",
        "the host port does not answer",
        20,
    )
    assert workload.fetch("n1", f"{cluster.address('n2')}:9080/hostname") == "hostport"
    cluster.kubectl("delete", "pod", "hostport", "--wait")


@pytest.mark.read_only
def test_10_pods_find_each_other_by_weave_dns(workload: Workload) -> None:
    cluster = workload.cluster
    bridge = {
        node: json.loads(cluster.on(node, "ip", "-j", "-4", "address", "show", "dev", "weave"))
        for node in cluster.nodes
    }
    for source, destination in workload.pairs():
        [link] = bridge[source]
        server = link["addr_info"][0]["local"]
        name = f"{workload.names[destination]}.default.weave.local"
        seen = cluster.inside(workload.names[source], "nslookup", name, server)
        assert workload.addresses[destination] in seen


def test_11_a_burst_of_pods_starts_and_leaks_nothing(workload: Workload) -> None:
    cluster, count = workload.cluster, 30
    before = {node: len(status(cluster, node)["Endpoints"]) for node in ("n1",)}
    cluster.apply(
        "".join(
            pod(f"burst-{number}", cluster.nodes[number % len(cluster.nodes)], ("/pause",), labels="{app: burst}")
            for number in range(count)
        )
    )
    pods = workload.ready_pods("app=burst", count, 240)
    addresses = {item["status"]["podIP"] for item in pods}
    assert len(addresses) == count
    cluster.kubectl("delete", "pods", "-l", "app=burst", "--wait", deadline_s=240)
    wait_for(
        lambda: len(status(cluster, "n1")["Endpoints"]),
        lambda left: left <= before["n1"],
        "endpoints of pods that are gone",
        240,
    )
    for node in cluster.nodes:
        assert cluster.on(node, "sh", "-c", "ls /sys/class/net | grep -c vethwe").strip() != "0"


def test_12_an_outage_of_the_api_server_is_survived(workload: Workload) -> None:
    """Pods reach each other, crashed weave containers restart, and later changes soon take effect."""
    cluster = workload.cluster
    before = our_processes(cluster, "n2")
    cluster.kill("kube-apiserver")
    try:
        cluster.on("n2", "kill", "-KILL", *before.values())
        for source, destination in workload.pairs():
            address = workload.addresses[destination]
            netns = netns_of(cluster, source, workload.addresses[source])
            cluster.on(
                source, "ip", "netns", "exec", netns, "curl", "-sS", "-m", "3", f"http://{address}:{HTTP}/hostname"
            )
        wait_for(
            lambda: our_processes(cluster, "n2"),
            lambda found: found.keys() == before.keys() and not set(found.values()) & set(before.values()),
            "weave's containers do not start again while the API server is away",
            OUTAGE_S,
        )
    finally:
        cluster.start("kube-apiserver")
    cluster.wait_for_api_server()
    cluster.apply(DENY_ALL)
    try:
        for node, address in workload.addresses.items():
            source = next(other for other in cluster.nodes if other != node)
            wait_for(
                lambda: workload.reaches(source, f"{address}:{HTTP}/hostname"),  # noqa: B023 - called at once
                lambda is_open: not is_open,
                f"a new policy does not count on {node}",
                TAKES_EFFECT_S,
            )
    finally:
        cluster.kubectl("delete", "networkpolicies", "--all")


def our_processes(cluster: Cluster, node: str) -> dict[str, str]:
    """Return the process of each weave container, keyed by its command."""
    commands = ("weave.router", "weave-kube agent", "weave-npc")
    return {
        command: cluster.on(node, "pgrep", "-of", f"^/opt/weave/bin/python3 .*{command}").strip()
        for command in commands
    }


def netns_of(cluster: Cluster, node: str, address: str) -> str:
    """Return the network namespace of the pod that has an address; skip pods that terminate during the search."""
    for name in cluster.on(node, "ls", "/run/netns").split():
        with suppress(KubernetesError):
            if f" {address}/" in cluster.on(node, "ip", "-n", name, "-4", "address"):
                return name
    raise KubernetesError(f"no pod with {address} on {node}")


def test_13_a_node_that_crashes_returns_with_its_identity(workload: Workload) -> None:
    cluster = workload.cluster
    before = status(cluster, "n3")["Router"]["Name"]
    cluster.crash("n3")
    cluster.boot("n3")
    wait_for(
        lambda: status(cluster, "n3")["Router"]["Name"],
        lambda name: name == before,
        "the router of the node does not return as itself",
        180,
    )
    ready(cluster)
    all_is_as_before(workload)


def test_14_the_space_of_a_deleted_node_is_reclaimed_once(workload: Workload) -> None:
    cluster = workload.cluster
    gone = status(cluster, "n3")["Router"]["Name"]
    cluster.crash("n3")
    cluster.kubectl("delete", "node", "n3")
    seen = wait_for(
        lambda: [status(cluster, node)["IPAM"]["Entries"] for node in ("n1", "n2")],
        lambda rings: all(gone not in {row["Peer"] for row in ring} for ring in rings) and rings[0] == rings[1],
        "the space of the deleted node is not reclaimed",
        120,
    )
    assert {row["Peer"] for row in seen[0]} <= {status(cluster, node)["Router"]["Name"] for node in ("n1", "n2")}
    cluster.boot("n3")
    wait_for(
        lambda: cluster.objects("nodes"),
        lambda nodes: len(nodes) == len(cluster.nodes),
        "the node does not come back",
        120,
    )
    ready(cluster)
    all_is_as_before(workload)


def test_15_a_rolling_restart_breaks_no_connection(workload: Workload) -> None:
    cluster = workload.cluster
    cluster.apply(pod("ears", "n1", ("sh", "-c", "nc -l -p 9000 > /tmp/heard"), labels="{app: talk}"))
    [ears] = workload.ready_pods("app=talk", 1)
    say = COUNTER.format(server=ears["status"]["podIP"])
    cluster.apply(pod("mouth", "n2", ("sh", "-c", say), labels="{app: talk}"))
    workload.ready_pods("app=talk", 2)
    wait_for(lambda: _received(cluster), lambda received: received > 5, "the server receives nothing", 20)
    cluster.kubectl("-n", "kube-system", "rollout", "restart", "daemonset/weave-net")
    ready(cluster)
    before = _received(cluster)
    wait_for(lambda: _received(cluster), lambda received: received > before + 20, "the connection broke", 20)
    talking = cluster.objects("pods", "-l", "app=talk")
    assert [item["status"]["phase"] for item in talking] == ["Running", "Running"]
    cluster.kubectl("delete", "pods", "-l", "app=talk", "--wait")


def _received(cluster: Cluster) -> int:
    return int(cluster.inside("ears", "tail", "-n", "1", "/tmp/heard").strip() or 0)


@pytest.mark.read_only
def test_16_metrics_are_served_where_the_podmonitor_scrapes(cluster: Cluster) -> None:
    monitor = yaml.safe_load((PROJECT / "deploy" / "monitoring" / "podmonitor.yaml").read_text())["spec"]
    [(key, value)] = monitor["selector"]["matchLabels"].items()
    found = cluster.objects("pods", "-n", "kube-system", "-l", f"{key}={value}")
    assert len(found) == len(cluster.nodes)
    for item in found:
        ports = {
            port["name"]: port["containerPort"]
            for container in item["spec"]["containers"]
            for port in container.get("ports", ())
        }
        for endpoint in monitor["podMetricsEndpoints"]:
            url = f"http://{item['status']['podIP']}:{ports[endpoint['port']]}/metrics"
            assert "# TYPE weave" in cluster.in_lab("curl", "-sS", "-m", "5", url)
