"""The settings of a test cluster, and the addresses and paths that follow from them."""

import os
from dataclasses import dataclass
from pathlib import Path

WORK = Path(os.environ.get("WEAVE_K8S_DIR", "/var/tmp/weave-kubernetes"))
LAB = os.environ.get("WEAVE_K8S_LAB", "weavek8s")
"""The prefix of the network namespaces. Another prefix and another `WEAVE_K8S_DIR` give a second cluster."""
CURRENT, OLDEST = "1.34.3", "1.20.3"
"""The tested versions of Kubernetes."""
NODES = ("n1", "n2", "n3")
SUBNET, SUBNET6 = "172.31.0", "fd00:30::"
API_URL = f"https://{SUBNET}.1:6443"
API_SERVICE_IP, DNS_SERVICE_IP = "10.96.0.1", "10.96.0.10"
SERVICE_RANGES = ("10.96.0.0/16", "fd00:96::/112")
POD_RANGE = "10.32.0.0/12"
STATIC_PODS = "/var/lib/kubelet/manifests"


@dataclass(frozen=True, slots=True)
class ClusterConfig:
    """The settings of one cluster."""

    name: str = LAB
    """The network namespace of the control plane, and the prefix of the nodes' namespaces and cgroups."""
    version: str = CURRENT
    nodes: tuple[str, ...] = NODES
    pod_ranges: tuple[str, ...] = (POD_RANGE,)
    """The `--cluster-cidr` of kube-proxy and the controller manager. A second, IPv6 range enables dual stack."""
    proxy_mode: str = "iptables"
    has_user_namespaces: bool = False
    """Pods can set `hostUsers: false`. That needs runc 1.2 or newer, which comes from conda-forge."""
    node_grace_s: int = 20
    """The time after which the controller manager marks an unresponsive node as NotReady."""

    @property
    def state(self) -> Path:
        """Return the directory for certificates, logs, PIDs and the nodes' disks."""
        return WORK / self.name

    @property
    def programs(self) -> Path:
        """Return the directory with the programs of this Kubernetes version."""
        return WORK / self.version / "bin"

    @property
    def runc_prefix(self) -> Path:
        """Return the directory into which runc is installed for user namespaces."""
        return self.programs.with_name("runc")

    @property
    def is_dual_stack(self) -> bool:
        return len(self.pod_ranges) > 1

    @property
    def service_ranges(self) -> tuple[str, ...]:
        return SERVICE_RANGES[: len(self.pod_ranges)]

    def netns(self, node: str) -> str:
        return f"{self.name}-{node}"

    def node_ips(self, node: str) -> tuple[str, ...]:
        number = 10 + int(node[1:])
        return (f"{SUBNET}.{number}", f"{SUBNET6}{number}")[: len(self.pod_ranges)]

    def pki(self, file: str) -> Path:
        return self.state / "pki" / file
