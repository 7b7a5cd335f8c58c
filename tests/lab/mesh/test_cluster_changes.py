"""Running clusters get a name with one command, and stay joined during a rolling upgrade."""

import json
import signal
from contextlib import chdir
from pathlib import Path

import pytest

from tests.lab.releases import LAST_RELEASE, weave_release
from tests.lab.world import LAB, World, fresh
from weave.lab.names import underlay_address

pytestmark = [*LAB, pytest.mark.compat]
CONVERGE_S = 60
JOINED = ["--password=secret", "--network-range=10.32.0.0/11"]
WEST = [*JOINED, "--cluster-name=west", "--ipalloc-range=10.32.0.0/12"]
EAST = [*JOINED, "--cluster-name=east", "--ipalloc-range=10.48.0.0/13", f"--cluster-peer={underlay_address(1)}"]


def wait_for_clusters(net: World, host: str, **reachable_hosts: int) -> None:
    def clusters() -> list[tuple[str, int]]:
        rows = json.loads(net.lab.execute(host, "weave", "cluster", "ls", "--json").stdout or "[]")
        return sorted((row["Name"], row["ReachableHosts"]) for row in rows)

    expected = sorted(reachable_hosts.items())
    net.until(clusters, lambda rows: rows == expected, f"{host} does not list {expected}", CONVERGE_S)


def wait_until_reaches(net: World, host: str, client: str, name: str) -> None:
    def reaches() -> bool:
        addresses = net.lab.execute(host, "weave", "dns-lookup", name).stdout.split()
        return bool(addresses) and net.reaches(client, addresses[0])

    net.until(reaches, bool, f"{client} does not reach {name}", CONVERGE_S)


def test_one_command_names_all_hosts_of_a_running_network() -> None:
    with fresh("naming") as net:
        net.lab.up(3, options=["--password=secret"])
        net.container("h2", "web")
        net.lab.kill("h3", signal.SIGTERM)
        assert "must contain" in net.refused("h1", "cluster", "name", "west", "--network-range=10.32.0.0/12")

        assert "have not stored the change: h3" in net.lab.execute("h1", "weave", "cluster", "name", "west").stderr
        net.weave("h1", "cluster", "invite")
        net.lab.start("h3")
        wait_for_clusters(net, "h1", west=3)
        net.lab.up(4, options=[*EAST, "--ipalloc-init=consensus=1"])  # the lab lists the west hosts as its peers
        net.container("h4", "db")
        wait_until_reaches(net, "h2", "web", "db.east")

        assert "weave cluster leave" in net.refused("h2", "cluster", "name", "--undo")
        net.weave("h2", "cluster", "leave")
        net.until(lambda: "left" in net.weave("h4", "cluster", "ls"), bool, "west has not left")
        net.weave("h2", "cluster", "name", "--undo")
        assert net.report("h2")["Clusters"] == []
        for host in ("h1", "h3"):
            net.until(
                lambda host=host: net.lab.execute(host, "weave", "cluster", "ls").stderr,
                lambda error: "in no named cluster" in error,
                f"{host} keeps its name",
                CONVERGE_S,
            )


def test_clusters_stay_joined_during_a_rolling_upgrade(tmp_path: Path) -> None:
    def assert_joined() -> None:
        for host in ("h1", "h2", "h3", "h4"):
            wait_for_clusters(net, host, west=2, east=2)
        wait_until_reaches(net, "h2", "web", "db.east")
        wait_until_reaches(net, "h4", "db", "web.west")

    with fresh("joinedupgrade") as net:
        with chdir(weave_release(LAST_RELEASE, tmp_path)):  # `python -m` imports from the working directory first
            net.lab.up(2, options=WEST)
            net.lab.up(4, options=EAST)
        net.container("h2", "web")
        net.container("h4", "db")
        assert_joined()
        for host in ("h4", "h1", "h2", "h3"):
            assert Path(f"/proc/{net.pid(host)}/cwd").samefile(tmp_path)
            net.lab.kill(host, signal.SIGTERM)
            net.lab.start(host)
            assert_joined()
