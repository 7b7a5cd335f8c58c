"""The network survives the loss of its first host, or of that host's state."""

import pytest

from tests.lab.world import LAB, TRUSTED, World, names_of, world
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


def rebuild(net: World, host: str, *options: str) -> None:
    """Start a host without any trace of its earlier router, behind a cut link."""
    net.lab.reboot(host, start=False)
    for path in net.state(host).glob("weave.db*"):
        path.unlink()
    net.lab.cut(host, "h2")
    net.lab.start(host, options=[*TRUSTED, *options])


@pytest.mark.usefixtures("first_host")
def test_rebuilt_first_host_joins_its_network_and_the_old_peer_is_removed() -> None:
    with world("rebuilt", 2) as net:
        net.container("h1", "old", "10.36.0.8/12")
        taken = net.container("h2", "db", "10.36.0.9/12")
        net.weave("h1", "dns", "add", "192.0.2.9", "-h", "printer")
        service_ip = net.weave("h1", "service", "add", "shop", "80", "--of=db").split()[0]
        net.wait("h2", lambda seen: "shop" in names_of(seen), "lacks the service")
        rebuild(net, "h1")
        kept = net.container("h1", "web", "10.36.0.20/12")  # h2's bridge may have the first IP of the range
        for name, address in (("twin", taken), ("shadow", service_ip)):
            net.container("h1", name, f"{address}/12")

        net.lab.heal()
        net.weave("h2", "connect", str(underlay_address(1)))  # ends the backoff
        warnings = net.wait("h1", lambda seen: str(seen).count("address-lost") == 2, "has not named both containers")
        assert f"has lost {taken}" in str(warnings)
        assert taken not in net.inside("twin", "ip", "address")
        net.until(lambda: net.reaches("db", kept), bool, "the container with a free IP is not reached")

        net.weave("h2", "service", "rm", "shop")  # each host reports itself as the origin of this name
        net.weave("h2", "rmpeer", "h1")
        view = net.agreed("h1", "h2")
        assert len(view["peers"]) == 2
        assert "old" not in str(view["names"]) + str(view["endpoints"])
        net.wait("h1", lambda seen: not seen["IPAM"]["Conflicts"], "has not claimed its addresses")
        assert net.weave("h1", "dns", "lookup", "printer").split() == ["192.0.2.9"]
        net.weave("h2", "dns", "rm", "192.0.2.9", "-h", "printer")
        net.wait("h1", lambda seen: "printer" not in names_of(seen), "still has the removed name")

        rebuild(net, "h1", "--rejoin")
        assert net.report("h1")["IPAM"]["Code"] == "awaiting-network"
        net.lab.heal()
        net.weave("h2", "connect", str(underlay_address(1)))
        assert net.container("h1", "again") != taken
        assert not [host for host in ("h1", "h2") if "Traceback" in net.log(host)]


@pytest.mark.usefixtures("first_host")
def test_a_network_refuses_a_configured_peer_of_another_network() -> None:
    with world("twonets", 2) as net:
        net.container("h2", "db")
        rebuild(net, "h1")
        net.lab.up(3, options=TRUSTED)
        net.container("h3", "web")

        net.lab.heal()
        for dialler, dialled in (("h2", 1), ("h1", 2)):
            net.weave(dialler, "connect", str(underlay_address(dialled)))
            net.wait(
                dialler, lambda seen: "different networks" in str(seen["Router"]["Connections"]), "names no reason"
            )
        assert "web" not in str(net.report("h2")["Endpoints"])
        assert "db" not in names_of(net.report("h1"))
