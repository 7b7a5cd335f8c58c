"""Processor time to find the routes to 4,096 containers, and to announce them to a BGP router."""

import argparse
import time
from collections.abc import Sequence
from ipaddress import IPv4Address, ip_address
from typing import TYPE_CHECKING

from bench.harness import run
from bench.report import AT_MOST, Result, Row, Verdict
from bench.stats import interleaved, median

if TYPE_CHECKING:
    from weave.model.addresses import IPAddress

NAME = "bgp"
GOAL = "≤ 0.2 s"
CONTAINERS = 4096
FIRST = int(ip_address("10.32.0.1"))


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=int, default=7, help="times that the routes are announced")


def measure(args: argparse.Namespace) -> Result:
    """Announce the routes in a new session, and then one more."""
    from weave.features.traffic.bgp.messages import MessageType, OpenMessage, encode_message, encode_open
    from weave.features.traffic.bgp.prefixes import prefixes_to_advertise
    from weave.features.traffic.bgp.session import Session, SessionConfig

    containers = [ip_address(FIRST + 2 * number) for number in range(CONTAINERS)]
    us = SessionConfig(64513, 64512, IPv4Address("192.0.2.1"), {4: IPv4Address("192.0.2.1")})
    hello = encode_open(OpenMessage(64512, 90, IPv4Address("192.0.2.9"))) + encode_message(MessageType.KEEPALIVE)

    def session(containers: Sequence["IPAddress"]) -> Session:
        made = Session(us, prefixes_to_advertise([], containers).prefixes, 0.0, is_restarting=False)
        made.receive(hello, 0.0)
        assert len(made.take_output()) > 5 * len(containers)
        return made

    def announce() -> float:
        start = time.process_time()
        session(containers)
        return time.process_time() - start

    def change() -> float:
        made = session(containers[1:])
        start = time.process_time()
        made.announce(prefixes_to_advertise([], containers).prefixes)
        assert made.take_output()
        return time.process_time() - start

    times = interleaved({"all routes": announce, "one more": change}, args.rounds)
    return Result(
        NAME,
        [Row.of(name, samples, "s") for name, samples in times.items()],
        [Verdict("time", median(times["all routes"]), 0.2, AT_MOST, "s")],
    )
