"""A test cluster as the scenarios use it: Kubernetes objects, and commands in nodes and pods."""

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from tests.testbed.kubernetes.bare_cluster import COMMAND_DEADLINE_S, BareCluster, enter_netns

IMPORT_DEADLINE_S = 300.0


class Cluster(BareCluster):
    """Adds the operations of an administrator to a bare cluster."""

    @property
    def nodes(self) -> tuple[str, ...]:
        return self.config.nodes

    def address(self, node: str) -> str:
        """Return the IPv4 address of a node."""
        return self.config.node_ips(node)[0]

    def load_image(self, archive: Path) -> None:
        """Import an image on every node."""

        def load(node: str) -> None:
            self.on(node, "ctr", "-n", "k8s.io", "images", "import", str(archive), deadline_s=IMPORT_DEADLINE_S)

        with ThreadPoolExecutor() as pool:
            list(pool.map(load, self.nodes))

    def install_reference_plugins(self, *names: str) -> None:
        """Give every node its own copy of some reference CNI plugins."""
        for node in self.nodes:
            self.on(node, "cp", *(f"/usr/lib/cni/{name}" for name in names), "/opt/cni/bin")

    def objects(self, *args: str) -> list[dict[str, Any]]:
        """Return what `kubectl get` lists."""
        listed = json.loads(self.kubectl("get", *args, "-o", "json"))
        return list(listed["items"]) if "items" in listed else [listed]

    def apply(self, manifest: str) -> None:
        """Apply manifests given as text."""
        self.kubectl("apply", "-f", "-", stdin=manifest)

    def on(self, node: str, *args: str, deadline_s: float = COMMAND_DEADLINE_S) -> str:
        """Run a command inside a node."""
        return self.run([*self.enter_node(node), *args], deadline_s)

    def in_lab(self, *args: str, deadline_s: float = 30.0) -> str:
        """Run a command in the network namespace of the control plane."""
        return self.run([*enter_netns(self.config.name), *args], deadline_s)

    def inside(
        self, pod: str, *args: str, deadline_s: float = 30.0, container: str | None = None, namespace: str = "default"
    ) -> str:
        """Run a command inside a pod."""
        selector = () if container is None else ("-c", container)
        return self.kubectl("-n", namespace, "exec", pod, *selector, "--", *args, deadline_s=deadline_s)
