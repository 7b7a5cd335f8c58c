"""A rolling upgrade from the last release without a policy set, and the documented rollback, pass no denied probe."""

import json
import signal
from collections import Counter
from contextlib import ExitStack, chdir
from itertools import product
from pathlib import Path

import pytest

from tests.lab.dockerd import DockerHosts, docker_hosts
from tests.lab.policy import Controllers, from_app, policy
from tests.lab.releases import weave_release
from tests.lab.runtimes.shop import PROJECT, probe_results
from tests.lab.traffic import talking
from tests.lab.world import LAB, TRUSTED, fresh
from weave.lab import probes

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.timeout(600)]
RELEASE = "66ec85b"
HOSTS = ("h1", "h2")
CLIENTS = ("web", "proxy")


def switch(running: Controllers, host: str, source: Path) -> None:
    """Restart the router and `weave-npc` of a host from another source, as an installation does."""
    running.world.lab.kill(host, signal.SIGTERM)
    running.kill(host)
    with chdir(source):  # `python -m` imports from the working directory first
        running.world.lab.start(host)
        running.start(host)
    running.world.connected(*HOSTS)


def test_policies_stay_in_force_during_an_upgrade_and_a_rollback(tmp_path: Path) -> None:
    """h1: a, job      h2: b       the policy `b` admits only `a`"""
    for name in ("release", *HOSTS):
        (tmp_path / name).mkdir()
    release, checkout = weave_release(RELEASE, tmp_path / "release"), Path.cwd()
    for directory in (tmp_path, *(tmp_path / host for host in HOSTS)):
        (directory / "b.json").write_text(json.dumps(policy("b", "b", ingress=[from_app("a")])))
    apply = ("policy", "apply", str(tmp_path / "b.json"), "--watch=1")
    with fresh("setup") as net:
        hosts = {host: Controllers(net, tmp_path / host) for host in HOSTS}
        try:
            with chdir(release):
                net.lab.up(len(HOSTS), options=TRUSTED)
                for host, name in (("h1", "a"), ("h1", "job"), ("h2", "b")):
                    server = net.container(host, name, "--label", f"app={name}")
                for host in HOSTS:
                    hosts[host].start(host)
            net.until(lambda: net.reaches("a", server), bool, "the allowed client is blocked")
            with talking(net, "b"), probes.run_in_background(net.lab, "job", "ping", "-qi0.02", server) as denied:
                switch(hosts["h1"], "h1", checkout)
                assert "the router on h2 is too old" in net.lab.execute("h1", "weave", *apply).stderr
                switch(hosts["h2"], "h2", checkout)
                for host in HOSTS:
                    assert "is enforced on h1, h2" in net.weave(host, *apply)
                    assert not any((tmp_path / host).iterdir())
                for host in HOSTS:
                    (tmp_path / host / "network.yaml").write_text(net.weave(host, "policy", "get"))
                    hosts[host].until(host, lambda status: status["policies"] == 2, "does not load the export")
                switch(hosts["h2"], "h2", release)
                net.wait("h1", lambda report: "h2 is too old" in str(report["Router"]["Warnings"]), "has no finding")
                net.weave("h1", "policy", "rm", "--all")
                switch(hosts["h1"], "h1", release)
                denied.send_signal(signal.SIGINT)
                assert ", 0 received" in denied.communicate()[0]
            assert not [host for host in HOSTS if "Traceback" in net.log(host) or "entries refused" in net.log(host)]
        finally:
            for running in hosts.values():
                running.stop()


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


@pytest.mark.variant
@pytest.mark.needs("dockerd", "docker-compose")
def test_file_policies_protect_a_compose_project_during_an_upgrade_and_a_rollback(tmp_path: Path) -> None:
    """h1: web, proxy      h2: db, web, proxy       the policy file of each host admits only `web` to `db`"""
    for name in ("release", "policies"):
        (tmp_path / name).mkdir()
    release, checkout = weave_release(RELEASE, tmp_path / "release"), Path.cwd()
    (project := tmp_path / "compose.json").write_text(json.dumps(PROJECT))
    (tmp_path / "policies" / "db.json").write_text(json.dumps(policy("db", "db", ingress=[from_app("web")])))
    with ExitStack() as stack:
        with chdir(release):
            hosts = stack.enter_context(docker_hosts("composeup"))
            running = Controllers(hosts.net, tmp_path / "policies")
            stack.callback(running.stop)
            for host in HOSTS:
                running.start(host)
        hosts.docker["h2"].start_project("shop", project, "db")
        running.until("h2", lambda status: status["local_pods"], "has no rules for `db`")
        for docker in hosts.docker.values():
            docker.start_project("shop", project, *CLIENTS)
        wait_for_further_probes(hosts)
        for source, host in product((checkout, release), HOSTS):
            switch(running, host, source)
            wait_for_further_probes(hosts)
            hosts.docker[host].compose("shop", project, "restart", *CLIENTS)  # the new router attaches them
            wait_for_further_probes(hosts)
        denied = Counter(result for docker in hosts.docker.values() for result in probe_results(docker, "proxy"))
        print(f"denied probes: {denied['fail']} blocked, {denied['pass']} passed")
        assert not denied["pass"]
