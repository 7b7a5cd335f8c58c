"""The default installation on a WireGuard link, beside a routed WireGuard network as Flannel and Uncloud build it.

    container --veth-- br0 --routed-- wg0 -- underlay -- wg0 --routed-- br0 --veth-- container

All four hosts run Docker. On weave's hosts, a policy also selects every container.
"""

import argparse
from collections.abc import Sequence
from contextlib import ExitStack, closing
from functools import partial
from ipaddress import ip_network
from pathlib import Path as File
from tempfile import TemporaryDirectory

from bench.datapath import handmade_sealed
from bench.datapath.vxlan import STREAM, TRIPS, default_installation
from bench.framework.report import Result, Row, Verdict
from bench.framework.stats import interleaved, ratios
from bench.testbed import handmade
from bench.testbed.iperf import Path, servers
from bench.testbed.round_trips import echo_servers
from tests.lab.dockerd import Dockerd
from weave.api.report import MODE_WIREGUARD
from weave.lab import kernel
from weave.lab.names import host_name

LAB = "benchrouted"
WEAVE, ROUTED = "weave", "routed WireGuard"
GOAL = 0.95
HOSTS = (206, 207)
MTU = 1420
RANGE = "10.210.0.0/16"
FIREWALL = (
    f"-A FORWARD -s {RANGE} -j ACCEPT",
    f"-A FORWARD -d {RANGE} -j ACCEPT",
    f"-t nat -A POSTROUTING -s {RANGE} ! -d {RANGE} -j MASQUERADE",
)
LABELS = {STREAM: "routed", TRIPS: "routed-trips"}
UNITS = {STREAM: (1e6, "Mb/s"), TRIPS: (1e3, "k/s")}
COUNTED = {STREAM: (8 * 1024, "KiB of the stream"), TRIPS: (1, "round trip")}
INSTRUCTIONS_PER_S = 1e9
"""The clock of the QEMU guest."""


def compare(result: Result, args: argparse.Namespace) -> None:
    """Measure both networks in turns, and add the rows and verdicts to `result`."""
    with ExitStack() as stack:
        weave = stack.enter_context(default_installation(LAB, "--flow-cache", args.congestion, MODE_WIREGUARD))
        routed, routed_server = _build_routed_network(args.congestion)
        stack.enter_context(servers([*weave.servers, routed_server]))
        trips = stack.enter_context(echo_servers([*weave.servers, routed_server], cpu_time=False))
        paths = {WEAVE: weave.remote, ROUTED: routed}
        for path in paths.values():  # the cache attaches to a port within a second of its first traffic
            path.bits_per_second(1)
        streams = {name: partial(path.bits_per_second, args.seconds) for name, path in paths.items()}
        exchanges = {name: partial(trips, path, args.seconds / 2) for name, path in paths.items()}
        rates = {STREAM: interleaved(streams, args.rounds), TRIPS: interleaved(exchanges, args.rounds)}
    for what, by_side in rates.items():
        result.rows += [_row(what, side, samples, args.counts_instructions) for side, samples in by_side.items()]
        shares = ratios(by_side[WEAVE], by_side[ROUTED])
        result.verdicts.append(Verdict.of(LABELS[what], shares, GOAL, what=f"TCP {what}, {WEAVE} ÷ {ROUTED}"))


def _row(what: str, side: str, rates: Sequence[float], is_counted: bool) -> Row:
    if is_counted:
        amount, name = COUNTED[what]
        return Row.of(f"instructions for each {name}: {side}", [INSTRUCTIONS_PER_S * amount / rate for rate in rates])
    scale, unit = UNITS[what]
    return Row.of(f"{what}: {side}", [rate / scale for rate in rates], unit)


def _build_routed_network(congestion: str) -> tuple[Path, str]:
    """Build the network in weave's lab; return its path, and the network namespace of its server."""
    client, server = (_add_host(own, other) for own, other in (HOSTS, HOSTS[::-1]))
    address = f"{_subnet(HOSTS[1])}.{handmade.POD_NUMBER}"
    handmade.wait_for_ping(client, address)
    return Path(client, address, congestion), server


def _subnet(number: int) -> str:
    return f"10.210.{number}"


def _add_host(number: int, other: int) -> str:
    """Add a host with Docker's rules and one container; return the container's network namespace."""
    host = handmade.bare_host(LAB, number)
    with TemporaryDirectory() as place, closing(Dockerd(LAB, host_name(number), File(place))) as docker:
        docker.start()  # its rules stay
    remote = ip_network(f"{_subnet(other)}.0/{handmade.POD_PREFIX_LENGTH}")
    handmade_sealed.wireguard(host, number, other, routes=[remote])
    for rule in FIREWALL:
        kernel.run(*kernel.inside(host, "iptables", *rule.split()))
    return handmade.routed_pod(host, _subnet(number), MTU)
