"""Send untracked packets through the rules of random clusters, and compare the kernel with the interpreter.

python -m tests.lab.policy_untracked      runs in a namespace; exit status 0 if all verdicts agree

TUN `in` ──► notrack ──► forward hook ──► TUN `out`
"""

import fcntl
import os
import struct
import subprocess
from collections import Counter
from functools import partial

import trio
from hypothesis import HealthCheck, Phase, given, settings

from tests.conformance.policy.runner import passes
from tests.unit.npc.random_clusters import PORTS, clusters, mixed_origin_clusters
from tests.unit.npc.ruleset.packets import packets
from weave.npc.kernel.enforcer import RulesetEnforcer, RulesetEnforcerOptions
from weave.npc.kernel.netlink import PolicyNetlink
from weave.npc.policy.model import ECHO_REQUEST, ClusterSnapshot, Protocol
from weave.npc.ruleset.compiler import LocalPods, RulesetCompiler
from weave.npc.ruleset.interpreter import NewConnectionPacket
from weave.npc.ruleset.model import PolicyRuleset
from weave.npc.ruleset.requests import strip_http_rules
from weave.system.checksum import with_checksum

TUNSETIFF = 0x400454CA
IFF_TUN_NO_PI = 0x1001
NUMBERS = {Protocol.TCP: 6, Protocol.UDP: 17, Protocol.SCTP: 132}
SETUP = """
sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.in.rp_filter=0
ip link set dev in up
ip link set dev out up
ip route add default dev out
ip -6 route add default dev out
nft 'add table inet raw; add chain inet raw early { type filter hook prerouting priority raw; notrack; }'
"""


def open_tun(name: str) -> int:
    descriptor = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(descriptor, TUNSETIFF, struct.pack("16sH", name.encode(), IFF_TUN_NO_PI))
    return descriptor


def encode(packet: NewConnectionPacket) -> bytes:
    """The source port is one that policies name, so a rule that took the packet for a reply would show."""
    version = packet.source.version
    if packet.protocol is None:
        number, payload = 1 if version == 4 else 58, bytes([packet.port or ECHO_REQUEST[version]]).ljust(20, b"\0")
    else:
        number, payload = NUMBERS[packet.protocol], struct.pack(">HH16x", PORTS[0], packet.port)
    addresses = packet.source.packed + packet.destination.packed
    if version == 6:
        return struct.pack(">IHBB", 6 << 28, len(payload), number, 64) + addresses + payload
    header = struct.pack(">BxH4xBB2x", 0x45, 20 + len(payload), 64, number) + addresses
    return with_checksum(header, offset=10) + payload


def is_forwarded(tun_in: int, tun_out: int, packet: NewConnectionPacket) -> bool:
    """The kernel forwards a packet within the call that writes it."""
    data = encode(packet)
    os.write(tun_in, data)
    try:
        while os.read(tun_out, 2048)[-28:] != data[-28:]:  # the host's own MLD reports
            pass
    except BlockingIOError:
        return False
    return True


async def enforce(rules: PolicyRuleset) -> None:
    with PolicyNetlink() as kernel:
        await RulesetEnforcer(RulesetEnforcerOptions(), kernel).enforce(rules)


def main() -> None:
    forwards = partial(is_forwarded, open_tun("in"), open_tun("out"))
    subprocess.run(["sh", "-ec", SETUP], check=True)
    verdicts = Counter[bool]()

    @settings(
        max_examples=30,
        deadline=None,
        derandomize=True,
        database=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(clusters() | mixed_origin_clusters())
    def check(cluster: ClusterSnapshot) -> None:
        local = LocalPods({key: pod.addresses for key, pod in cluster.pods.items()})
        rules = RulesetCompiler().compile(strip_http_rules(cluster), local)
        trio.run(enforce, rules)
        for packet in packets(cluster):
            is_allowed = passes(rules, packet)
            assert forwards(packet) is is_allowed, packet
            verdicts[is_allowed] += 1

    check()
    assert min(verdicts[True], verdicts[False]) > 1000, verdicts


if __name__ == "__main__":
    main()
