"""Running Compose containers keep their traffic across an upgrade from the last release, and the rollback."""

import signal
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from tests.docker.differential.deployment import DOCKER_VERSIONS, Deployment, deployment
from tests.docker.differential.survey import FAILS, SETTLE_S, Survey
from tests.lab.dockerd import HOSTS
from tests.lab.releases import LAST_RELEASE, run_from, weave_release
from tests.lab.world import LAB

pytestmark = [
    *LAB,
    pytest.mark.exhaustive,
    pytest.mark.variant,
    pytest.mark.needs("dockerd", "docker", "dnsmasq"),
    pytest.mark.timeout(1200),
]


def wait_until_working(weave: Deployment, keys: set[str], step: str) -> None:
    survey, failing = Survey(weave), set(keys)

    def list_failing() -> list[str]:
        failing.difference_update([key for key, result in survey.observe(failing).items() if result != FAILS])
        return sorted(failing)

    weave.hosts.net.until(list_failing, [].__eq__, f"probes fail after {step}", SETTLE_S)


def query_kept_connections(weave: Deployment, keys: set[str], generation: str) -> Mapping[str, str]:
    """Use one connection for each TCP probe. The first call of a generation opens the connections."""
    survey = Survey(weave)
    return survey.run(
        {
            key: replace(probe, kind="kept", args=(f"{generation} {key}", *probe.args))
            for key, probe in survey.probes.items()
            if key in keys and probe.kind == "tcp"
        }
    )


def select_working(results: Mapping[str, str]) -> set[str]:
    return {key for key, result in results.items() if result != FAILS}


def replace_routers(weave: Deployment, source: Path, keys: set[str], step: str) -> set[str]:
    """Run another release on one host after the other. New connections must succeed; return the broken open ones."""
    net = weave.hosts.net
    connections = select_working(query_kept_connections(weave, keys, step))
    assert connections
    for host in HOSTS:
        net.lab.kill(host, signal.SIGTERM)
        with run_from(source):
            net.lab.start(host)
        net.connected(*HOSTS)
        wait_until_working(weave, keys, f"{step} of {host}")
    return connections - select_working(query_kept_connections(weave, connections, step))


@pytest.mark.parametrize("version", DOCKER_VERSIONS)
def test_containers_keep_their_traffic_across_an_upgrade_and_the_rollback(version: str, tmp_path: Path) -> None:
    with ExitStack() as stack:
        with run_from(weave_release(LAST_RELEASE, tmp_path)):
            weave = stack.enter_context(deployment("composeupgrade", "weave", version))
        weave.start(is_split=True)
        weave.restart("blog")  # its containers may now have their previous IPs too
        across_hosts = {"shop/proxy tcp api:7000", "shop/api tcp db:7000", "blog/web tcp db:7000"}
        wait_until_working(weave, across_hosts, "the start")
        working = across_hosts | select_working(Survey(weave).observe())
        assert replace_routers(weave, Path.cwd(), working, "the upgrade") == set()

        weave.remove("blog")  # the older release must also serve the networks and containers of this release
        weave.start(is_split=True)
        wait_until_working(weave, working, "the recreation")
        assert replace_routers(weave, tmp_path, working, "the rollback") == set()
