"""The network survives the loss of its first host, or of that host's state."""

import pytest

from tests.lab.world import LAB, TRUSTED, World, world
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
