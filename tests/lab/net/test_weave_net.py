"""The removal of Weave Net's kernel state, beside similar state of other programs."""

import os
import subprocess
import sys
from collections.abc import Iterator

import pytest

from tests.lab.net.hosts import LAB, Place
from tests.testbed.weave_net import kernel_state_command
from weave.net.host.namespace import new_namespace

pytestmark = [*LAB, pytest.mark.needs("ipset")]
LOCAL, PEER = "192.0.2.1", "192.0.2.2"
FOREIGN_STATE = f"""
ip link add vxlan-4789 type vxlan external dstport 4789
ip link add vethweb type veth peer name vethwest
$0 -N WEAVE-AUDIT
$0 -A FORWARD -o weave -j WEAVE-AUDIT
$0 -A FORWARD -s 203.0.113.0/24 -o weave -j DROP
$0 -A FORWARD -i weave ! -o weave -j ACCEPT
ip xfrm policy add src {LOCAL} dst {PEER} proto udp dir out tmpl proto esp spi 8192
ip xfrm policy add dst 10.0.0.0/8 dir out mark 0x20000 mask 0x20000 tmpl src {LOCAL} dst {PEER} proto esp mode tunnel
ip xfrm state add src {LOCAL} dst {PEER} proto esp spi 8192 aead 'rfc4106(gcm(aes))' 0x{"1" * 72} 128 || true
ipset create weave-admins hash:ip || true
"""
"""The last two commands need features that some test kernels lack."""
SNAPSHOT = "ip -brief link; $0-save | grep -E '^(-A|:WEAVE)'; ip xfrm policy; ip xfrm state; ipset list -name || true"
REMOVE = """
import trio
from weave.net.weave_net.detection import read_leftovers
from weave.net.weave_net.removal import remove_leftovers
leftovers = trio.run(read_leftovers)
trio.run(lambda: remove_leftovers(leftovers, keep_accept_rules=False))
assert trio.run(read_leftovers) is None
"""


@pytest.fixture
def place() -> Iterator[Place]:
    descriptor = new_namespace()
    yield Place(descriptor)
    os.close(descriptor)


def run(place: Place, *argv: str) -> str:
    return subprocess.run(place.command(*argv), stdout=subprocess.PIPE, text=True, check=True).stdout


@pytest.mark.parametrize("iptables", ["iptables-nft", "iptables-legacy"])
def test_only_the_state_of_weave_net_is_removed(place: Place, iptables: str) -> None:
    run(place, "sh", "-ec", FOREIGN_STATE, iptables)
    before = run(place, "sh", "-c", SNAPSHOT, iptables)
    run(place, *kernel_state_command(iptables, "10.32.0.1/12", LOCAL, PEER))
    for veth in ("vethwepl1a2b3c4", "vethwepl4711", "vethwl0123abcde"):  # of CNI, `weave attach` and the Docker plugin
        run(place, "ip", "link", "add", veth, "master", "weave", "type", "veth")
    print(run(place, "sh", "-c", SNAPSHOT, iptables))
    run(place, sys.executable, "-c", REMOVE)
    assert run(place, "sh", "-c", SNAPSHOT, iptables) == before
