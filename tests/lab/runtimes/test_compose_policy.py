"""One `weave policy apply` protects a Compose database on whichever host it runs.

h1: web, proxy, db    h2: db moves here    h3 joins later: db moves here, beside more clients, and h3 reboots alone
"""

import json
import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.lab.dockerd import Dockerd, DockerHosts, docker_hosts
from tests.lab.policy import from_app, policy
from tests.lab.runtimes.shop import PROJECT, probe_results
from tests.lab.world import LAB, TRUSTED
from weave.api.client import Client

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.needs("dockerd", "docker-compose")]
STREAK = 10
"""The number of probes that must pass in a row, once the first has reached a new `db`."""


def assert_only_web_reaches_db(hosts: DockerHosts, host: str) -> None:
    """Wait until `web` reaches `db`; no further probe of `web` may fail, and no probe of `proxy` may ever pass."""
    docker = hosts.docker[host]
    seen = len(probe_results(docker, "web"))

    def since_first_pass() -> list[str]:
        fresh = probe_results(docker, "web")[seen:]
        return fresh[fresh.index("pass") :] if "pass" in fresh else []

    assert set(hosts.net.until(since_first_pass, lambda probes: len(probes) >= STREAK, "no answer", 90)) == {"pass"}
    assert set(hosts.net.until(lambda: probe_results(docker, "proxy"), bool, "proxy does not probe")) == {"fail"}


@contextmanager
def third_host(hosts: DockerHosts) -> Iterator[DockerHosts]:
    (place := hosts.docker["h1"].place.with_name("h3")).mkdir()
    hosts.net.lab.up(3, options=[*TRUSTED, f"--docker={place}/docker.sock"])
    daemon = Dockerd(hosts.net.lab.name, "h3", place)
    try:
        daemon.start()
        daemon.add_image()
        yield DockerHosts(hosts.net, {**hosts.docker, "h3": daemon})
    finally:
        daemon.close()


def reboot_alone(hosts: DockerHosts, host: str) -> None:
    lab = hosts.net.lab
    for other in hosts.docker.keys() - {host}:
        lab.cut(host, other)
    lab.kill(host)
    os.kill(Client(lab.npc_socket(host)).server_pid(), signal.SIGKILL)
    hosts.docker[host].cut_power()
    lab.start(host)
    hosts.docker[host].start()
    hosts.net.until(lambda: hosts.docker[host].run("ps", "-q").split(), lambda ids: len(ids) == 3, "no restart", 90)


def test_a_policy_follows_the_database_to_any_host(tmp_path: Path) -> None:
    (project := tmp_path / "compose.json").write_text(json.dumps(PROJECT))
    (rules := tmp_path / "db.json").write_text(json.dumps(policy("db", "db", ingress=[from_app("web")])))
    with docker_hosts("setdb") as first:
        first.net.weave("h1", "policy", "apply", str(rules), "--watch=1")
        first.docker["h1"].start_project("shop", project)
        assert_only_web_reaches_db(first, "h1")
        first.docker["h1"].compose("shop", project, "rm", "-sf", "db")
        first.docker["h2"].start_project("shop", project, "db")
        assert_only_web_reaches_db(first, "h1")
        with third_host(first) as hosts:
            hosts.docker["h2"].compose("shop", project, "rm", "-sf", "db")
            hosts.docker["h3"].start_project("shop", project)
            for host in ("h1", "h3"):
                assert_only_web_reaches_db(hosts, host)
            reboot_alone(hosts, "h3")
            assert_only_web_reaches_db(hosts, "h3")
