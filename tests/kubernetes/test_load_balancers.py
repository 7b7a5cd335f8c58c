"""Addresses outside: a machine on the nodes' LAN calls a load balancer while its node fails, and is called by pods."""

import json
import subprocess
import sys
import time
from collections.abc import Iterator

import pytest

from tests.kubernetes import caller
from tests.kubernetes.cluster import Cluster
from tests.kubernetes.conftest import ready
from tests.kubernetes.test_network import all_is_as_before
from tests.kubernetes.workload import SERVE, Workload, pod
from tests.scripts import read_script
from tests.testbed.kubernetes.bare_cluster import KubernetesError, wait_for
from tests.testbed.kubernetes.config import LAB, SUBNET
from weave.traffic.vip.connections.handover import ROUND_TIMEOUT_S

pytestmark = pytest.mark.needs("bird")
OUTSIDE, CLIENT = f"{SUBNET}.50", f"{SUBNET}.200"
MACHINE = f"{LAB}-outside"
ROUTED = "203.0.113.80"
"""It belongs to no network of the nodes, so only a router can lead there."""
OPTIONS = json.dumps(
    {"data": {"EXTERNAL_RANGE": f"{OUTSIDE}-{SUBNET}.59,{ROUTED}/32", "EXTRA_ARGS": f"--bgp={CLIENT},as=64512"}}
)
SERVICE = """
apiVersion: v1
kind: Service
metadata: {name: shop}
spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
"""
ROUTED_SERVICE = f"""
apiVersion: v1
kind: Service
metadata: {{name: routed, annotations: {{weave.network/addresses: {ROUTED}}}}}
spec: {{type: LoadBalancer, selector: {{app: web}}, ports: [{{port: 80, targetPort: 8080}}]}}
"""
DRAINED_VIP = f"{SUBNET}.58"
DRAINED_SERVICE = f"""
apiVersion: v1
kind: Service
metadata: {{name: store, annotations: {{weave.network/addresses: {DRAINED_VIP}}}}}
spec: {{type: LoadBalancer, selector: {{app: store}}, ports: [{{port: 80, targetPort: 8080}}]}}
"""
POWER_OFF_S = 15.0
"""How long the client keeps calling after the power-off: until the other routers have noticed it."""
BIRD = f"""
router id {CLIENT};
protocol device {{}}
protocol kernel {{ ipv4 {{ export all; import none; }}; merge paths on; }}
protocol bgp nodes {{
    local {CLIENT} as 64512; neighbor range {SUBNET}.0/24 as 64513; error wait time 1, 2;
    ipv4 {{ import where net = {ROUTED}/32; export none; }};
}}
"""
"""Imports only the route to `ROUTED`, so that the other external IPs are reached by ARP."""
TAKEOVER_S = 30.0
LEAVING = f"{SUBNET}.70"
WHO_CALLS = read_script("http/client_address_server")


@pytest.fixture(scope="module")
def machine(cluster: Cluster) -> Iterator[None]:
    """Add a machine to the nodes' LAN. Its HTTP server responds with the client's IP."""
    for command in (
        f"ip netns add {MACHINE}",
        f"ip -n {LAB} link add outside master br0 up type veth peer name eth0 netns {MACHINE}",
        f"ip -n {MACHINE} link set eth0 up",
        f"ip -n {MACHINE} address add {CLIENT}/24 dev eth0",
    ):
        subprocess.run(command.split(), check=True)
    server = subprocess.Popen(
        ["ip", "netns", "exec", MACHINE, sys.executable, "-c", WHO_CALLS, CLIENT], stderr=subprocess.DEVNULL
    )
    yield
    server.kill()
    server.wait(20)
    subprocess.run(["ip", "-n", LAB, "link", "delete", "outside"], check=True)  # a namespace frees its links later
    subprocess.run(["ip", "netns", "delete", MACHINE], check=True)


@pytest.fixture(scope="module")
def bird(machine: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Run a BGP daemon on the machine."""
    directory = tmp_path_factory.mktemp("bird")
    (directory / "bird.conf").write_text(BIRD)
    command = ["ip", "netns", "exec", MACHINE, "bird", "-f", "-c", "bird.conf", "-s", "bird.ctl"]
    with subprocess.Popen(command, cwd=directory) as daemon:
        yield
        daemon.terminate()


@pytest.fixture(scope="module")
def outside(workload: Workload, bird: None) -> Cluster:
    """Give the cluster a pool of external IPs and a BGP peer. The options stay, so this module runs last."""
    cluster = workload.cluster
    cluster.kubectl("-n", "kube-system", "patch", "configmap", "weave-net-options", "--patch", OPTIONS)
    cluster.kubectl("-n", "kube-system", "delete", "pods", "-l", "name=weave-net")  # they read options only at start
    ready(cluster)
    return cluster


def call(address: str) -> tuple[str, str]:
    """Call a service from an external client; return which pod answered, and the source address that it saw."""
    url = f"http://{address}"
    done = subprocess.run(
        ["ip", "netns", "exec", MACHINE, "curl", "-sS", "-m", "2", f"{url}/hostname", "-w", "\n", f"{url}/clientip"],
        capture_output=True,
        text=True,
        check=False,
    )  # one connection for both
    if done.returncode:
        raise KubernetesError(done.stderr.strip())
    name, _, client = done.stdout.partition("\n")
    return name, client.strip().rpartition(":")[0]


def reasons(cluster: Cluster) -> dict[str, str]:
    """Return the messages of the service's events by their reasons."""
    return {
        event["reason"]: event["message"]
        for event in cluster.objects("events", "--field-selector", "involvedObject.name=shop")
    }


def everybody_sees_the_client(workload: Workload, nodes: tuple[str, ...], address: str = OUTSIDE) -> None:
    """Call until each pod on these nodes has answered; all must have seen the address of the machine outside."""
    names, answered = {workload.names[node] for node in nodes}, set[str]()

    def look() -> set[str]:
        name, client = call(address)
        assert client == CLIENT, f"{name} saw {client}"
        answered.add(name)
        return answered

    wait_for(look, lambda seen: seen >= names, "not every pod answers", TAKEOVER_S)


def test_load_balancer_is_reached_through_bird(outside: Cluster, workload: Workload) -> None:
    outside.apply(ROUTED_SERVICE)
    workload.look()
    everybody_sees_the_client(workload, outside.nodes, ROUTED)


def test_load_balancer_is_reached_from_outside_while_its_node_is_killed(outside: Cluster, workload: Workload) -> None:
    outside.apply(SERVICE)
    wait_for(
        lambda: outside.objects("service", "shop")[0]["status"]["loadBalancer"],
        lambda status: status.get("ingress", [{}])[0].get("ip") == OUTSIDE,
        "the service gets no address",
        30,
    )
    workload.look()
    everybody_sees_the_client(workload, outside.nodes)
    events = wait_for(lambda: reasons(outside), lambda seen: "nodeAssigned" in seen, "no event names the node", 30)
    assert events["IPAllocated"] == f'Assigned IP ["{OUTSIDE}"]'
    owner = events["nodeAssigned"].split('"')[1]
    outside.crash(owner)
    everybody_sees_the_client(workload, tuple(node for node in outside.nodes if node != owner))
    outside.boot(owner)
    ready(outside)
    all_is_as_before(workload)
    everybody_sees_the_client(workload, outside.nodes)


def owners_of(cluster: Cluster, vip: str) -> list[str]:
    return [node for node in cluster.nodes if f"{vip} " in cluster.on(node, "ip", "neighbour", "show", "proxy")]


@pytest.mark.variant
def test_a_drain_and_a_power_off_of_the_owner_lose_no_request(outside: Cluster, workload: Workload) -> None:
    outside.apply(DRAINED_SERVICE)
    [owner] = wait_for(lambda: owners_of(outside, DRAINED_VIP), bool, "the VIP has no owner", TAKEOVER_S)
    others = [node for node in outside.nodes if node != owner]
    outside.apply("".join(pod(f"store-{node}", node, SERVE, labels="{app: store}") for node in others))
    workload.ready_pods("app=store", len(others))
    wait_for(lambda: {call(DRAINED_VIP)[0] for _ in range(10)}, lambda seen: len(seen) == len(others), "no reply", 60)
    command = ["ip", "netns", "exec", MACHINE, sys.executable, "-u", caller.__file__, f"{DRAINED_VIP}:80"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
        assert client.stdout is not None
        assert client.stdout.readline() == "started\n"
        outside.kubectl("drain", owner, "--force", "--pod-selector=app=store")  # the other scenarios' pods stay
        wait_for(lambda: owners_of(outside, DRAINED_VIP), lambda seen: seen and owner not in seen, "it stays", 60)
        time.sleep(ROUND_TIMEOUT_S)  # the last round of the handover follows the move, and nothing reports its end
        outside.crash(owner)
        try:
            time.sleep(POWER_OFF_S)
            result = json.loads(client.communicate("", timeout=60)[0])
        finally:
            outside.boot(owner)
            outside.kubectl("uncordon", owner)
    outside.kubectl("delete", "pods", "-l", "app=store", "--wait")
    outside.kubectl("delete", "service", "store")
    ready(outside)
    all_is_as_before(workload)
    assert result["errors"] == [], result


def test_pods_are_snatted_to_the_egress_ip_of_their_annotation(outside: Cluster, workload: Workload) -> None:
    annotation = f'annotations: {{weave.network/egress: "{LEAVING}"}}, labels: {{app: leaver}}'
    outside.apply(
        "".join(pod(f"leaver-{node}", node, SERVE).replace("labels: {}", annotation) for node in outside.nodes)
    )
    workload.ready_pods("app=leaver", len(outside.nodes))
    for node in outside.nodes:

        def ask(url: str, leaver: str = f"leaver-{node}") -> str:
            return outside.inside(leaver, "timeout", "5", "wget", "-q", "-O-", f"http://{url}")

        assert wait_for(lambda ask=ask: ask(CLIENT), bool, "no answer", TAKEOVER_S) == LEAVING  # type: ignore[misc]
        assert ask(f"{workload.addresses['n1']}:8080/hostname") == workload.names["n1"]
