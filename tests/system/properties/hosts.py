"""The namespaces and processes of a lab: routers, policy controllers and the LAN machine."""

from dataclasses import replace
from pathlib import Path

import trio

from store import Put, open_store
from tests.system.policy_lab import PolicyLab
from tests.system.properties.configuration import (
    FIRST_HOST,
    HOSTS,
    LAN_ADDRESS,
    LAN_MACHINE,
    SITES,
    Configuration,
    East,
    host_address,
)
from weave.controllers.peer_state import SEED_BYTES, SEED_KEY, SELF_TABLE
from weave.lab import kernel
from weave.lab.names import SWITCH, namespace, underlay_mac
from weave.lab.state import LabState, lab_directory

UDP_TIMEOUTS = ("net.netfilter.nf_conntrack_udp_timeout=3", "net.netfilter.nf_conntrack_udp_timeout_stream=3")
"""Idle conntrack entries expire this quickly, so that only the entries of running flows remain to be compared."""
FORWARDING = ("net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
"""Set at boot. Otherwise IP forwarding would depend on the history, because weave never turns it off."""
NETWORK_RANGE = "--network-range=10.32.0.0/11,fd00:32::/31"
WEST = ["--ipalloc-range=10.32.0.0/15,fd00:32::/64", "--ipalloc-default-subnet=10.32.0.0/16,fd00:32::/64"]
EAST = ["--ipalloc-range=10.48.0.0/15,fd00:33::/64", "--ipalloc-default-subnet=10.48.0.0/16,fd00:33::/64"]


class Hosts(PolicyLab):
    """A lab in which each router has its own options, and a peer name that is the same in every lab."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.lan_netns = namespace(name, SWITCH, LAN_MACHINE)
        self._resolv_conf = lab_directory(name) / "resolv.conf"
        self._options: dict[str, list[str]] = {}

    def create(self, configuration: Configuration) -> None:
        """Start the routers, and plug in the LAN machine."""
        self.policy_dir.mkdir(parents=True)
        self._resolv_conf.write_text(f"nameserver {LAN_ADDRESS}\n")
        self.set_options(configuration)
        self.up(len(HOSTS))
        kernel.add_namespace(self.lan_netns)
        kernel.plug(
            namespace(self.name, SWITCH),
            self.lan_netns,
            port=LAN_MACHINE,
            mac=underlay_mac(80),
            address=f"{LAN_ADDRESS}/24",
        )
        for address in SITES.values():
            kernel.run("ip", "-n", self.lan_netns, "address", "add", f"{address}/24", "dev", "eth0")

    def set_options(self, configuration: Configuration) -> list[str]:
        """Set the options for the next start of each router, and return the hosts whose options have changed."""
        previous = self._options
        self._options = {
            host: [f"--resolv-conf={self._resolv_conf}", *_router_options(configuration, host)] for host in HOSTS
        }
        return [host for host in HOSTS if self._options[host] != previous.get(host)]

    def state_file(self, host: str) -> Path:
        return self.state_dir(host) / "weave.db"

    def add_container_namespace(self, netns: str) -> None:
        kernel.add_namespace(netns)
        _sysctl(netns, *UDP_TIMEOUTS)

    def _add_host(self, state: LabState, name: str, number: int, options: list[str]) -> None:
        super()._add_host(state, name, number, options)
        _sysctl(namespace(self.name, name), *UDP_TIMEOUTS, *FORWARDING)
        if not self.state_dir(name).exists():
            self.state_dir(name).mkdir(mode=0o700)
            trio.run(_store_identity, self.state_file(name), bytes([number]) * SEED_BYTES)

    def _start_router(self, state: LabState, name: str, *, initial_peers: int) -> None:
        state.hosts[name].options = self._options[name]
        super()._start_router(replace(state, hosts={name: state.hosts[name]}), name, initial_peers=0)


def _router_options(configuration: Configuration, host: str) -> list[str]:
    options = sorted(configuration.hosts[host].options)
    if configuration.has_password:
        options.append("--password=the password of the lab")
    if configuration.is_east(host):
        joined = ["--cluster-name=east", NETWORK_RANGE, f"--cluster-peer={host_address(FIRST_HOST)}"]
        return [*options, *EAST, *(joined if configuration.east is East.JOINED else [])]
    if configuration.east is not East.ABSENT:
        options += ["--cluster-name=west", NETWORK_RANGE]
    return [*options, *WEST, *([] if host == FIRST_HOST else [host_address(FIRST_HOST)])]


def _sysctl(netns: str, *settings: str) -> None:
    kernel.run(*kernel.inside(netns, "sysctl", "-qw", *settings))


async def _store_identity(path: Path, seed: bytes) -> None:
    """Create a state file with a fixed key. The MACs of hosts and containers derive from that key."""
    async with open_store(path) as store:
        await store.commit([Put(SELF_TABLE, SEED_KEY, seed)])
