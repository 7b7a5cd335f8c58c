"""An external client: it resolves external IPs by ARP, and connects to their services.

         underlay 198.51.100.0/24, fd00:51::/64
 ┌──────────┬──────────┬──────────┐
h1         h2         h3       outside (198.51.100.250)
"""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from tests.lab.world import World
from weave.features.vip.lan import LEASE_ADDRESS
from weave.lab import kernel
from weave.lab.names import SWITCH, UNDERLAY, namespace

CLIENT = {4: str(UNDERLAY.network_address + 250), 6: "fd00:51::250"}
MAC = "02:1a:b0:01:00:02"
HOSTS = ("h1", "h2", "h3")
SERVE = """
import socket, sys
server = socket.create_server(("::", 80), family=socket.AF_INET6, dualstack_ipv6=True)
print("up", flush=True)
while True:
    client, peer = server.accept()
    try:
        client.sendall(f"{sys.argv[1]} {peer[0].removeprefix('::ffff:')}".encode())
        client.close()
    except OSError:
        pass  # a check of the router
"""
ASK = """
import socket, sys
for _ in range(int(sys.argv[2])):
    with socket.create_connection((sys.argv[1], 80), 5) as c:
        print(c.makefile().read())
"""
SEND = """
import socket, sys, threading, time
server = socket.create_server(("::", 81), family=socket.AF_INET6, dualstack_ipv6=True)
print("up", flush=True)
def send(client):
    try:
        while True:
            client.sendall(f"{sys.argv[1]} {time.monotonic()}\\n".encode())
            time.sleep(0.05)
    except OSError:
        pass  # the client is gone
while True:
    threading.Thread(target=send, args=(server.accept()[0],), daemon=True).start()
"""
HEAR = """
import collections, socket, sys, time
streams = [socket.create_connection((sys.argv[1], 81), 5).makefile() for _ in range(30)]
names = {stream: stream.readline().split()[0] for stream in streams}
print(*sorted(set(names.values())), flush=True)
lost, since, cut = sys.stdin.readline().strip(), time.monotonic(), collections.Counter()
for stream, name in names.items():
    try:
        while name != lost and float(stream.readline().split()[1]) < since:
            pass
    except OSError:
        cut[name] += 1
print(*(f"{name}: {count} of 30 were cut" for name, count in cut.items() if count > 4), flush=True)
"""
"""Opens streams to all backends, and checks that they still carry data, except the streams of one backend. A few
streams may be cut, because a change of the backends can map them to another backend."""
JUDGE = """
import collections, select, socket, sys, time
wanted, mac = socket.inet_aton(sys.argv[1]), bytes.fromhex(sys.argv[2].replace(":", ""))
s = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
s.bind(("eth0", 0x806))
answers, asked = collections.defaultdict(set), 30
print("up", flush=True)
while not select.select([sys.stdin], [], [], 0)[0]:
    asked = 30 + (asked - 29) % 150  # each request has a unique, unused sender address; replies carry it
    if asked in answers:
        del answers[asked]
    sender = wanted[:3] + bytes([asked])
    s.send(b"\\xff" * 6 + mac + b"\\x08\\x06\\0\\x01\\x08\\0\\x06\\x04\\0\\x01" + mac + sender + bytes(6) + wanted)
    until = time.monotonic() + 0.02
    while (left := until - time.monotonic()) > 0 and select.select([s], [], [], left)[0]:
        frame = s.recv(100)
        if frame[20:22] == b"\\0\\x02" and frame[28:32] == wanted:
            question = answers[frame[41]]
            question.add(frame[22:28].hex(":"))
            if len(question) > 1:
                print("answered twice:", *sorted(question), flush=True)
print("end", flush=True)
"""
"""Sends ARP requests for an address continuously, and reports each request that gets replies from two MACs."""


@dataclass(frozen=True, slots=True)
class Outside:
    """The hosts, and the machine outside."""

    net: World
    netns: str

    def ask(self, address: str, times: int = 1) -> set[str]:
        """Call a service; return the backends that answered, each with the client address that it saw."""
        output = kernel.run(*kernel.inside(self.netns, sys.executable, "-ISc", ASK, address, str(times)))
        return set(output.splitlines())

    def holder(self, address: str, by: str) -> str:
        """Return the nickname of the owner of a VIP, as the host `by` reports it."""
        return next(
            (
                str(item["Holder"])
                for service in self.net.report(by)["Services"]
                for item in service["Outside"]
                if item["Address"] == address
            ),
            "",
        )

    @contextmanager
    def judging(self, address: str) -> Iterator[None]:
        """Check that only the owner answers for a VIP while the block runs."""
        with subprocess.Popen(
            kernel.inside(self.netns, sys.executable, "-ISuc", JUDGE, address, MAC),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as process:
            assert process.stdout is not None
            try:
                assert process.stdout.readline() == "up\n"
                yield
                output, _ = process.communicate("\n", timeout=20)
                assert output == "end\n", output
            finally:
                process.kill()

    @contextmanager
    def hearing(self, address: str, lost: str) -> Iterator[None]:
        """Have servers send while the block runs. Afterwards their streams must go on, but for those of `lost`."""
        with subprocess.Popen(
            kernel.inside(self.netns, sys.executable, "-ISuc", HEAR, address),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as process:
            assert process.stdout is not None
            try:
                servers = process.stdout.readline().split()
                assert servers == [f"web-{host}" for host in HOSTS]
                yield
                output, _ = process.communicate(f"{lost}\n", timeout=60)
                assert output == "\n", output
            finally:
                process.kill()

    # -- what happens to hosts --------------------------------------------------------------------------------------

    def cut_power(self, host: str) -> None:
        """Unplug a host and kill its router."""
        kernel.run("ip", "-n", namespace(self.net.lab.name, SWITCH), "link", "set", host, "down")
        self.net.lab.kill(host)

    def return_power(self, host: str) -> None:
        """Reconnect a host that has lost its VIPs, as after a power cycle."""
        there = namespace(self.net.lab.name, host)
        kernel.run("ip", "-n", there, "address", "flush", "dev", "lo", "to", str(LEASE_ADDRESS))
        kernel.run("ip", "-n", namespace(self.net.lab.name, SWITCH), "link", "set", host, "up")
        self.net.lab.start(host)


@contextmanager
def machine_outside(net: World) -> Iterator[Outside]:
    """Have a machine beside the hosts, and give all of them IPv6 addresses there too."""
    netns = namespace(net.lab.name, SWITCH, "outside")
    kernel.add_namespace(netns)
    kernel.plug(
        namespace(net.lab.name, SWITCH), netns, port="outside", mac=MAC, address=f"{CLIENT[4]}/{UNDERLAY.prefixlen}"
    )
    kernel.run("ip", "-n", netns, "address", "add", f"{CLIENT[6]}/64", "dev", "eth0", "nodad")
    for number, host in enumerate(HOSTS, 1):
        kernel.run(
            "ip", "-n", namespace(net.lab.name, host), "address", "add", f"fd00:51::{number}/64", "dev", "eth0", "nodad"
        )
        net.inside(host, "sysctl", "-qw", "net.ipv6.conf.all.forwarding=1")
    yield Outside(net, netns)
