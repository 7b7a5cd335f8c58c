"""The mesh stays closed and encrypted in an upgrade of the plain manifest from the last release, and in a rollback."""

from contextlib import nullcontext
from pathlib import Path

import pytest

from tests.kubernetes.conftest import ready
from tests.kubernetes.flavour import DEPLOY, UPGRADE, flavoured
from tests.kubernetes.helm import lossless_traffic
from tests.kubernetes.test_admission import assert_guest_is_refused, assert_traffic_is_encrypted
from tests.kubernetes.test_load_balancers import machine
from tests.kubernetes.test_network import all_is_as_before
from tests.kubernetes.workload import Workload
from tests.lab.stock import encrypted_link_mode
from weave.api.report import MODE_SLEEVE

__all__ = ["machine"]
pytestmark = [*flavoured(UPGRADE), pytest.mark.usefixtures("machine")]


def test_1_the_upgrade_keeps_the_mesh_closed_and_encrypted(workload: Workload, tmp_path: Path) -> None:
    """The sleeve ends with the router's pod, so only a kernel tunnel loses no connection."""
    cluster = workload.cluster
    with nullcontext() if encrypted_link_mode() == MODE_SLEEVE else lossless_traffic(workload):
        cluster.apply((DEPLOY / "kubernetes" / "weave.yaml").read_text())
        ready(cluster)
    all_is_as_before(workload)
    assert_guest_is_refused(cluster, "n1", tmp_path)
    assert_traffic_is_encrypted(workload, tmp_path)


def test_2_the_rollback_keeps_the_network(workload: Workload) -> None:
    workload.cluster.apply(UPGRADE.manifest())
    ready(workload.cluster)
    all_is_as_before(workload)
