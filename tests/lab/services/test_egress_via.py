"""A client of `egress --via h1` on h2 queries h2's resolver directly, and sends nothing else from h2's addresses."""

import sys
from contextlib import ExitStack
from pathlib import Path

from tests.lab.world import LAB, TRUSTED, world
from tests.scripts import read_script
from weave.lab import probes
from weave.lab.names import SWITCH, namespace

pytestmark = LAB
H1, H2, RESOLVER, SERVER, SERVER6 = "198.51.100.1", "198.51.100.2", "198.51.100.53", "198.51.100.80", "2001:db8::80"
LAN = f"""sysctl -qw net.ipv6.conf.br0.disable_ipv6=0
ip address add {RESOLVER}/24 dev br0; ip address add {SERVER}/24 dev br0; ip address add {SERVER6}/64 dev br0 nodad
ip route add 172.18.0.0/16 via {H2}; ip route add fd18::/64 via 2001:db8::2"""
BRIDGE = """sysctl -qw net.ipv6.conf.eth0.disable_ipv6=0 net.ipv6.conf.all.forwarding=1
ip address add 2001:db8::2/64 dev eth0 nodad; ip link add br-app up type bridge
ip address add 172.18.0.1/16 dev br-app; ip address add fd18::1/64 dev br-app nodad
ip link add veth1 master br-app up type veth peer name eth9 netns $0
ip -n $0 address add 172.18.0.2/16 dev eth9; ip -n $0 address add fd18::2/64 dev eth9 nodad; ip -n $0 link set eth9 up
ip -n $0 route add default via 172.18.0.1; ip -n $0 route add default via fd18::1"""
"""A dual-stack bridge network with the container's default routes, and without masquerading."""


def test_only_dns_queries_to_the_hosts_resolver_bypass_the_via_host(tmp_path: Path) -> None:
    (tmp_path / "resolv.conf").write_text(f"nameserver {RESOLVER}\n")
    with world("egressvia", 2, [*TRUSTED, f"--resolv-conf={tmp_path}/resolv.conf"]) as net, ExitStack() as stack:

        def expect(client: str, server: str, port: int, text: str) -> None:
            command = (sys.executable, "-ISc", read_script("tcp/read_quickly"), server, str(port))
            net.until(
                lambda: net.lab.execute(client, *command),
                lambda done: text in (done.stdout + done.stderr).split(),
                f"{client} does not get {text} from {server} port {port}",
            )

        net.weave("h2", "expose")
        net.container("h2", "routed", "--default-route", "--label=app=mail")
        net.container("h2", "bridged", "--label=app=mail")
        net.inside(SWITCH, "sh", "-ec", LAN)
        net.inside("h2", "sh", "-ec", BRIDGE, namespace(net.lab.name, "h2", "bridged"))
        for netns, port in ((SWITCH, "53"), (SWITCH, "80"), ("bridged", "80")):
            server = (sys.executable, "-ISc", read_script("tcp/identity_server"), netns, port)
            stack.enter_context(probes.run_in_background(net.lab, netns, *server))

        net.weave("h2", "egress", "add", "--via=h1", "--from=label:app=mail")
        for client, direct_source in (("routed", H2), ("bridged", "172.18.0.2")):
            expect(client, RESOLVER, 80, H1)
            expect(client, SERVER, 53, H1)
            expect(client, RESOLVER, 53, direct_source)
        expect(SWITCH, "fd18::2", 80, SERVER6)
        expect("bridged", SERVER6, 80, "ConnectionRefusedError:")

        net.weave("h2", "egress", "rm", "--via=h1")
        expect("bridged", SERVER6, 80, "fd18::2")
