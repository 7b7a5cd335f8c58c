"""Task groups of different jobs reach each other by name, and the policy of docs/runtimes.md selects them.

h1: Nomad server and client     front/app, other/app    each task resolves web.shop, and connects to it
h2: Nomad client                shop/web                accepts connections
"""

import sys
from collections.abc import Iterator
from typing import Any

import pytest
import yaml

from tests.lab.policy import Controllers, controllers
from tests.lab.world import LAB
from tests.nomad.cluster import HOSTS, NOMAD, Nomad, documented, nomad_cluster
from tests.scripts import read_script

pytestmark = [*LAB, pytest.mark.skipif(not NOMAD.exists(), reason="Nomad is not installed; run `make test-nomad`")]
PORT = 8080
CLIENTS = ("front", "other")


@pytest.fixture(scope="module")
def policies(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Controllers]:
    with controllers("nomad", len(HOSTS), tmp_path_factory.mktemp("policies")) as running:
        yield running


@pytest.fixture(scope="module")
def nomad(policies: Controllers, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nomad]:
    with nomad_cluster(policies.world, tmp_path_factory.mktemp("nomad")) as cluster:
        cluster.run_job("shop", "web", "h2", sys.executable, "-ISc", read_script("tcp/accept_and_close"), str(PORT))
        for job in CLIENTS:
            cluster.run_job(job, "app", "h1", "sleep", "3600")
        yield cluster


def connect(nomad: Nomad, client: dict[str, Any]) -> str:
    """Resolve the server's name in a task, and connect. Return the server's IP, or "" after a failure."""
    resolver = client["NetworkStatus"]["DNS"]["Servers"][0]  # raw_exec tasks get no resolv.conf
    script = (
        f"ip=$(dig +short +time=1 +tries=1 @{resolver} web.shop.weave.local) && "
        f'timeout 2 bash -c ": < /dev/tcp/$ip/{PORT}" 2>/dev/null && echo $ip || true'
    )
    return nomad.command("alloc", "exec", "-i=false", "-t=false", client["ID"], "sh", "-c", script).strip()


def wait_for_connection(nomad: Nomad, job: str, server: dict[str, Any]) -> None:
    client = nomad.running_allocation(job)
    address = server["NetworkStatus"]["Address"]
    nomad.world.until(lambda: connect(nomad, client), lambda ip: ip == address, f"{job} does not reach {address}")


def test_a_group_is_reached_by_name_also_after_its_allocation_is_replaced(nomad: Nomad) -> None:
    first = nomad.running_allocation("shop")
    wait_for_connection(nomad, "front", first)
    nomad.command("alloc", "stop", "-detach", first["ID"])
    second = nomad.running_allocation("shop", other_than=first["ID"])
    assert second["NetworkStatus"]["Address"] != first["NetworkStatus"]["Address"]
    wait_for_connection(nomad, "front", second)
    assert "shop/web" in nomad.world.weave("h1", "ps", "--all")


def test_a_policy_selects_groups_by_their_labels(nomad: Nomad, policies: Controllers) -> None:
    server = nomad.running_allocation("shop")
    wait_for_connection(nomad, "other", server)
    policies.set(yaml.safe_load(documented("yaml")))
    wait_for_connection(nomad, "front", server)
    assert connect(nomad, nomad.running_allocation("other")) == ""
