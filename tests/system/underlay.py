"""Everything around weave: switches, the gateway with BIRD, the machines without weave, and the settings of the hosts.

The last number of an address is the same in both families, for example 198.51.100.3 and 2001:db8:1::3.
"""

import json
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from ipaddress import ip_network
from pathlib import Path

from tests.system.matrix import HOSTS, JOINED_HOST, OWNER, Nic, Setup
from weave.lab import kernel
from weave.lab.names import SWITCH, namespace
from weave.lab.probes import wait_for

RESTORE_DEADLINE_S = 120.0
GATEWAY = 254
MACHINES = {"gateway": GATEWAY, "lan": 90, "remote": 91, "server": 80}
"""The last number of each machine's addresses."""
SECOND_NIC = 100
"""Added to a host's number for its second NIC on the same LAN."""
FORWARD_DROP = "table inet firewall { chain forward { type filter hook forward priority 0; policy drop; }; }"


@dataclass(frozen=True, slots=True)
class Subnet:
    """An IPv4 /24 and an IPv6 /64, and the bridge that carries them."""

    bridge: str
    ipv4: str
    ipv6: str

    def address(self, number: int, family: int) -> str:
        return f"{self.ipv4}{number}" if family == 4 else f"{self.ipv6}{number}"

    def addresses(self, number: int) -> list[str]:
        return [self.address(number, family) for family in (4, 6)]

    @property
    def prefixes(self) -> list[str]:
        return [f"{self.ipv4}0/24", f"{self.ipv6}/64"]


LAN = Subnet("br0", "198.51.100.", "2001:db8:1::")
OTHER_LAN = Subnet("br1", "203.0.113.", "2001:db8:2::")
WAN = Subnet("br2", "192.0.2.", "2001:db8:3::")
ANNOUNCED = Subnet("", "198.18.0.", "2001:db8:4::")
"""External IPs that are on no LAN, and that the hosts announce by BGP."""


class Underlay:
    """The namespaces of a lab, apart from containers."""

    def __init__(self, lab: str, setup: Setup) -> None:
        self._lab, self._setup = lab, setup
        self.vip_subnet = OTHER_LAN if setup.nic is Nic.OTHER_LAN else LAN
        self.addresses: dict[str, set[str]] = {}

    def netns(self, machine: str) -> str:
        return namespace(self._lab, SWITCH, machine) if machine in MACHINES else namespace(self._lab, machine)

    def add_machines(self) -> None:
        """Create the machines without weave."""
        self._ip(SWITCH, [f"link add {subnet.bridge} up type bridge" for subnet in (OTHER_LAN, WAN)])
        lans = list(dict.fromkeys([LAN, self.vip_subnet]))
        for machine, subnets in {"gateway": [*lans, WAN], "lan": lans, "remote": [WAN], "server": [WAN]}.items():
            kernel.add_namespace(self.netns(machine))
            self._sysctl(machine, rp_filter=0, forwarding=machine == "gateway")
            for index, subnet in enumerate(subnets):
                self._plug(machine, f"eth{index}", subnet, MACHINES[machine])
            if machine != "gateway":
                self._add_default_routes(machine, subnets[0])

    def configure_host(self, host: str) -> None:
        """Apply the settings of a host, as its boot scripts would."""
        setup, number = self._setup, int(host[1:])
        self._sysctl(host, rp_filter=int(setup.strict_rp_filter), forwarding=True)
        self.run(
            host,
            "sysctl",
            "-qew",
            *(
                f"net.bridge.bridge-nf-call-{tables}={setup.br_netfilter:d}"
                for tables in ("iptables", "ip6tables", "arptables")
            ),
        )
        self._ip(host, [f"address add {LAN.address(number, 6)}/64 dev eth0 nodad"])
        self.addresses[host] = set(LAN.addresses(number))
        self._add_default_routes(host, LAN)
        if setup.nic is Nic.OTHER_LAN:
            self._plug(host, "eth1", OTHER_LAN, number)
        self.load_firewall(host)

    def add_nic_on_same_lan(self, host: str) -> None:
        """Plug in the second NIC, if the setup has one on the same LAN."""
        if self._setup.nic is Nic.SAME_LAN:
            self._plug(host, "eth1", LAN, SECOND_NIC + int(host[1:]))

    def load_firewall(self, host: str) -> None:
        if self._setup.forward_drop:
            self.run(host, "nft", FORWARD_DROP)

    def flush_rulesets(self, *hosts: str) -> None:
        """Reload the hosts' firewalls, and wait for weave's tables. Until they are back, no NAT or policy applies."""
        before = self._list_weave_tables(hosts)
        for host in hosts:
            self.run(host, "nft", "flush", "ruleset")
            self.load_firewall(host)
        wait_for(
            lambda: before - self._list_weave_tables(hosts), set().__eq__, "tables stay missing", RESTORE_DEADLINE_S
        )

    def _list_weave_tables(self, hosts: Iterable[str]) -> set[tuple[str, str]]:
        return {
            (host, table)
            for host in hosts
            for table in self.run(host, "nft", "list", "tables").splitlines()
            if "weave" in table
        }

    def bird_command(self, directory: Path) -> list[str]:
        """Write the configuration that outside.md recommends, and return the command that runs BIRD on the gateway."""
        channels = "".join(f"ipv{family} {{ import all; export none; }}; " for family in (4, 6))
        (directory / "bird.conf").write_text(
            "\n".join(
                [
                    f"router id {LAN.address(GATEWAY, 4)}; protocol device {{}}",
                    *(f"protocol kernel {{ merge paths on; ipv{family} {{ export all; }}; }}" for family in (4, 6)),
                    *(
                        f"protocol bgp {host} {{ local as 64512; neighbor {LAN.address(number, 4)} as 64513; "
                        f"graceful restart on; error wait time 1, 1; {channels} }}"
                        for number, host in enumerate(HOSTS, 1)
                    ),
                ]
            )
        )
        return kernel.inside(
            self.netns("gateway"), "bird", "-f", "-c", str(directory / "bird.conf"), "-s", str(directory / "bird.ctl")
        )

    def flush_neighbours(self) -> None:
        """Make the LAN machine and the gateway resolve every address again, as a new client would."""
        for machine in ("lan", "gateway"):
            self._ip(machine, ["neighbour flush all"])

    def next_hops(self, address: str) -> set[str]:
        """Return the next hops of the gateway's most specific route to an address."""
        routes = self.run("gateway", "ip", "-6" if ":" in address else "-4", "-json", "route", "show", "match", address)
        best = max(json.loads(routes), key=lambda route: ip_network(route["dst"]).prefixlen, default={"nexthops": []})
        return {hop["gateway"] for hop in best.get("nexthops", [best])}

    def unplug(self, host: str) -> None:
        """Take down the switch ports of a host."""
        self._ip(SWITCH, [f"link set {port} down" for port in self._ports(host)])

    def remove_second_nic(self, host: str) -> None:
        self._ip(SWITCH, [f"link delete {port}" for port in self._ports(host)[1:]])

    def block_wireguard(self) -> None:
        """Drop WireGuard on the switch, where neither a flush nor a reboot of a host removes the rule."""
        self.run(
            SWITCH,
            "nft",
            "table bridge no_wg { chain forward { type filter hook forward priority 1; udp dport 6785 drop; }; }",
        )

    def partition(self) -> None:
        """Drop IP packets between h1 and the other hosts, as a wrong firewall rule does. ARP and NDP still pass."""
        owner = ", ".join(self._ports(OWNER))
        others = ", ".join(port for host in (*HOSTS, JOINED_HOST) if host != OWNER for port in self._ports(host))
        self.run(
            SWITCH,
            "nft",
            f"""table bridge partition {{ chain forward {{
            type filter hook forward priority 1; ether type arp accept; icmpv6 type {{ 135, 136 }} accept
            iifname {{ {owner} }} oifname {{ {others} }} drop
            iifname {{ {others} }} oifname {{ {owner} }} drop; }}; }}""",
        )

    @contextmanager
    def dropping(self, source: str, destination: str) -> Iterator[None]:
        """Drop all frames from one host to another host while the block runs."""
        table = f"bridge drop_{source}_{destination}"
        inputs, outputs = (", ".join(self._ports(host)) for host in (source, destination))
        self.run(
            SWITCH,
            "nft",
            f"""table {table} {{ chain forward {{ type filter hook forward priority 1;
            iifname {{ {inputs} }} oifname {{ {outputs} }} drop; }}; }}""",
        )
        yield
        self.run(SWITCH, "nft", f"delete table {table}")

    def run(self, machine: str, *words: str) -> str:
        return kernel.run(*kernel.inside(self.netns(machine), *words))

    def _ports(self, host: str) -> list[str]:
        return [host] if self._setup.nic is Nic.ONE else [host, f"{host}eth1"]

    def _ip(self, machine: str, commands: Iterable[str]) -> None:
        kernel.run("ip", "-n", self.netns(machine), "-batch", "-", stdin="".join(f"{line}\n" for line in commands))

    def _plug(self, machine: str, device: str, subnet: Subnet, number: int) -> None:
        mac = f"02:1a:b0:02:{number:02x}:{int(device[-1]):02x}"
        self._ip(
            SWITCH,
            [
                f"link add {machine}{device} master {subnet.bridge} up type veth "
                f"peer name {device} address {mac} netns {self.netns(machine)}"
            ],
        )
        self._ip(
            machine,
            [
                f"link set {device} up",
                f"address add {subnet.address(number, 4)}/24 dev {device}",
                f"address add {subnet.address(number, 6)}/64 dev {device} nodad",
            ],
        )
        self.addresses.setdefault(machine, set()).update(subnet.addresses(number))

    def _add_default_routes(self, machine: str, subnet: Subnet) -> None:
        self._ip(
            machine,
            [
                f"route add {default} via {gateway}"
                for default, gateway in zip(("0.0.0.0/0", "::/0"), subnet.addresses(GATEWAY), strict=True)
            ],
        )

    def _sysctl(self, machine: str, *, rp_filter: int, forwarding: bool) -> None:
        """Set what a new namespace would otherwise inherit from this machine, and turn off ICMP redirects and DAD."""
        settings = [f"ipv6.conf.all.forwarding={forwarding:d}"]
        for scope in ("all", "default"):
            settings += [
                f"ipv4.conf.{scope}.rp_filter={rp_filter}",
                f"ipv4.conf.{scope}.arp_ignore=0",
                f"ipv4.conf.{scope}.arp_announce=0",
                f"ipv4.conf.{scope}.arp_filter=0",
            ]
            if machine in MACHINES:
                settings += [
                    f"ipv4.conf.{scope}.accept_redirects=0",
                    f"ipv6.conf.{scope}.accept_redirects=0",
                    f"ipv4.conf.{scope}.send_redirects=0",
                    f"ipv6.conf.{scope}.accept_dad=0",
                ]
        if machine in MACHINES:
            settings += [
                f"ipv4.ip_forward={forwarding:d}",
                "ipv4.fib_multipath_hash_policy=1",
                "ipv6.fib_multipath_hash_policy=1",
            ]
        else:
            settings.append(f"ipv4.conf.eth0.rp_filter={rp_filter}")
        self.run(machine, "sysctl", "-qw", *(f"net.{setting}" for setting in settings))
