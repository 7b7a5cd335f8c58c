"""Run the commands of docs/from-weave-net.md in a cluster with an imitation of Weave Net. No node reboots.

A policy admits the pods `allowed`, but not the pods `denied`, to a server on n2. Both clients run on each node. Two
network namespaces on n2 stand for pods that keep running during the whole switch, and that must never connect.
The imitation forwards only within a node.
"""

import json
import re
import shlex
import sys
import time
from pathlib import Path

import pytest

from tests.kubernetes.capture import Capture
from tests.kubernetes.cluster import Cluster
from tests.kubernetes.flavour import DEPLOY, MIGRATION, flavoured
from tests.kubernetes.helm_client import helm
from tests.programs import PROJECT
from tests.testbed import weave_net
from tests.testbed.kubernetes.bare_cluster import wait_for
from tests.testbed.kubernetes.images import WORKLOAD_IMAGE
from weave.kube.node.nodes import network_unavailable_patch

pytestmark = [*flavoured(MIGRATION), pytest.mark.ends_broken]
DEADLINE_S = 400
PAYLOAD = "pod-payload"
SERVICE_IP = "10.96.0.80"
PROBE = f"""
while sleep 0.5; do
    timeout 1 wget -qO /dev/null "http://$1:8080/echo?msg={PAYLOAD}" && result=open || result=closed
    echo "$(date +%s) $result" >> "/var/log/probes/$0"
done
"""
SURVIVORS = """
for number in 201 202; do
    ip netns add old$number
    ip link add vethwepl$number master weave up type veth peer name eth0 netns old$number
    ip -n old$number address add 10.200.2.$number/16 dev eth0
    ip -n old$number link set eth0 up
done
setsid -f ip netns exec old201 ping -i 0.02 10.200.2.202 > /dev/null 2>&1
"""
SERVICE_AND_POLICY = f"""
apiVersion: v1
kind: Service
metadata: {{name: server}}
spec: {{clusterIP: {SERVICE_IP}, selector: {{app: server}}, ports: [{{port: 8080}}]}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{name: server}}
spec:
  podSelector: {{matchLabels: {{app: server}}}}
  ingress: [{{from: [{{podSelector: {{matchLabels: {{app: allowed}}}}}}]}}]
"""


def daemonset(name: str, command: list[str], **placement: object) -> str:
    mount = {"name": "probes", "mountPath": "/var/log/probes"}
    spec = {
        "terminationGracePeriodSeconds": 1,
        "containers": [{"name": "c", "image": WORKLOAD_IMAGE, "command": command, "volumeMounts": [mount]}],
        "volumes": [{"name": "probes", "hostPath": {"path": "/var/log/probes", "type": "DirectoryOrCreate"}}],
    }
    template = {"metadata": {"labels": {"app": name}}, "spec": spec | placement}
    header = {"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": name}}
    return json.dumps({**header, "spec": {"selector": {"matchLabels": {"app": name}}, "template": template}})


def imitate_node(cluster: Cluster, node: str) -> None:
    """Do what Weave Net's pod does when it starts."""
    [peer] = {*cluster.nodes} - {node}
    addresses = f"10.200.{node[1:]}.1/16", cluster.address(node), cluster.address(peer)
    cluster.on(node, *weave_net.kernel_state_command("iptables", *addresses))
    script = f"""
        cp {weave_net.DIRECTORY}/cni-plugin.sh /opt/cni/bin/weave-plugin-2.8.1
        ln -s weave-plugin-2.8.1 /opt/cni/bin/weave-net
        ln -s weave-plugin-2.8.1 /opt/cni/bin/weave-ipam
        echo {shlex.quote(weave_net.CONFLIST)} > /etc/cni/net.d/10-weave.conflist
    """
    cluster.on(node, "sh", "-ec", script)
    condition = json.dumps(network_unavailable_patch("2021-01-25T00:00:00Z", is_up=True))
    cluster.kubectl("patch", "node", node, "--subresource=status", "--patch", condition)


@pytest.fixture(scope="module")
def cluster(bare: Cluster, captured: Capture) -> Cluster:
    """Provide a cluster whose pods run on the imitation."""
    helm(bare, "version")
    bare.install_reference_plugins("loopback", "portmap")
    for node in bare.nodes:
        bare.on(node, "ctr", "-n", "k8s.io", "images", "tag", WORKLOAD_IMAGE, "lab.local/weave-kube:2.8.1")
        (bare.disk(node) / "weave" / "weave-netdata.db").write_text(node)
        imitate_node(bare, node)
    bare.apply((weave_net.DIRECTORY / "manifest.yaml").read_text())
    bare.kubectl("-n", "kube-system", "rollout", "status", "daemonset/weave-net")
    bare.apply(SERVICE_AND_POLICY)
    bare.apply(daemonset("server", ["/server"], nodeSelector={"kubernetes.io/hostname": "n2"}))
    bare.apply(daemonset("allowed", ["sh", "-c", PROBE, "allowed", SERVICE_IP]))
    bare.apply(daemonset("denied", ["sh", "-c", PROBE, "denied", SERVICE_IP], tolerations=[{"operator": "Exists"}]))
    bare.on("n2", "sh", "-ec", SURVIVORS)
    wait_for_probe(bare, "n2", "allowed", "open", 0)
    return bare


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Provide the operator's working directory."""
    path = tmp_path_factory.mktemp("migration")
    (path / "dist").mkdir()
    (path / "dist" / "deploy").symlink_to(DEPLOY)
    return path


def run_section(cluster: Cluster, directory: Path, heading: str) -> None:
    """Run the commands below a heading, with the shell functions of the whole page."""
    page = (PROJECT / "docs" / "from-weave-net.md").read_text()
    section = page.partition(f"\n### {heading}\n")[2].partition("\n#")[0]
    commands = re.findall(r"(?m)^    .*", section)
    assert commands
    functions = re.findall(r"(?ms)^    \w+\(\) \{$.*?^    \}$", page)
    path = f"{Path(sys.executable).parent}:{PROJECT}/build/helm/bin:$PATH"
    setup = f"cd {directory}; export HOME=$PWD KUBECONFIG={cluster.config.pki('admin.conf')} PATH={path}; exec 2>&1"
    script = "\n".join([setup, *functions, "PS4='+ $SECONDS s: '; set -x", *commands])
    print(cluster.in_lab("bash", "-eo", "pipefail", "-c", script, deadline_s=DEADLINE_S))


def probe_times(cluster: Cluster, node: str, client: str, result: str) -> list[int]:
    return [*map(int, re.findall(rf"(\d+) {result}", cluster.on(node, "cat", f"/var/log/probes/{client}")))]


def wait_for_probe(cluster: Cluster, node: str, client: str, result: str, after: float) -> int:
    """Return the time of a client's first probe with this result after a time."""
    return wait_for(
        lambda: [at for at in probe_times(cluster, node, client, result) if at > after],
        bool,
        f"no probe of {client} on {node} is {result}",
        120,
    )[0]


def icmp_counter(cluster: Cluster, netns: str, name: str) -> int:
    return int(json.loads(cluster.on("n2", "ip", "netns", "exec", netns, "nstat", "-aszj", name))["kernel"][name])


def test_1_the_switch_keeps_the_range_the_policy_and_the_encryption(
    cluster: Cluster, captured: Capture, directory: Path
) -> None:
    run_section(cluster, directory, "Prepare")
    started_at = time.time()
    run_section(cluster, directory, "Switch")
    switched_at = time.time()
    restored_at = max(wait_for_probe(cluster, node, "allowed", "open", switched_at) for node in cluster.nodes)
    print(f"outage: {restored_at - started_at:.0f} s")
    wait_for(lambda: run_section(cluster, directory, "Verify"), lambda _: True, "the verification fails", 60)
    for node in cluster.nodes:
        wait_for_probe(cluster, node, "denied", "closed", restored_at + 2)
        assert probe_times(cluster, node, "denied", "open") == []
        state = cluster.on(node, "sh", "-c", "ip link; iptables-save; ipset list; ip xfrm policy; ls /opt/cni/bin")
        assert re.findall(r"vethwe(?:-|pl)|WEAVE-(?:NPC|IPSEC|CANARY)|Name: weave|0x20000/|weave-plugin-", state) == []
        assert "mtu 1300" in cluster.on(node, "ip", "link", "show", "weave")
    assert icmp_counter(cluster, "old201", "IcmpOutEchos") > 0
    assert icmp_counter(cluster, "old202", "IcmpInEchos") == 0
    assert all(pod["status"]["podIP"].startswith("10.200.") for pod in cluster.objects("pods"))
    assert captured.count("esp or udp port 6783 or udp port 6785") > 0
    assert captured.count("udp port 6784 or src net 10.200.0.0/16") == 0
    assert not captured.holds(PAYLOAD.encode())


def test_2_the_rollback_restores_what_weave_net_needs(cluster: Cluster, directory: Path) -> None:
    run_section(cluster, directory, "Roll back")
    rolled_back_at = time.time()
    [config_map] = cluster.objects("configmap", "weave-net", "-n", "kube-system")
    assert "kube-peers.weave.works/peers" in config_map["metadata"]["annotations"]
    for node in cluster.nodes:
        assert (cluster.disk(node) / "weave" / "weave-netdata.db").read_text() == node
        imitate_node(cluster, node)  # fails if weave has left its bridge, its tunnel or its plugins
    wait_for_probe(cluster, "n2", "allowed", "open", rolled_back_at)
