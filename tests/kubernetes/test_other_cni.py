"""A node keeps the CNI configuration of another pod network, which sorts before weave's."""

import json

from tests.kubernetes.cluster import Cluster
from tests.kubernetes.conftest import ready
from tests.kubernetes.flavour import PLAIN, flavoured
from tests.kubernetes.test_network import router_of
from tests.kubernetes.workload import SERVE, Workload, pod
from tests.testbed.kubernetes.bare_cluster import wait_for

pytestmark = flavoured(PLAIN)
NODE = "n2"
FILE = "/etc/cni/net.d/10-flannel.conflist"
CONFIG = {
    "name": "cbr0",
    "cniVersion": "0.3.1",
    "plugins": [{"type": "ptp", "ipam": {"type": "host-local", "subnet": "10.244.2.0/24"}}],
}
NOTICED_S = 60.0


def wait_for_findings(cluster: Cluster, *codes: str) -> None:
    """Wait until `weave check` on the node reports all these codes."""
    router = router_of(cluster, NODE)
    command = ("sh", "-c", "weave check --json || true")
    wait_for(
        lambda: cluster.inside(router, *command, container="weave", namespace="kube-system", deadline_s=NOTICED_S),
        lambda output: all(f'"{code}"' in output for code in codes),
        f"`weave check` does not report {codes}",
        NOTICED_S,
    )


def test_another_cni_configuration_and_its_pods_are_reported(cluster: Cluster) -> None:
    ready(cluster)
    cluster.install_reference_plugins("ptp", "host-local")
    cluster.on(NODE, "sh", "-c", 'echo "$0" > "$1"', json.dumps(CONFIG), FILE)
    try:
        cluster.apply(pod("stray", NODE, SERVE, labels="{app: stray}"))
        Workload(cluster).ready_pods("app=stray", 1)
        wait_for_findings(cluster, "cni-config-overridden", "pods-not-attached")
        cluster.kubectl("-n", "kube-system", "wait", "--for=condition=Ready=false", "pod", router_of(cluster, NODE))
    finally:
        cluster.kubectl("delete", "pod", "stray", "--ignore-not-found", "--wait")
        cluster.on(NODE, "rm", FILE)
    ready(cluster)
