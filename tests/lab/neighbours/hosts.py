"""Two hosts on which no router runs yet, and their gateway.

h1 ──┬── h2        198.51.100.0/24
  gateway          also has the addresses of the internet, 203.0.113.0/24
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.lab.forking import ForkingLab
from tests.lab.neighbours.prober import Prober
from tests.lab.world import World, fresh
from weave.lab import kernel
from weave.lab.names import SWITCH, host_name, namespace, underlay_address, underlay_mac
from weave.lab.state import lock_state

GATEWAY = "198.51.100.254"
INTERNET = "203.0.113.10"


class _LabWithoutRouters(ForkingLab):
    def add_host(self, number: int) -> None:
        with lock_state(self.name) as state:
            self._add_host(state, host_name(number), number, [])


def shell(netns: str, script: str) -> str:
    """Run a script that must succeed in a network namespace, and return its output."""
    return kernel.run(*kernel.inside(netns, "sh", "-ec", script))


@dataclass(frozen=True, slots=True)
class Host:
    """A host of the lab. The names of its containers, guests and VPN peers end in its number."""

    number: int
    net: World
    prober: Prober
    directory: Path
    stack: ExitStack

    @property
    def name(self) -> str:
        return host_name(self.number)

    @property
    def ip(self) -> str:
        return str(underlay_address(self.number))

    @property
    def netns(self) -> str:
        return namespace(self.net.lab.name, self.name)

    def shell(self, script: str) -> str:
        return shell(self.netns, script)

    def gateway_shell(self, script: str) -> str:
        return shell(namespace(self.net.lab.name, SWITCH, "gateway"), script)

    def weave(self, command: str) -> str:
        return self.net.weave(self.name, *command.split(), timeout=120).strip()

    def add_namespace(self, role: str) -> str:
        """Create a namespace with an agent, and return the namespace's name."""
        netns = namespace(self.net.lab.name, self.name, role)
        kernel.add_namespace(netns)
        self.prober.start_agent(f"{role}{self.number}", kernel.NETNS_DIR / netns)
        return netns

    def add_machine(self, role: str, device: str, address: str, gateway: str) -> None:
        """Connect a new namespace to the host's new veth `device`."""
        netns = self.add_namespace(role)
        self.shell(f"ip link add {device} up type veth peer name eth0 netns {netns}")
        shell(netns, f"ip address add {address} dev eth0; ip link set eth0 up; ip route add default via {gateway}")


@contextmanager
def two_hosts(name: str) -> Iterator[tuple[Host, Host]]:
    """Provide the hosts. br_netfilter is off, as on a machine that has not loaded the module."""
    with TemporaryDirectory(prefix=name, ignore_cleanup_errors=True) as root, fresh(name) as net, ExitStack() as stack:
        prober = Prober(stack)
        switch, gateway = namespace(net.lab.name, SWITCH), namespace(net.lab.name, SWITCH, "gateway")
        kernel.add_underlay_switch(switch)
        kernel.add_namespace(gateway)
        kernel.plug(switch, gateway, port="gateway", mac=underlay_mac(254), address=f"{GATEWAY}/24")
        kernel.add_address(gateway, "lo", f"{INTERNET}/24")
        prober.start_agent("gateway", kernel.NETNS_DIR / gateway)
        first, second = (Host(number, net, prober, Path(root, str(number)), stack) for number in (1, 2))
        for host in (first, second):
            host.directory.mkdir()
            _LabWithoutRouters(net.lab.name).add_host(host.number)
            host.shell(f"""ip route add default via {GATEWAY}
                sysctl -qw net.ipv4.ip_forward=0 net.ipv4.conf.all.rp_filter=2
                sysctl -qw net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0""")
            prober.start_agent(host.name, kernel.NETNS_DIR / host.netns)
        yield first, second
