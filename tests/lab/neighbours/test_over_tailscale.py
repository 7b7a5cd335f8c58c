"""The recipe "weave over Tailscale" of docs/home-and-vps.md, with the page's own options.

laptop ── h1 ══ tailscale0 ══ h2       the hosts reach each other only through the tailnet
           └───── gateway ────┘        the default route
"""

import re
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.lab.machines import CONVERGE_S, Machines
from tests.lab.neighbours.features import apply_policy
from tests.lab.neighbours.hosts import GATEWAY, shell
from tests.lab.neighbours.prober import BLOCKED, Probe, Prober
from tests.lab.neighbours.programs import TAILSCALE_RULES
from tests.lab.world import LAB
from tests.programs import PROJECT
from tests.system.agent import STREAM_PORT, UDP_PORT
from weave.api.client import Client
from weave.lab import kernel
from weave.lab.lab import temporary_lab
from weave.lab.names import namespace, underlay_address, underlay_mac
from weave.lab.probes import wait_for

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.needs("iptables", "curl")]
TAILSCALE_IPS = {"h1": "100.101.102.103", "h2": "100.101.102.104"}
ACCESS_RULES = """table ip access_rules { chain input { type filter hook input priority -500
    ct state established,related accept
    tcp dport 6783 accept
    udp dport 6783-6785 accept
    iifname tailscale0 drop
}; chain forward { type filter hook forward priority -500
    iifname tailscale0 th dport != 6784 drop
}; }"""
"""Unlike a real tunnel, the veth delivers packets while Tailscale is down. Without the forward chain, Tailscale's rules
would masquerade a peer's SYN, and that connection would keep its SNAT afterwards, so that weave would encrypt."""
POLICY = {
    "apiVersion": "networking.k8s.io/v1",
    "kind": "NetworkPolicy",
    "metadata": {"name": "server", "namespace": "default"},
    "spec": {
        "podSelector": {"matchLabels": {"app": "server"}},
        "ingress": [{"ports": [{"port": STREAM_PORT}, {"port": UDP_PORT, "protocol": "UDP"}]}],
    },
}
UNDERLAY_COUNTERS = {
    "plaintext": ["udp dport 6784", "ip saddr 10.32.0.0/12", "ip daddr 10.32.0.0/12"],
    "misrouted": ["ip daddr 100.64.0.0/10"],
}


class Tailnet(Machines):
    """The two hosts with weave installed, each with a container."""

    def __init__(self, prefix: str, directory: Path, stack: ExitStack) -> None:
        super().__init__(prefix, directory, stack, "127.0.0.1 localhost")
        self.prober = Prober(stack)
        for name in ("client", "server", "laptop"):  # a host sees only the namespaces that are older than itself
            self.prober.start_agent(name, kernel.NETNS_DIR / self._namespace(name))
        self.switch = self._namespace("switch", is_switch=True)
        kernel.plug(
            self.switch, self._namespace("gateway"), port="gateway", mac=underlay_mac(254), address=f"{GATEWAY}/24"
        )
        kernel.set_partitions(self.switch, [(underlay_mac(1), underlay_mac(2))])
        for number, host in enumerate(TAILSCALE_IPS, 1):
            self._add_host(host, self.switch, str(underlay_address(number)))
            shell(self.netns(host), f"ip route add default via {GATEWAY}; nft '{ACCESS_RULES}' {TAILSCALE_RULES}")
        shell(self.netns("h1"), f"ip link add tailscale0 type veth peer name tailscale0 netns {self.netns('h2')}")
        for host in TAILSCALE_IPS:
            self.succeed(host, "ip link set tailscale0 mtu 1280 address 02:00:00:00:00:01 arp off up")
            self.tailscale_up(host)
            self.prober.start_agent(host, kernel.NETNS_DIR / self.netns(host))
        self._install()
        self.ips = {"client": self._attach("h1", "client"), "server": self._attach("h2", "server")}

    def tailscale_up(self, host: str) -> None:
        self.succeed(host, f"ip address add {TAILSCALE_IPS[host]}/32 dev tailscale0")
        self.succeed(host, "ip route add 100.64.0.0/10 dev tailscale0 table 52")

    def tailscale_down(self, host: str) -> None:
        self.succeed(host, "ip route flush table 52 && ip -4 address flush dev tailscale0")

    def router(self, host: str) -> Client:
        return Client(f"/proc/{self._pids[host]}/root/run/weave/weave.sock")

    def _install(self) -> None:
        """Run what install.sh runs after it has installed the package."""
        page = (PROJECT / "docs/home-and-vps.md").read_text().partition("\n## Tailscale\n")[2].replace("\\\n", "")
        for (host, ip), options in zip(TAILSCALE_IPS.items(), re.findall(r"install\.sh (.*)", page), strict=True):
            token = self.succeed("h1", "weave invite") if "--join" in options else ""
            self.succeed(host, f"tailscale() {{ echo {ip}; }}; weave install {options}", token)
            if not token:  # a join has started the router
                self.succeed(host, "systemctl restart weave")

    def _attach(self, host: str, name: str) -> str:
        return self.succeed(host, f"weave attach --label=app={name} {self.netns(name)}").strip()

    def verify_connected(self) -> None:
        """Wait until the containers reach each other over plain VXLAN between the Tailscale IPs."""
        for host, peer in (("h1", "h2"), ("h2", "h1")):
            wait_for(
                lambda host=host: self.succeed(host, "weave peers"),
                lambda peers, peer=peer: TAILSCALE_IPS[peer] in peers and "vxlan" in peers.split(),
                f"{host} does not use VXLAN to a Tailscale IP",
                CONVERGE_S,
            )
        probe = Probe("client", self.ips["server"], f"server {self.ips['client']}", ("STREAM", "UDP", "LARGE_UDP"))
        self.prober.verify("while Tailscale is up", [probe])


@pytest.fixture(scope="module")
def tailnet() -> Iterator[Tailnet]:
    with temporary_lab("tailnet") as lab, TemporaryDirectory(prefix="tailnet") as directory, ExitStack() as stack:
        made = Tailnet(namespace(lab.name, "net") + ".", Path(directory), stack)
        made.verify_connected()
        yield made


def test_the_web_ui_listens_where_ssh_forwards_to(tailnet: Tailnet) -> None:
    assert "<html" in tailnet.succeed("h1", "curl -sfL --noproxy '*' http://127.0.0.1:6782/")


def test_a_routed_client_reaches_a_remote_container_that_has_a_policy(tailnet: Tailnet) -> None:
    """Tailscale copies a byte of the conntrack mark to the replies, and the VXLAN packets inherit that mark."""
    laptop = tailnet.netns("laptop")
    tailnet.succeed("h1", f"ip link add laptop up type veth peer name eth0 netns {laptop}")
    tailnet.succeed("h1", "ip address add 192.0.2.1/24 dev laptop && weave expose")
    shell(laptop, "ip address add 192.0.2.2/24 dev eth0; ip link set eth0 up; ip route add default via 192.0.2.1")
    apply_policy(tailnet.router("h1"), POLICY)
    server = tailnet.ips["server"]
    with kernel.count_packets(tailnet.switch, UNDERLAY_COUNTERS) as packets:
        tailnet.prober.verify(
            "with a policy", [Probe("laptop", server, "server"), Probe("laptop", server, "!timeout", ["GET"])]
        )
    assert packets["plaintext"] == 0


def test_no_container_packet_is_in_plaintext_while_tailscale_is_down(tailnet: Tailnet) -> None:
    probes = [
        Probe("client", tailnet.ips["server"], BLOCKED),
        Probe("server", tailnet.ips["client"], BLOCKED),
        Probe("h2", TAILSCALE_IPS["h1"], BLOCKED),
    ]
    with kernel.count_packets(tailnet.switch, UNDERLAY_COUNTERS) as packets:
        tailnet.tailscale_down("h2")
        tailnet.prober.verify("while Tailscale is down", probes)
        tailnet.succeed("h2", "systemctl restart weave")
        tailnet.prober.verify("after a restart of the router", probes)
        tailnet.tailscale_up("h2")
        tailnet.verify_connected()
    assert packets["misrouted"] > 0, "the host's own packets must show that the default route was in use"
    assert packets["plaintext"] == 0
