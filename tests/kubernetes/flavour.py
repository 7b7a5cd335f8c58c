"""Kinds of clusters that scenarios run in: which of our manifests is applied, to which testbed."""

import shutil
import subprocess
from dataclasses import dataclass, field
from pathlib import Path

import pytest
import yaml

from tests.kubernetes import releases
from tests.lab.releases import LAST_RELEASE
from tests.lab.stock import encrypted_link_mode
from tests.programs import MACHINE_PATH, PROJECT
from tests.testbed.kubernetes.config import NODES, OLDEST, POD_RANGE, SUBNET, WORK, ClusterConfig
from weave.api.report import MODE_SLEEVE

DEPLOY = PROJECT / "deploy"
PASSWORD = "correct horse battery staple"
DEADLINE_S = 60


@dataclass(frozen=True, slots=True)
class Flavour:
    """One kind of cluster."""

    name: str
    overlay: str = ""
    """A directory of deploy/overlays; empty for the base."""
    config: ClusterConfig = field(default_factory=ClusterConfig)
    is_captured: bool = False
    """What nodes say to each other is recorded."""
    release: str = ""
    """The commit of an earlier release, whose manifest and image are installed instead of the current ones."""
    chart_values: tuple[str, ...] = ()
    """Arguments of `--set`. With any, Helm installs the chart instead of a manifest."""

    def lacks(self) -> str:
        """Say what the machine lacks for it; empty where it lacks nothing."""
        if self.release and not releases.is_in_history(self.release):
            return f"this checkout lacks the commit {self.release}"
        if self.config.proxy_mode == "ipvs" and not _has_ipvs():
            return "this kernel has no IPVS"
        return ""

    def manifest(self) -> str:
        """Return what is applied."""
        if self.release:
            released = releases.manifest(self.release)
            return with_kernel_links(released) if self is HELM else released
        if not self.overlay:
            return with_kernel_links((DEPLOY / "kubernetes" / "weave.yaml").read_text())
        copy = WORK / "deploy"
        shutil.rmtree(copy, ignore_errors=True)
        shutil.copytree(DEPLOY, copy)
        directory = copy / "overlays" / self.overlay
        (directory / "password").write_text(PASSWORD)
        manifest = subprocess.run(
            [str(self.config.programs / "kubectl"), "kustomize", str(directory)],
            check=True,
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
        ).stdout
        return manifest if self.overlay == ENCRYPTED.overlay else with_kernel_links(manifest)


def kernel_link_options() -> dict[str, str]:
    """Return the options with which this kernel carries the links, so that traffic outlasts the router's pod."""
    return {"TRUSTED_SUBNETS": f"{SUBNET}.0/24"} if encrypted_link_mode() == MODE_SLEEVE else {}


def with_kernel_links(manifest: str) -> str:
    """Add `kernel_link_options` to a manifest."""
    documents = list(yaml.safe_load_all(manifest))
    [options] = [document for document in documents if document["metadata"]["name"] == "weave-net-options"]
    options["data"] = (options.get("data") or {}) | kernel_link_options()
    return yaml.safe_dump_all(documents)


PLAIN = Flavour("plain")
OLD = Flavour("oldest", config=ClusterConfig(version=OLDEST))
DUAL_STACK = Flavour("dual stack", "dual-stack", ClusterConfig(nodes=NODES[:2], pod_ranges=(POD_RANGE, "fd00:a::/48")))
"""The IPv6 range contains weave's range, and is large enough for the controller manager's /64 per node."""
CHART = Flavour(
    "chart",
    config=ClusterConfig(pod_ranges=DUAL_STACK.config.pod_ranges),
    chart_values=(
        f"podCIDRs={{{POD_RANGE},fd00:a:20::/64}}",
        "dns.clusterDomain=cluster.local",
        "encryption.sleeveDaemonSet=true",
        "loadBalancer.enabled=true",
    ),
)
"""The cluster of the modules that name no flavour. CI runs only this cluster."""
IPVS = Flavour("ipvs", config=ClusterConfig(nodes=NODES[:2], proxy_mode="ipvs"))
NFTABLES = Flavour(
    "nftables",
    config=ClusterConfig(nodes=NODES[:2], proxy_mode="nftables", has_user_namespaces=True, node_grace_s=120),
    chart_values=("image.pullPolicy=Never",),
)
"""The chart's defaults, with kube-proxy in its nftables mode. The scenarios of `test_recovery` share this cluster."""
ENCRYPTED = Flavour("encrypted", "encrypted", is_captured=True)
HELM = Flavour("helm", release=LAST_RELEASE)
"""The modules `test_helm_*` share this cluster. Each module continues from the state that the previous module left."""
HELM_OPERATIONS = Flavour("helm operations", release=LAST_RELEASE, config=ClusterConfig(nodes=NODES[:2]))
"""Starts with the chart of the last release, and then changes one value after the other."""
UPGRADE = Flavour("upgrade", release=LAST_RELEASE)
"""Starts with the last release's manifest."""
PACKAGED = Flavour("packaged", config=ClusterConfig(nodes=NODES[:2]))
"""Runs the image and the chart that `make release` wrote."""
MIGRATION = Flavour("migration", config=ClusterConfig(nodes=NODES[:2], pod_ranges=("10.200.0.0/16",)), is_captured=True)
"""Starts with an imitation of Weave Net."""
JOINED = Flavour("joined", release=LAST_RELEASE)
"""The modules of `tests/kubernetes/joined` share two clusters. The last module makes one of the clusters leave."""


def _has_ipvs() -> bool:
    if modprobe := shutil.which("modprobe", path=MACHINE_PATH):
        subprocess.run([modprobe, "-q", "ip_vs"], check=False, timeout=DEADLINE_S)
    return Path("/proc/net/ip_vs").exists()


def flavoured(flavour: Flavour) -> list[pytest.MarkDecorator]:
    """Run the tests of a module in a cluster of this flavour. They are nightly tests, which CI leaves out."""
    wanted = pytest.mark.parametrize("flavour", [flavour], indirect=True, ids=[flavour.name], scope="session")
    return [wanted, pytest.mark.variant]
