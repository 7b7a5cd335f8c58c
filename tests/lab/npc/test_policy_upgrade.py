"""A rolling upgrade from the last release, and the rollback, lose no connection and pass no denied probe."""

import json
import signal
import sys
from collections import Counter
from contextlib import AbstractContextManager, ExitStack
from itertools import product
from pathlib import Path
from subprocess import Popen

import pytest

from tests.lab.dockerd import DockerHosts, docker_hosts
from tests.lab.policy import Controllers, from_app, policy
from tests.lab.releases import LAST_RELEASE, run_from, weave_release
from tests.lab.runtimes.shop import PROJECT, probe_results
from tests.lab.traffic import TALK, talking
from tests.lab.world import LAB, TRUSTED, fresh
from weave.lab import probes

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.timeout(600)]
HOSTS = ("h1", "h2")
CLIENTS = ("web", "proxy")
ECHO_PORT = 7000


def prepare_directories(directory: Path) -> Path:
    """Create an empty policy directory, and return the source of the last release."""
    for name in ("release", "policies"):
        (directory / name).mkdir()
    return weave_release(LAST_RELEASE, directory / "release")


def switch(running: Controllers, host: str, source: Path) -> None:
    """Restart the router and `weave-npc` of a host from another source, as an installation does."""
    running.world.lab.kill(host, signal.SIGTERM)
    running.kill(host)
    with run_from(source):
        running.world.lab.start(host)
        running.start(host)
    running.world.connected(*HOSTS)


def test_policies_stay_in_force_during_an_upgrade_and_a_rollback(tmp_path: Path) -> None:
    """h1: a, job      h2: b       the policy `b` admits only `a`"""
    release, checkout = prepare_directories(tmp_path), Path.cwd()
    (manifest := tmp_path / "b.json").write_text(json.dumps(policy("b", "b", ingress=[from_app("a")])))
    with fresh("setup") as net, ExitStack() as stack:
        running = Controllers(net, tmp_path / "policies")
        stack.callback(running.stop)
        with run_from(release):
            net.lab.up(len(HOSTS), options=TRUSTED)
            for host, name in (("h1", "a"), ("h1", "job"), ("h2", "b")):
                server = net.container(host, name, "--label", f"app={name}")
            for host in HOSTS:
                running.start(host)
            assert "is enforced on h1, h2" in net.weave("h1", "policy", "apply", str(manifest), "--watch=1")
        net.until(lambda: net.reaches("a", server), bool, "the allowed client is blocked")
        with talking(net, "b"), probes.run_in_background(net.lab, "job", "ping", "-qi0.02", server) as denied:
            for step, (source, host) in enumerate(product((checkout, release), HOSTS)):
                switch(running, host, source)
                manifest.write_text(json.dumps(policy("b", "b", ingress=[from_app("a"), from_app(f"step{step}")])))
                with run_from(source):
                    assert "is enforced on h1, h2" in net.weave(host, "policy", "apply", str(manifest), "--watch=1")
            denied.send_signal(signal.SIGINT)
            assert ", 0 received" in denied.communicate()[0]
        assert not [host for host in HOSTS if "Traceback" in net.log(host) or "entries refused" in net.log(host)]


def wait_for_further_probes(hosts: DockerHosts) -> None:
    """Wait until `web` has reached `db` again from every host, and `proxy` has tried again."""
    for host, docker in hosts.docker.items():
        for client, result in (("web", "pass"), ("proxy", "fail")):
            seen = len(probe_results(docker, client))
            hosts.net.until(
                lambda docker=docker, client=client, seen=seen: probe_results(docker, client)[seen:],
                lambda results, result=result: result in results,
                f"{client} on {host} has no probe with the result {result}",
                60,
            )


def python_in(hosts: DockerHosts, host: str, service: str, *args: str) -> AbstractContextManager[Popen[str]]:
    """Run Python in the network namespace of a service of the project."""
    docker = hosts.docker[host]
    netns = docker.run("inspect", "-f", "--net=/proc/{{.State.Pid}}/ns/net", docker.service("shop", service))
    return probes.run_in_background(hosts.net.lab, host, "nsenter", netns, sys.executable, "-ISc", *args)


@pytest.mark.needs("dockerd", "docker-compose")
def test_a_compose_project_keeps_its_policy_and_its_service(tmp_path: Path) -> None:
    """h1: web, proxy, steady      h2: db, web, proxy       the policy admits only `web` and `steady` to `db`

    The routers have a password. `steady` keeps one connection to a service IP, whose backend is `db`.
    """
    release, checkout, end = prepare_directories(tmp_path), Path.cwd(), tmp_path / "end"
    services = {**PROJECT["services"], "steady": PROJECT["services"]["web"]}
    (project := tmp_path / "compose.json").write_text(json.dumps({**PROJECT, "services": services}))
    (manifest := tmp_path / "db.json").write_text(json.dumps(policy("db", "db", ingress=[from_app("web")])))
    with ExitStack() as stack:
        with run_from(release):
            hosts = stack.enter_context(docker_hosts("composeup"))
            net, running = hosts.net, Controllers(hosts.net, tmp_path / "policies")
            stack.callback(running.stop)
            for host in HOSTS:
                running.start(host)
            hosts.docker["h2"].start_project("shop", project, "db")
            assert "is enforced on h1, h2" in net.weave("h1", "policy", "apply", str(manifest), "--watch=1")
            stack.enter_context(python_in(hosts, "h2", "db", probes.ECHO, str(ECHO_PORT)))
            service_ip = net.weave("h2", "service", "add", "store", str(ECHO_PORT), "--of=label:app=db").split()[0]
        hosts.docker["h1"].start_project("shop", project, "steady")
        for docker in hosts.docker.values():
            docker.start_project("shop", project, *CLIENTS)
        wait_for_further_probes(hosts)
        net.wait("h1", lambda report: "up" in [row["State"] for row in report["Services"][0]["Backends"]], "no backend")
        talk = stack.enter_context(python_in(hosts, "h1", "steady", TALK, service_ip, str(ECHO_PORT), str(end)))
        assert talk.stdout.readline() == "connected\n"
        for source, host in product((checkout, release), HOSTS):
            switch(running, host, source)
            wait_for_further_probes(hosts)
            hosts.docker[host].compose("shop", project, "restart", *CLIENTS)  # the new router attaches them
            wait_for_further_probes(hosts)
        end.touch()
        errors = talk.communicate(timeout=30)[1]
        assert talk.returncode == 0, f"the connection to the service broke: {errors}"
        denied = Counter(result for docker in hosts.docker.values() for result in probe_results(docker, "proxy"))
        print(f"denied probes: {denied['fail']} blocked, {denied['pass']} passed")
        assert not denied["pass"]
