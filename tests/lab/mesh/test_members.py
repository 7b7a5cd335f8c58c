"""Routers with a members file and no password, as on Kubernetes."""

import signal
import subprocess
from collections.abc import Mapping
from contextlib import chdir
from dataclasses import replace
from itertools import combinations
from pathlib import Path

import pytest

from tests.lab.captures import capture_packets
from tests.lab.members import stop_and_identify
from tests.lab.releases import LAST_RELEASE, weave_release
from tests.lab.stock import encrypted_link_mode
from tests.lab.traffic import talking
from tests.lab.world import LAB, World, fresh, sleeve_only
from tests.scripts import read_script
from weave.api.members import encode_members
from weave.api.report import MODE_SLEEVE, MODE_VXLAN
from weave.ipam.limits import SYNC_GRACE_S
from weave.ipam.status import ISOLATED
from weave.kube.node.files import write_file
from weave.lab import probes
from weave.lab.names import UNDERLAY, underlay_address

pytestmark = [*LAB, pytest.mark.timeout(600)]
NODES = ("h1", "h2", "h3")
GUEST = "h4"
FORGE = read_script("packets/forged_vxlan")


def findings(net: World, host: str) -> str:
    return "\n".join(net.report(host)["Router"]["Warnings"])


def wait_for_refusal(net: World, host: str, other: str) -> None:
    net.weave(other, "connect", str(underlay_address(int(host[1:]))))
    net.wait(host, lambda report: report["Router"]["Refused"].get("not_a_member"), f"does not refuse {other}")
    assert other not in probes.connected_peers(net.report(host))


def count_forged_frames(net: World) -> int:
    """Have the guest send VXLAN with the source IP of h2, and return how many frames reach the bridge of h1."""
    with capture_packets(net.lab, "h1", "weave", "arp") as seen:
        net.python(GUEST, FORGE, str(underlay_address(1)), str(underlay_address(2)))
    return sum("10.47.0.1" in line for line in seen.lines)


def assert_encrypted(net: World, ips: Mapping[str, str], mode: str) -> None:
    for host, other in combinations(NODES, 2):
        net.wait_for_link(host, other, mode)
    net.until(lambda: count_forged_frames(net), lambda count: count == 0, "h1 accepts forged VXLAN")
    with capture_packets(net.lab, "h2", "eth0", f"udp port 6784 and not host {underlay_address(4)}") as seen:
        for name in "ac":
            net.inside(name, "ping", "-c1", "-w5", "-s", "1422", ips["b"])  # the MTU of the open mesh
    assert seen.lines == []


@pytest.mark.compat
@pytest.mark.parametrize("is_blocked", [False, True], ids=["open-ports", "blocked-tunnels"])
def test_members_stay_closed_and_encrypted_in_a_rollout(is_blocked: bool, tmp_path: Path) -> None:
    release, file = weave_release(LAST_RELEASE, tmp_path), tmp_path / "members.json"
    mode = MODE_SLEEVE if is_blocked else encrypted_link_mode()
    with (sleeve_only if is_blocked else fresh)("members") as net:
        with chdir(release):  # `python -m` imports from the working directory first
            net.lab.up(4, options=("--no-password",))
            net.connected(*NODES, GUEST)
            ips = {name: net.container(host, name) for host, name in zip((*NODES, GUEST), "abcg", strict=True)}
            net.until(lambda: [net.reaches(name, ips["a"]) for name in "bcg"], all, "the open mesh does not work")
            assert count_forged_frames(net) > 0, "the forged frames do not even reach an open router"
            write_file(file, encode_members(stop_and_identify(net.lab, host) for host in NODES), 0o600)
            for host in NODES:
                net.lab.start(host, options=(f"--members-file={file}",))
        net.connected(*NODES)
        with talking(net, "b", "c"):
            for source in (Path.cwd(), release):
                for host in NODES:
                    net.lab.kill(host, signal.SIGTERM)
                    with chdir(source):
                        net.lab.start(host, options=(f"--members-file={file}",))
                    net.connected(*NODES)
                    wait_for_refusal(net, host, GUEST)
                    net.until(lambda: [net.reaches(name, ips["a"]) for name in "bc"], all, "a restart breaks a link")
                    assert not any("any machine" in findings(net, node) for node in NODES)
                assert_encrypted(net, ips, mode)
                assert not any(net.reaches("g", ips[name]) for name in "abc")
        assert not [host for host in NODES if "Traceback" in net.log(host)]


@pytest.mark.parametrize("option", [f"--trusted-subnets={UNDERLAY}", "--no-password"])
def test_an_option_keeps_plain_vxlan_between_members(option: str, tmp_path: Path) -> None:
    file = tmp_path / "members.json"
    with fresh("plain") as net:
        net.lab.up(3, options=(f"--members-file={file}", option))
        write_file(file, encode_members(stop_and_identify(net.lab, host) for host in ("h1", "h2")), 0o600)
        for host in ("h1", "h2"):
            net.lab.start(host)
        net.wait_for_link("h1", "h2", MODE_VXLAN)
        wait_for_refusal(net, "h1", "h3")


def test_routers_follow_the_file_and_admit_no_peer_without_it(tmp_path: Path) -> None:
    file = tmp_path / "members.json"
    with fresh("listed") as net:
        net.lab.up(3, options=(f"--members-file={file}",))
        wait_for_refusal(net, "h1", "h2")
        assert "admits no peer" in findings(net, "h1")
        members = [stop_and_identify(net.lab, host) for host in NODES]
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
        assert "admits only its nodes" in net.refused("h1", "invite")


def test_a_restarted_router_with_a_password_assigns_no_ip_while_an_unreachable_node_is_ready(tmp_path: Path) -> None:
    file = tmp_path / "members.json"
    with fresh("ready") as net:
        net.lab.up(2, options=(f"--members-file={file}", "--password=the password of the cluster"))
        net.container("h1", "a")
        members = [stop_and_identify(net.lab, host) for host in ("h1", "h2")]
        write_file(file, encode_members(replace(member, is_ready=True) for member in members), 0o600)
        net.lab.start("h1")
        with net.box("h1", "b") as box, probes.run_in_background(net.lab, "h1", "weave", "attach", box.netns) as attach:
            net.wait("h1", lambda report: report["IPAM"]["Status"] == ISOLATED, "does not wait for h2")
            with pytest.raises(subprocess.TimeoutExpired):
                attach.wait(SYNC_GRACE_S + 1)
            write_file(file, encode_members(members), 0o600)
            assert attach.communicate(timeout=30)[0].strip()
