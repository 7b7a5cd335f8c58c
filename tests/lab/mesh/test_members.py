"""Routers with a members file and no password, as on Kubernetes."""

import signal
import sys
from contextlib import chdir
from pathlib import Path

import pytest

from tests.lab.releases import LAST_RELEASE, weave_release
from tests.lab.traffic import talking
from tests.lab.world import LAB, World, fresh
from weave.api.members import Member, encode_members
from weave.kube.node.files import write_file
from weave.lab import kernel, probes
from weave.lab.names import underlay_address

pytestmark = [*LAB, pytest.mark.timeout(600)]
NODES = ("h1", "h2", "h3")
GUEST = "h4"


def stop_and_identify(net: World, host: str) -> Member:
    """Stop a router, and read its identity as `weave-kube router` does."""
    net.lab.kill(host, signal.SIGTERM)
    peer, key = kernel.run(sys.executable, "-m", "weave.router.identify", str(net.state(host))).split()
    return Member(host, peer, key, (str(underlay_address(int(host[1:]))),))


def findings(net: World, host: str) -> str:
    return "\n".join(net.report(host)["Router"]["Warnings"])


def wait_for_refusal(net: World, host: str, other: str) -> None:
    net.weave(other, "connect", str(underlay_address(int(host[1:]))))
    net.wait(host, lambda report: report["Router"]["Refused"].get("not_a_member"), f"does not refuse {other}")
    assert other not in probes.connected_peers(net.report(host))


@pytest.mark.compat
def test_a_rolling_upgrade_closes_an_open_mesh_and_a_rollback_breaks_no_stream(tmp_path: Path) -> None:
    release, file = weave_release(LAST_RELEASE, tmp_path), tmp_path / "members.json"
    with fresh("members") as net:
        with chdir(release):  # `python -m` imports from the working directory first
            net.lab.up(4, options=("--no-password",))
            net.connected(*NODES, GUEST)
            ips = {name: net.container(host, name) for host, name in zip((*NODES, GUEST), "abcg", strict=True)}
        net.until(lambda: [net.reaches(name, ips["a"]) for name in "bcg"], all, "the open mesh does not work")
        members = {
            host: Member(host, net.report(host)["Router"]["Name"], "", (str(underlay_address(number)),))
            for number, host in enumerate(NODES, 1)
        }
        with talking(net, "b", "c"):
            for host in NODES:
                members[host] = stop_and_identify(net, host)
                write_file(file, encode_members(members.values()), 0o600)
                net.lab.start(host, options=(f"--members-file={file}",))
                net.connected(*NODES)
                wait_for_refusal(net, host, GUEST)
                if host == "h1":
                    assert not net.reaches("g", ips["a"]), "the guest reaches a closed node through its old FDB entries"
                    check = net.lab.execute("h1", "weave", "check", timeout=120)
                    assert check.returncode == 1
                    assert all(f"the router of {old} lets any machine join" in check.stdout for old in ("h2", "h3"))
            net.until(lambda: findings(net, "h1"), lambda text: "any machine" not in text, "an open router is reported")
            assert not any(net.reaches("g", ips[name]) for name in "abc")
            for host in NODES:
                net.lab.kill(host, signal.SIGTERM)
                with chdir(release):
                    net.lab.start(host, options=("--no-password",))
                net.connected(*NODES)
                net.until(lambda: [net.reaches(name, ips["a"]) for name in "bc"], all, "the rollback breaks a link")
        assert not [host for host in NODES if "Traceback" in net.log(host)]


def test_routers_follow_the_file_and_admit_no_peer_without_it(tmp_path: Path) -> None:
    file = tmp_path / "members.json"
    with fresh("listed") as net:
        net.lab.up(3, options=(f"--members-file={file}",))
        wait_for_refusal(net, "h1", "h2")
        assert "admits no peer" in findings(net, "h1")
        members = [stop_and_identify(net, host) for host in NODES]
        for host in NODES:
            net.lab.start(host)
        write_file(file, encode_members(members), 0o600)
        net.connected(*NODES)
        ips = {name: net.container(host, name) for host, name in zip(NODES, "abc", strict=True)}
        net.until(lambda: [net.reaches(name, ips["a"]) for name in "bc"], all, "the members do not reach each other")
        write_file(file, encode_members(members[:2]), 0o600)
        net.until(lambda: net.reaches("c", ips["a"]), lambda is_open: not is_open, "a removed member keeps its link")
        assert probes.connected_peers(net.report("h1")) == {"h2"}
        assert net.reaches("b", ips["a"])
