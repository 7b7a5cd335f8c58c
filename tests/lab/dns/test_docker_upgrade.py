"""A Docker container loses no lookup in an upgrade, in a rollback, or in a crash of its router."""

import json
import signal
import sys
from pathlib import Path

import pytest

from tests.lab.datapath.sleeves import command_of
from tests.lab.dockerd import HOSTS, IMAGE, docker_hosts
from tests.lab.releases import LAST_RELEASE, run_from, weave_release
from tests.lab.world import LAB, World
from tests.scripts import read_script
from weave.lab import kernel, probes
from weave.lab.names import namespace

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.needs("dockerd", "docker"), pytest.mark.timeout(600)]


def count_dns_processes(net: World) -> int:
    return sum(b"dns_process" in command_of(pid) for pid in kernel.pids_in(namespace(net.lab.name, "h1")))


def replace_router(net: World, signal_number: int, source: Path) -> None:
    net.lab.kill("h1", signal_number)
    assert count_dns_processes(net)
    with run_from(source):
        net.lab.start("h1")
    net.connected(*HOSTS)
    markers = net.lab.socket("h1").parent
    net.until(
        lambda: (count_dns_processes(net), len([*markers.glob("*-dns-standby.*")])),
        (1, 1).__eq__,
        "the router does not take over",
    )


def test_no_lookup_is_lost_and_no_process_is_left(tmp_path: Path) -> None:
    release, checkout, end = weave_release(LAST_RELEASE, tmp_path), Path.cwd(), tmp_path / "end"
    with docker_hosts("dnsupgrade") as hosts:
        net = hosts.net
        for docker, name in zip(hosts.docker.values(), ("web", "db"), strict=True):
            docker.create_network("app", "--subnet=10.40.9.0/24")
            docker.run("run", "-d", f"--name={name}", "--stop-signal=KILL", "--network=app", IMAGE, "sleep", "600")
        address = hosts.docker["h2"].run("inspect", "-f", "{{.NetworkSettings.Networks.app.IPAddress}}", "db")
        netns = hosts.docker["h1"].run("inspect", "-f", "--net=/proc/{{.State.Pid}}/ns/net", "web")
        client = ("nsenter", netns, sys.executable, "-ISc", read_script("dns/resolve_until"), "db", address, str(end))
        with probes.run_in_background(net.lab, "h1", *client) as lookups:
            assert lookups.stdout.readline() == "ready\n"
            replace_router(net, signal.SIGKILL, checkout)
            replace_router(net, signal.SIGTERM, release)
            replace_router(net, signal.SIGTERM, checkout)
            end.touch()
            outcomes = json.loads(lookups.communicate(timeout=60)[0])
        print(outcomes)
        assert list(outcomes) == ["right"]
        net.weave("h1", "stop")
        assert count_dns_processes(net) == 0
        assert list(net.lab.socket("h1").parent.glob("*-dns*")) == []
        assert "Traceback" not in net.log("h1")
