"""Two Kubernetes clusters behind NAT, and a relay with a reachable address.

    west 10.32.0.0/12                           hub                         east 10.48.0.0/13
    n1 172.31.0.11 ─┬─ NAT ───────────── h1 198.51.100.1 ───────────── NAT ─── n1 172.31.0.11
    n2 172.31.0.12 ─┘

The network namespace of each control plane is also the site's NAT gateway. The gateways accept no inbound connections
and choose random source ports, so the sites have no direct path. The sites use the same node names, node addresses and
service CIDR. Each site runs CoreDNS, and one pod of the service `shop/web` on each node.

`east` is installed with the network's password and the `cluster` values. `west` starts as a standalone cluster of an
earlier release with its own password; `Sites.join_west` upgrades and joins it with the commands of docs/clusters.md.
"""

import json
import re
import shlex
import subprocess
import textwrap
import warnings
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.kubernetes import cluster_dns, releases
from tests.kubernetes.cluster import Cluster
from tests.kubernetes.conftest import ready
from tests.kubernetes.flavour import JOINED
from tests.kubernetes.helm import ADOPT, deploy
from tests.kubernetes.test_network import status
from tests.kubernetes.workload import START_DEADLINE_S, WEB, is_ready
from tests.programs import PROJECT
from tests.testbed.kubernetes.bare_cluster import KubernetesError, wait_for
from tests.testbed.kubernetes.config import LAB, ClusterConfig
from tests.testbed.kubernetes.install import install
from weave.lab import kernel
from weave.lab.lab import Lab
from weave.lab.names import SWITCH, UNDERLAY, namespace, underlay_address, underlay_mac

RELAY, RELAY_ADDRESS = "h1", str(underlay_address(1))
NETWORK_RANGE = "10.32.0.0/11"
PASSWORD, WEST_PASSWORD = "the password of the network", "the first password of west"
JOINED_SECRET = "weave-joined"
"""The name of the Secret in the commands of docs/clusters.md."""
NAMESPACE = "shop"
EXPORTED_NAME = f"web.{NAMESPACE}.svc.clusterset.local"
EXPORT = f"""
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {{name: web, namespace: {NAMESPACE}}}
"""
CONVERGE_S = 120.0
NODE_GRACE_S = 90
"""Longer than usual, because two clusters share the CPUs."""
GATEWAY = """table ip gateway {
  chain leaving { type nat hook postrouting priority 100; oifname "eth0" masquerade fully-random; }
  chain arriving { type filter hook prerouting priority 0; iifname "eth0" ct state != { established, related } drop; }
}"""


@dataclass(frozen=True, slots=True)
class Pod:
    """A running pod. Commands enter the pod through its node, so they work without the API server."""

    cluster: Cluster
    name: str
    node: str
    address: str
    container_id: str
    pid: str
    """The container's process, in the PID namespace of the node."""

    def run(self, *words: str, deadline_s: float = 60.0) -> str:
        """Run a command with the pod's network and files, including its resolv.conf."""
        return self.cluster.on(self.node, "nsenter", "-t", self.pid, "-n", "-m", "--", *words, deadline_s=deadline_s)

    def fetch(self, url: str, count: int = 1) -> list[str]:
        """Send HTTP requests, each on a new connection, until one fails. Return the bodies; a failure is empty."""
        script = f"for i in $(seq {count}); do timeout 5 wget -q -O- 'http://{url}' || {{ echo; break; }}; echo; done"
        return self.run("sh", "-c", script).splitlines()


@dataclass(frozen=True, slots=True)
class Site:
    """One Kubernetes cluster and its NAT gateway."""

    name: str
    range: str
    gateway_number: int
    """The host number of the gateway's public address."""
    cluster: Cluster

    def values(self, secret: str, *, is_joined: bool = True) -> dict[str, object]:
        """Return the values of the chart."""
        joined = {"cluster": {"name": self.name, "networkRange": NETWORK_RANGE, "peers": [RELAY_ADDRESS]}}
        return {"podCIDRs": [self.range], "encryption": {"existingSecret": secret}, **(joined if is_joined else {})}

    def start_pods(self) -> None:
        """Start CoreDNS, and the service `shop/web`. The names of the pods contain the name of the site."""
        self.cluster.kubectl("create", "namespace", NAMESPACE)
        self.cluster.kubectl(
            "-n",
            NAMESPACE,
            "apply",
            "-f",
            "-",
            stdin=WEB.replace("{name: web, labels:", f"{{name: web-{self.name}, labels:"),
        )
        cluster_dns.start(self.cluster)

    def pods(self, selector: str = "app=web", count: int | None = None, namespace: str = NAMESPACE) -> list[Pod]:
        """Wait for `count` ready pods (default: one for each node), and return them sorted by node."""
        found = wait_for(
            lambda: self.cluster.objects("pods", "-n", namespace, "-l", selector),
            lambda pods: len(pods) == (count or len(self.cluster.nodes)) and all(map(is_ready, pods)),
            f"the pods {selector} of {self.name} are not ready",
            START_DEADLINE_S,
        )
        return sorted(map(self._pod, found), key=lambda pod: (pod.node, pod.name))

    def _pod(self, item: Mapping[str, Any]) -> Pod:
        node = item["spec"]["nodeName"]
        container = item["status"]["containerStatuses"][0]["containerID"].removeprefix("containerd://")
        tasks = dict(
            line.split()[:2] for line in self.cluster.on(node, "ctr", "-n", "k8s.io", "tasks", "ls").splitlines()
        )
        return Pod(self.cluster, item["metadata"]["name"], node, item["status"]["podIP"], container, tasks[container])

    def weave(self, *words: str) -> str:
        """Run a `weave` command in one of the cluster's routers."""
        return self.cluster.inside(
            "ds/weave-net", "weave", *words, container="weave", namespace="kube-system", deadline_s=60
        )

    def report(self, node: str = "n1") -> dict[str, Any]:
        """Return the report of a node's router."""
        return status(self.cluster, node)

    def run_documented(self, *fragments: str, stdin: str = "") -> str:
        """Run the code blocks of docs/clusters.md that contain these fragments, in one shell."""
        section = (PROJECT / "docs" / "clusters.md").read_text().partition("\n## Kubernetes\n")[2].partition("\n## ")[0]
        blocks = [textwrap.dedent(block) for block in re.findall(r"(?m)(?:^    .*\n)+", section)]
        script = "".join(next(block for block in blocks if fragment in block) for fragment in fragments)
        script = f'kubectl() {{ {shlex.join(self.cluster.kubectl_command())} "$@"; }}\n{script}'
        done = subprocess.run(
            ["bash", "-ec", script.replace("relay.example.com", RELAY_ADDRESS)],
            input=stdin,
            env=self.cluster.environment,
            capture_output=True,
            text=True,
            timeout=CONVERGE_S,
            check=False,
        )
        if done.returncode:
            raise KubernetesError(f"the commands of docs/clusters.md failed in {self.name}: {done.stderr.strip()}")
        return done.stdout


def _site(name: str, range_: str, gateway_number: int, nodes: tuple[str, ...], cluster_cidr: str) -> Site:
    config = ClusterConfig(f"{LAB}{name[0]}", nodes=nodes, pod_ranges=(cluster_cidr,), node_grace_s=NODE_GRACE_S)
    return Site(name, range_, gateway_number, Cluster(config))


class Sites:
    """The two sites and the relay. All their state is on disk, so a later test run can use them again."""

    def __init__(self) -> None:
        self.west = _site("west", "10.32.0.0/12", 101, ("n1", "n2"), "10.32.0.0/12")
        self.east = _site("east", "10.48.0.0/13", 102, ("n1",), "10.244.0.0/16")
        """kube-proxy of `east` has another `--cluster-cidr`, so kube-proxy masquerades connections to services."""
        self.both = (self.west, self.east)
        self.internet = Lab(LAB)
        """The lab whose underlay connects the gateways. Its only host is the relay."""

    def is_running(self) -> bool:
        """Return whether an earlier test run has left the sites running."""
        return all((kernel.NETNS_DIR / site.cluster.config.name).exists() for site in self.both)

    def up(self, image: Path) -> None:
        """Start the relay and both clusters. Only `east` is joined to the relay."""
        self.down()
        self.internet.up(
            1,
            options=[
                f"--password={PASSWORD}",
                "--ipalloc-range=none",
                "--cluster-name=hub",
                f"--network-range={NETWORK_RANGE}",
            ],
        )
        install(self.west.cluster.config)
        with ThreadPoolExecutor() as pool:
            for started in [pool.submit(start, image) for start in (self._start_west, self._start_east)]:
                started.result()

    def _start_west(self, image: Path) -> None:
        self._start(self.west, "weave-password", WEST_PASSWORD, image, releases.image(JOINED.release))
        self.west.cluster.apply(releases.manifest(JOINED.release))
        ready(self.west.cluster)
        self.west.start_pods()

    def _start_east(self, image: Path) -> None:
        self._start(self.east, JOINED_SECRET, PASSWORD, image)
        deploy(self.east.cluster, "install", self.east.values(JOINED_SECRET))
        self.east.start_pods()

    def _start(self, site: Site, secret: str, password: str, *images: Path) -> None:
        cluster = site.cluster
        cluster.up()
        kernel.plug(
            namespace(LAB, SWITCH),
            cluster.config.name,
            port=site.name,
            mac=underlay_mac(site.gateway_number),
            address=f"{underlay_address(site.gateway_number)}/{UNDERLAY.prefixlen}",
        )
        kernel.run(*kernel.inside(cluster.config.name, "nft", "-f", "-"), stdin=GATEWAY)
        for image in images:
            cluster.load_image(image)
        cluster.apply(cluster_dns.CONFIGURATION)
        cluster.kubectl(
            "-n", "kube-system", "create", "secret", "generic", secret, f"--from-literal=password={password}"
        )

    def down(self) -> None:
        """Remove the clusters and the relay."""
        for site in self.both:
            site.cluster.down()
        self.internet.down()

    def keep(self) -> None:
        """Leave the sites running after this process exits, including the API servers that a scenario restarted."""
        with warnings.catch_warnings(action="ignore", category=ResourceWarning):  # "subprocess is still running"
            for site in self.both:
                site.cluster.children.clear()

    def states(self) -> dict[str, str]:
        """Return the state of each cluster, as the relay reports it."""
        return {row["Name"]: row["State"] for row in self.internet.report(RELAY)["Clusters"]}

    def join_west(self) -> None:
        """Upgrade `west` to the chart, redeem a token of the relay, and roll out the `cluster` values."""
        west = self.west
        deploy(west.cluster, "install", west.values("weave-password", is_joined=False), *ADOPT)
        token = json.loads(self.internet.weave(RELAY, "cluster", "invite", "--json"))["token"]
        west.run_documented("weave cluster join", "create secret", stdin=f"{token}\n")
        deploy(west.cluster, "upgrade", west.values(JOINED_SECRET))

    def export_web(self) -> None:
        """Export the service `shop/web` in both clusters."""
        for site in self.both:
            site.cluster.apply(EXPORT)

    @contextmanager
    def cut_off(self, site: Site) -> Iterator[None]:
        """Disconnect a site's gateway from the relay during the block. The site's own network keeps working."""
        port = ("ip", "-n", namespace(LAB, SWITCH), "link", "set", site.name)
        kernel.run(*port, "nomaster")  # the link stays up, so packets are lost without an error
        try:
            yield
        finally:
            kernel.run(*port, "master", "br0")

    @contextmanager
    def without_api_servers(self) -> Iterator[None]:
        """Kill both API servers for the duration of the block."""
        for site in self.both:
            site.cluster.kill("kube-apiserver")
        try:
            yield
        finally:
            for site in self.both:
                site.cluster.start("kube-apiserver")
            for site in self.both:
                site.cluster.wait_for_api_server()
