"""One rollout of the plain manifest closes and encrypts the open mesh of the last release."""

import json
from pathlib import Path

import pytest

from tests.kubernetes.conftest import ready
from tests.kubernetes.flavour import DEPLOY, UPGRADE, flavoured
from tests.kubernetes.helm import lossless_traffic
from tests.kubernetes.test_admission import assert_guest_is_refused, assert_traffic_is_encrypted
from tests.kubernetes.test_load_balancers import machine
from tests.kubernetes.test_network import all_is_as_before
from tests.kubernetes.workload import Workload

__all__ = ["machine"]
pytestmark = [*flavoured(UPGRADE), pytest.mark.usefixtures("machine")]
WIREGUARD_MTU = "1350"
"""The upgrade lowers the MTU of running pods. On a kernel without WireGuard, the option has the same effect."""


def test_1_the_upgrade_loses_no_connection(workload: Workload, tmp_path: Path) -> None:
    cluster = workload.cluster
    patch = json.dumps({"data": {"WEAVE_MTU": WIREGUARD_MTU}})
    cluster.kubectl("-n", "kube-system", "patch", "configmap", "weave-net-options", "--patch", patch)
    with lossless_traffic(workload):
        cluster.apply((DEPLOY / "kubernetes" / "weave.yaml").read_text())
        ready(cluster)
    for pod in workload.names.values():
        assert cluster.inside(pod, "cat", "/sys/class/net/eth0/mtu").strip() == WIREGUARD_MTU
    assert_guest_is_refused(cluster, "n1", tmp_path)
    assert_traffic_is_encrypted(workload, tmp_path)


def test_2_the_rollback_restores_the_plain_links(workload: Workload) -> None:
    workload.cluster.apply(UPGRADE.manifest())
    ready(workload.cluster)
    all_is_as_before(workload)
