"""A revoked host gets no connection and no packet through, with its own identity or with a new one.

h1 trusts the underlay ── encrypted ── h2
           plain VXLAN ╲              ╱ encrypted
                        h3, the stolen host
"""

import shutil
import signal
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from tests.lab.captures import capture_packets
from tests.lab.forking import ForkingLab
from tests.lab.world import LAB, PASSWORD, SECRET, TRUSTED, World, fresh, names_of
from weave.install import joining
from weave.lab import probes
from weave.lab.names import underlay_address
from weave.lab.state import LabState
from weave.mesh.handshake.reasons import RefusalReason

pytestmark = [*LAB, pytest.mark.compat]
NETWORK_RANGE = "--network-range=10.32.0.0/11"
REMAINING = ("h1", "h2")
FETCH_PASSWORD = f"import sys, {joining.__name__} as j; print(j.fetch_settings(*sys.argv[1:]).password)"


class IsolatedLab(ForkingLab):
    """A lab whose routers connect only to the peers in their options."""

    def _start_router(self, state: LabState, name: str, *, initial_peers: int) -> None:
        super()._start_router(replace(state, hosts={name: state.hosts[name]}), name, initial_peers=0)


@pytest.fixture
def net() -> Iterator[World]:
    with fresh("revocation") as made:
        for number, options in enumerate((TRUSTED, SECRET, TRUSTED), 1):
            made.lab.up(number, options=options)
        made.connected("h1", "h2", "h3")
        for number in (1, 2, 3):
            made.container(f"h{number}", f"c{number}")
        made.agreed("h1", "h2", "h3")
        yield made


def packets_from_c3(net: World, addresses: dict[str, str]) -> list[int]:
    """Ping from c3, and return how many of its packets arrive on the bridges of h1 and h2."""
    source = f"icmp and src {addresses['c3']}"
    with capture_packets(net.lab, "h1", "weave", source) as h1, capture_packets(net.lab, "h2", "weave", source) as h2:
        for target in (addresses["c1"], addresses["c2"], "10.47.255.255"):
            net.lab.execute("c3", "ping", "-b", "-c2", "-i0.1", "-W0.3", target)
    return [len(h1.lines), len(h2.lines)]


def assert_refused(net: World, reason: RefusalReason) -> None:
    """Wait until h3 shows the reason; then check that the remaining hosts know nothing of h3."""
    net.wait(
        "h3",
        lambda seen: any(reason.message in row["Info"] for row in seen["Router"]["Connections"]),
        f"does not show the reason {reason.name}",
    )
    for host in REMAINING:
        seen = net.report(host)
        assert {row["NickName"] for row in seen["Router"]["Peers"]} == set(REMAINING)
        assert "c3" not in names_of(seen)


def test_a_revoked_host_gets_no_connection_and_no_packet_through(net: World) -> None:
    addresses = names_of(net.report("h1"))
    for client, server in (("c3", "c1"), ("c3", "c2"), ("c1", "c2")):
        net.until(lambda pair=(client, addresses[server]): net.reaches(*pair), bool, f"{client} misses {server}")
    assert {row["NickName"]: row["Mode"] == "vxlan" for row in net.report("h3")["Links"]} == {"h1": True, "h2": False}
    assert all(packets_from_c3(net, addresses))
    net.weave("h2", "invite")

    with net.suspended("h3"):  # the datapath of h3 keeps its tunnels and keeps sending
        with probes.run_in_background(net.lab, "c1", "ping", "-i", "0.05", "-c", "60", addresses["c2"]) as ping:
            net.weave("h1", "revoke", "h3", "--yes")
            assert " 0% packet loss" in ping.communicate(timeout=60)[0]
        assert packets_from_c3(net, addresses) == [0, 0]
    assert_refused(net, RefusalReason.REVOKED_HERE)
    assert net.lab.client("h2").request_json("GET", "invite") == []
    assert "IPs taken over from h3" in net.weave("h1", "rmpeer", "h3")

    password = net.weave("h2", "password").strip()
    token = net.lab.client("h1").request("POST", "invite", accept="text/plain").text
    assert net.inside("h3", sys.executable, "-c", FETCH_PASSWORD, str(underlay_address(1)), token).split() == [password]
    assert password != PASSWORD
    assert password not in net.log("h1") + net.log("h2") + str(net.report("h1"))

    net.lab.kill("h2")
    net.lab.start("h2")  # with the old password
    net.lab.kill("h3", signal.SIGTERM)
    shutil.rmtree(net.state("h3"))
    net.state("h3").mkdir()
    net.lab.start("h3")  # with the old password, a new identity, and the tunnels of the old identity
    assert_refused(net, RefusalReason.PASSWORD_REPLACED)
    assert packets_from_c3(net, addresses) == [0, 0]

    net.lab.kill("h3")
    net.lab.start("h3", options=["--password", password])
    net.connected("h1", "h2", "h3")
    for host in REMAINING:  # new sessions need the new password in the tunnels of h1, which was not restarted
        net.wait(
            host,
            lambda seen: any(row["NickName"] == "h3" and (row["Quality"] or {}).get("RTTms") for row in seen["Links"]),
            "has no encrypted link to h3",
        )


def test_a_revoked_cluster_is_removed_and_the_other_clusters_get_the_new_password(tmp_path: Path) -> None:
    with fresh("revokecluster") as net:
        lab = IsolatedLab(net.lab.name)
        lab.up(1, options=[*SECRET, "--ipalloc-range=10.32.0.0/13", "--cluster-name=c1", NETWORK_RANGE])
        for number in (2, 3):
            own = [f"--ipalloc-range=10.{24 + 8 * number}.0.0/13"]
            lab.up(number, options=own)
            token, file = net.weave("h1", "cluster", "invite").split()[-1], tmp_path / f"password{number}"
            options = net.inside(
                f"h{number}",
                "sh",
                "-c",
                f"echo {token} | weave cluster join {underlay_address(1)} --name=c{number} --save-password={file}",
                timeout=60,
            ).split()
            lab.kill(f"h{number}", signal.SIGTERM)
            lab.start(f"h{number}", options=[*options, *own])
        addresses = {f"c{number}": net.container(f"h{number}", f"c{number}") for number in (1, 2, 3)}
        for client, server in (("c3", "c1"), ("c3", "c2"), ("c1", "c2")):
            net.until(lambda pair=(client, addresses[server]): net.reaches(*pair), bool, f"{client} misses {server}")
        assert all(packets_from_c3(net, addresses))

        with net.suspended("h3"):
            net.weave("h1", "revoke", "--cluster=c3", "--yes")
            assert packets_from_c3(net, addresses) == [0, 0]
        assert net.weave("h1", "password") == net.weave("h2", "password") != net.weave("h3", "password")
        assert net.reaches("c1", addresses["c2"])
        net.wait(
            "h2",
            lambda seen: (
                {row["Name"]: row["State"] for row in seen["Clusters"]}
                == {"c1": "connected", "c2": "local", "c3": "left"}
            ),
            "does not show that c3 has left",
        )
