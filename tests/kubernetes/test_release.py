"""Install the image and the chart that `make release` wrote to dist/. Only `make test-release` runs this module."""

from pathlib import Path

import pytest

from tests.kubernetes.cluster import Cluster
from tests.kubernetes.conftest import ready
from tests.kubernetes.flavour import PACKAGED, flavoured
from tests.kubernetes.helm_client import RELEASE, helm
from tests.kubernetes.test_network import assert_full_connectivity
from tests.kubernetes.workload import Workload
from tests.programs import PROJECT

pytestmark = flavoured(PACKAGED)


def find_release_file(pattern: str) -> Path:
    paths = list((PROJECT / "dist").glob(pattern))
    assert len(paths) == 1, f"expected one file dist/{pattern}, found {len(paths)}; run `make release`"
    return paths[0]


@pytest.fixture(scope="session")
def image() -> Path:
    """Return the multi-architecture image, instead of building an image from the checkout."""
    return find_release_file("weave-image-*.oci.tar")


@pytest.fixture(scope="session")
def cluster(bare: Cluster) -> Cluster:
    """Install the packaged chart with its default values, instead of the manifest."""
    print(helm(bare, "install", RELEASE, str(find_release_file("weave-*.tgz"))))
    ready(bare)
    return bare


def test_pods_on_two_nodes_reach_each_other(workload: Workload) -> None:
    assert_full_connectivity(workload)
