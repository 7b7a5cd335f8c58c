"""The network survives the loss of its first host, or of that host's state, and an upgrade from the last release."""

import signal
from contextlib import chdir
from pathlib import Path

import pytest

from tests.lab.releases import weave_release
from tests.lab.world import LAB, TRUSTED, World, fresh, own_name, world
from weave.lab.names import underlay_address
from weave.lab.state import LabState

pytestmark = [*LAB, pytest.mark.compat]
HOSTS = ("h1", "h2", "h3")


@pytest.fixture
def first_host(monkeypatch: pytest.MonkeyPatch) -> None:
    """Configure the peers as docs/install.md does: h1 has none, and the other hosts have only h1."""
    monkeypatch.setattr(LabState, "peers_of", lambda state, name: [] if name == "h1" else [state.hosts["h1"]])


def lose_state(net: World, host: str) -> None:
    net.lab.kill(host)
    for path in net.state(host).glob("weave.db*"):
        path.unlink()


@pytest.mark.usefixtures("first_host")
def test_hosts_that_know_only_the_first_host_reconnect_without_it() -> None:
    with world("powercut") as net:
        for host in ("h2", "h3"):
            assert net.report(host)["Router"]["Targets"] == [str(underlay_address(1))]
        net.agreed(*HOSTS)
        for host in HOSTS:
            net.lab.reboot(host, start=False)
        for host in ("h2", "h3"):
            net.lab.start(host)
        net.connected("h2", "h3")


@pytest.mark.usefixtures("first_host")
def test_first_host_that_lost_its_state_waits_for_its_network() -> None:
    with world("loststate", 2) as net:
        taken = net.container("h2", "db")
        net.lab.kill("h2")
        lose_state(net, "h1")
        for _ in range(2):
            net.lab.start("h1")
            ipam = net.report("h1")["IPAM"]
            assert ipam["Code"] == "awaiting-network"
            assert "the bridge weave" in ipam["Status"]
            assert "--ipalloc-init consensus=1" in net.weave("h1", "status")
            net.lab.kill("h1")
        for host in ("h1", "h2"):
            net.lab.start(host)
        assert net.container("h1", "web") != taken
        assert not any(net.report(host)["IPAM"]["Conflicts"] for host in ("h1", "h2"))

        net.lab.kill("h2")
        lose_state(net, "h1")
        net.lab.start("h1", options=[*TRUSTED, "--ipalloc-init=consensus=1"])
        assert net.container("h1", "alone")


def test_rolling_upgrade_from_the_last_release_and_back(tmp_path: Path) -> None:
    release = weave_release("8397dc9", tmp_path)
    with fresh("rolling") as net:
        with chdir(release):  # `python -m` imports from the working directory first
            net.lab.up(len(HOSTS), options=TRUSTED)
        net.connected(*HOSTS)
        addresses = [net.container(host, f"web-{host}", "--label=app=web") for host in HOSTS]
        net.weave("h3", "service", "add", "shop", "80", "--of=label:app=web")
        names = [own_name(net.report(host)) for host in HOSTS]
        for source in (Path.cwd(), release):
            for host in HOSTS:
                net.lab.kill(host, signal.SIGTERM)
                with chdir(source):
                    net.lab.start(host)
                assert ("Code" in net.report(host)["IPAM"]) == (source != release)
                net.connected(*HOSTS)
                addresses.append(net.container(host, f"c{len(addresses)}"))
                net.until(
                    lambda: [net.reaches("web-h1", address) for address in addresses[1:]],
                    all,
                    "web-h1 does not reach every container",
                )
                assert "shop" in net.weave(host, "service", "ls")
        assert len(set(addresses)) == len(addresses)
        assert [own_name(net.report(host)) for host in HOSTS] == names
