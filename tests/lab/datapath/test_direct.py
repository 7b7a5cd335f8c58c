"""IP packets between containers leave VXLAN where both hosts allow it, and return to it when they are lost.

c1 ── h1 ════ underlay 198.51.100.0/24 ════ h2 ── c2        both with --direct-subnets and both families
"""

import re
import signal
import struct
import sys
from collections.abc import Iterator
from ipaddress import ip_address

import pytest

from tests.lab.captures import capture_packets
from tests.lab.world import LAB, World, world
from tests.scripts import read_script
from weave.lab import kernel, probes
from weave.lab.names import SWITCH, UNDERLAY, namespace, underlay_mac
from weave.model.addresses import mac_bytes
from weave.nft.hooks import DIRECT
from weave.system.checksum import with_checksum

pytestmark = LAB

RANGES = "10.32.0.0/12,fd00:77::/64"
PING_ENDS_S = 10.0
FAILS_S, RETURNS_S = 30.0, 60.0
"""Four probes are lost; a path that failed is tried again after 10 s, then 20 s."""
BLOCK = """
table bridge blocked {
  chain forward { type filter hook forward priority 0; ip saddr 10.32.0.0/12 drop; ip6 saddr fd00:77::/64 drop; }
}
"""


LISTEN = read_script("udp/receive_one")
SEND = read_script("packets/send_frame")


@pytest.fixture(scope="module")
def net() -> Iterator[World]:
    with world("direct", 2, (f"--direct-subnets={UNDERLAY}", f"--ipalloc-range={RANGES}")) as made:
        for number in (1, 2):
            made.container(f"h{number}", f"c{number}")
        yield made


def wait_for_mode(net: World, mode: str, deadline_s: float = RETURNS_S) -> None:
    for host in ("h1", "h2"):
        net.wait(
            host, lambda seen: [row["Mode"] for row in seen["Links"]] == [mode], f"has no link by {mode}", deadline_s
        )


def addresses(net: World, host: str) -> list[str]:
    """Return the addresses of the container of a host."""
    [found] = [
        row["Addresses"]
        for row in net.report(host)["Endpoints"]
        if row["Local"] and row["ContainerID"] != "weave:expose"
    ]
    return [address.partition("/")[0] for address in found]


def is_announced(net: World, host: str) -> bool:
    """Say whether a host sends directly to the container of the other one, by both families."""
    return (
        len(
            re.findall(
                "goto to-",
                "".join(
                    kernel.run(
                        *kernel.inside(namespace(net.lab.name, host), "nft", "list", "map", *str(DIRECT).split(), name)
                    )
                    for name in ("remote4", "remote6")
                ),
            )
        )
        == 2
    )


def use_direct(net: World) -> None:
    """Wait until both containers send directly to each other."""
    wait_for_mode(net, "direct")
    for host in ("h1", "h2"):
        net.until(
            lambda host=host: is_announced(net, host),
            bool,  # type: ignore[misc]
            f"{host} does not send directly to the other container",
        )


def test_only_ip_packets_are_routed_without_encapsulation(net: World) -> None:
    use_direct(net)
    with capture_packets(net.lab, "h1", "eth0", "udp port 6784 or icmp or icmp6") as seen:
        for address in addresses(net, "h2"):
            output = net.inside("c1", "ping", "-c3", "-i0.2", "-s1400", address)
            assert "3 received" in output
            assert "ttl=64" in output
        net.lab.execute("c1", "ping", "-b", "-c1", "-w1", "10.47.255.255")
    pings = [line for line in seen.lines if "echo re" in line and "10.47.255.255" not in line]
    assert len([line for line in pings if "VXLAN" not in line]) == 12, seen.lines
    assert "VXLAN" in "".join(seen.lines), "the broadcast did not leave by VXLAN"


def test_packets_are_accepted_only_from_the_peer_host(net: World) -> None:
    use_direct(net)
    [here, _], [there, _] = addresses(net, "h1"), addresses(net, "h2")
    with probes.run_in_background(net.lab, "c1", sys.executable, "-ISuc", LISTEN) as listener:
        assert listener.stdout is not None
        assert listener.stdout.readline() == "ready\n"
        for number, word in ((3, b"stranger"), (2, b"neighbour")):
            udp = struct.pack(">HHHH", 5555, 5555, 8 + len(word), 0) + word
            ip = with_checksum(
                struct.pack(
                    ">BBHHHBBH4s4s",
                    0x45,
                    0,
                    20 + len(udp),
                    0,
                    0,
                    64,
                    17,
                    0,
                    ip_address(there).packed,
                    ip_address(here).packed,
                ),
                offset=10,
            )
            frame = mac_bytes(underlay_mac(1)) + mac_bytes(underlay_mac(number)) + b"\x08\x00" + ip + udp
            kernel.run(*kernel.inside(namespace(net.lab.name, SWITCH), sys.executable, "-ISc", SEND, "h1", frame.hex()))
        assert listener.stdout.readline() == "neighbour\n"


def test_a_killed_router_interrupts_nothing(net: World) -> None:
    use_direct(net)
    [address, _] = addresses(net, "h2")
    with probes.run_in_background(net.lab, "c1", "ping", "-i0.05", "-c10000", address) as ping:
        net.lab.kill("h2")
        net.lab.start("h2")
        wait_for_mode(net, "direct")
        ping.send_signal(signal.SIGINT)
        output, _ = ping.communicate(timeout=PING_ENDS_S)
    assert " 0% packet loss" in output, output[-300:]


def test_packet_loss_causes_fallback_to_vxlan(net: World) -> None:
    wait_for_mode(net, "direct")
    switch = namespace(net.lab.name, SWITCH)
    kernel.run(*kernel.inside(switch, "nft", BLOCK))
    try:
        wait_for_mode(net, "vxlan", FAILS_S)
        for address in addresses(net, "h2"):
            assert net.reaches("c1", address)
        [link] = net.report("h1")["Links"]
        assert re.search("not direct: .*answered", link["Reason"]), link["Reason"]
    finally:
        kernel.run(*kernel.inside(switch, "nft", "delete table bridge blocked"))


def test_a_router_without_the_option_removes_all_rules(net: World) -> None:
    host = namespace(net.lab.name, "h2")
    assert "weave-direct" in kernel.run("ip", "-n", host, "link")
    net.lab.kill("h2")
    net.lab.start("h2", options=(f"--ipalloc-range={RANGES}",))
    net.until(
        lambda: kernel.run("ip", "-n", host, "link"), lambda seen: "weave-direct" not in seen, "h2 keeps the devices"
    )
    assert str(DIRECT) not in kernel.run(*kernel.inside(host, "nft", "list", "tables"))
    net.wait(
        "h1",
        lambda seen: seen["Links"][0]["Reason"].endswith("not direct: that host has no --direct-subnets"),
        "does not say why the link is not direct",
    )
