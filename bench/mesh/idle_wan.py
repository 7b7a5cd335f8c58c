"""The uplink traffic of an idle host behind NAT, in a network with a VPS and one or two sites.

    h2 -- NAT gateway --+-- h1, the VPS
    h3 -- NAT gateway --+

Each host has one container. The gateways forget UDP mappings after 30 s. The result counts both directions of the
first gateway's uplink, with Ethernet headers. All links use the sleeve.
"""

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from bench.framework.harness import need_root, run, scratch
from bench.framework.report import AT_MOST, Result, Row, Verdict
from bench.testbed import handmade
from weave.controllers.links.multicast import QUERY_INTERVAL_S
from weave.lab import kernel, probes
from weave.lab.lab import ROUTER_READY_DEADLINE_S, temporary_lab
from weave.lab.names import SWITCH, host_name, namespace, underlay_address, underlay_mac
from weave.net.sleeve.limits import IDLE_AFTER_S, PROBE_IDLE_S

NAME = "idle-wan"
MEASURED = "uplink traffic of an idle host behind NAT, with a VPS and one or two sites"
GOAL = "≤ 0.5 GB a month"
HAS_PYTHON_OPTION = True

LAB = "benchwan"
GOAL_GB = 0.5
GB_A_MONTH = 30 * 86_400 / 1e9
"""The factor from bytes per second to gigabytes per month."""
SETTLE_S = IDLE_AFTER_S + PROBE_IDLE_S + 10
TOPOLOGIES = {"one_site": 1, "two_sites": 2}
FIRST_GATEWAY_NUMBER = 101
NAT = """table ip nat {{
  chain postrouting {{ type nat hook postrouting priority 100; oifname "eth0" masquerade {flags}; }}
  chain input {{ type filter hook input priority 0; iifname "eth0" ct state new drop; }}
}}"""
GATEWAY_SYSCTLS = (
    "net.ipv4.ip_forward=1",
    "net.netfilter.nf_conntrack_udp_timeout=30",
    "net.netfilter.nf_conntrack_udp_timeout_stream=30",
)


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--python", type=Path, default=Path(sys.executable), help="the Python that runs weave")
    parser.add_argument("--seconds", type=float, default=QUERY_INTERVAL_S, help="length of the measurement")
    parser.add_argument("--symmetric-nat", action="store_true", help="randomise ports, so that the VPS must relay")


def measure(args: argparse.Namespace) -> Result:
    """Run both networks at the same time, and count the bytes after the links have settled."""
    need_root()
    with ExitStack() as stack:
        gateways = {label: _build_network(stack, sites, args) for label, sites in TOPOLOGIES.items()}
        time.sleep(SETTLE_S)
        before = {label: _uplink_bytes(gateway) for label, gateway in gateways.items()}
        time.sleep(args.seconds)
        rates = {label: (_uplink_bytes(gateway) - before[label]) / args.seconds for label, gateway in gateways.items()}
    return Result(
        NAME,
        [Row(f"a VPS and {label.replace('_', ' ')}", rate, "B/s") for label, rate in rates.items()],
        [
            Verdict(
                f"{label}_per_month",
                rate * GB_A_MONTH,
                GOAL_GB,
                AT_MOST,
                "GB",
                what=f"monthly uplink traffic of an idle host behind NAT, with a VPS and {label.replace('_', ' ')}",
            )
            for label, rate in rates.items()
        ],
        [f"extrapolated from {args.seconds:g} s; both directions, with Ethernet headers"],
    )


def _build_network(stack: ExitStack, sites: int, args: argparse.Namespace) -> str:
    """Start the VPS and the sites, and wait until their containers communicate; return the first gateway."""
    routers = stack.enter_context(ExitStack())
    lab = stack.enter_context(temporary_lab(f"{LAB}{sites}")).name
    directory = routers.enter_context(scratch(lab))
    kernel.add_underlay_switch(namespace(lab, SWITCH))
    hosts = [handmade.bare_host(lab, 1), *(_add_site(lab, site, args.symmetric_nat) for site in range(sites))]
    for host in hosts:
        peers = () if host == hosts[0] else ("--ipalloc-init=observer", str(underlay_address(1)))
        options = (
            "--docker=off",
            "--no-vxlan",
            f"--state-dir={directory / host}",
            f"--socket={_control_socket(directory, host)}",
        )
        routers.enter_context(
            subprocess.Popen(
                kernel.inside(host, str(args.python), "-P", "-m", "weave.router", *options, *peers),
                env={**os.environ, "WEAVE_PASSWORD": "bench bench bench"},
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
            )
        )
    for address in [_attach_container(host, directory, args.python) for host in hosts]:
        handmade.wait_for_ping(f"{hosts[1]}.web", address)
    return namespace(lab, host_name(FIRST_GATEWAY_NUMBER))


def _control_socket(directory: Path, host: str) -> Path:
    """Return a path in the host's own directory, because a router keeps its runtime files beside its socket."""
    return directory / host / "weave.sock"


def _add_site(lab: str, site: int, is_symmetric: bool) -> str:
    """Add a NAT gateway with one host behind it, and return the host's namespace."""
    number = FIRST_GATEWAY_NUMBER + site
    gateway = namespace(lab, host_name(number))
    kernel.add_underlay_switch(gateway)
    public = f"{underlay_address(number)}/24"
    kernel.plug(namespace(lab, SWITCH), gateway, port=host_name(number), mac=underlay_mac(number), address=public)
    kernel.add_address(gateway, kernel.BRIDGE, f"192.168.{site}.1/24")
    rules = NAT.format(flags="fully-random" if is_symmetric else "")
    kernel.run(*kernel.inside(gateway, "nft", "-f", "-"), stdin=rules)
    kernel.run(*kernel.inside(gateway, "sysctl", "-w", *GATEWAY_SYSCTLS))
    host = namespace(lab, host_name(2 + site))
    kernel.add_namespace(host)
    kernel.plug(gateway, host, port="lan", mac=underlay_mac(2 + site), address=f"192.168.{site}.2/24")
    kernel.run("ip", "-n", host, "route", "add", "default", "via", f"192.168.{site}.1")
    return host


def _attach_container(host: str, directory: Path, python: Path) -> str:
    """Attach a new container once the host's router is ready, and return its IP."""
    container = f"{host}.web"
    kernel.add_namespace(container)
    attach = ("env", f"WEAVE_SOCKET={_control_socket(directory, host)}", str(python), "-P", "-m", "weave", "attach")
    done = probes.wait_for(
        lambda: subprocess.run(
            kernel.inside(host, *attach, "--fqdn", "web.weave.local", container),
            capture_output=True,
            text=True,
            check=False,
        ),
        lambda done: done.returncode == 0,
        f"the router of {host} attaches no container",
        ROUTER_READY_DEADLINE_S,
    )
    return done.stdout.split()[0].partition("/")[0]


def _uplink_bytes(gateway: str) -> int:
    counters = [f"/sys/class/net/eth0/statistics/{direction}_bytes" for direction in ("rx", "tx")]
    return sum(map(int, kernel.run(*kernel.inside(gateway, "cat", *counters)).split()))
