"""Global IPv6 addresses for the VPS and the hosts at home. No gateway filters IPv6, so `internet` reaches each host."""

from tests.lab.wan.underlay import SITE_OF, WanUnderlay
from weave.lab import kernel

BACKBONE = "2001:db8::"
PREFIXES = {"cloud": "2001:db8:1::", "home": "2001:db8:2::"}
HOST_IPS = {host: f"{PREFIXES[SITE_OF[host]]}{number}" for number, host in enumerate(("vps", "home1", "home2"), 2)}
ENABLE_ROUTING = ("sysctl", "-w", "net.ipv6.conf.all.disable_ipv6=0", "net.ipv6.conf.all.forwarding=1")


def route_prefixes(underlay: WanUnderlay) -> None:
    """Route a /64 to each site. The sites have no routes to each other, so the mesh still has to cross the NATs."""
    _configure(underlay, "internet", f"address add {BACKBONE}53/64 dev eth0 nodad")
    for number, (site, prefix) in enumerate(PREFIXES.items(), 1):
        kernel.run(*kernel.inside(underlay.netns(site), *ENABLE_ROUTING))
        _configure(underlay, site, f"address add {BACKBONE}{number}/64 dev eth0 nodad")
        _configure(underlay, site, f"address add {prefix}1/64 dev {kernel.BRIDGE} nodad")
        _configure(underlay, "internet", f"route add {prefix}/64 via {BACKBONE}{number}")


def connect(underlay: WanUnderlay, host: str) -> None:
    """Give a host its address, if it has one."""
    if host in HOST_IPS:
        _configure(underlay, host, f"address add {HOST_IPS[host]}/64 dev eth0 nodad")
        _configure(underlay, host, f"route add {BACKBONE}/64 via {PREFIXES[SITE_OF[host]]}1")


def _configure(underlay: WanUnderlay, machine: str, command: str) -> None:
    kernel.run("ip", "-n", underlay.netns(machine), "-6", *command.split())
