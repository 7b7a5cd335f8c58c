"""Rules by domain name: how much later a first connection is open, whether any is refused, how long names load.

Two containers of one host connect to uncached names: one has a rule by domain name, the other has none. The names come
from a name server behind the router's, the connections go to addresses of the host.
"""

import argparse
import json
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from bench.framework.harness import REPOSITORY, CannotMeasure, need_root, run, scratch
from bench.framework.report import AT_MOST, Result, Row, Verdict
from bench.framework.stats import interleaved
from weave.lab import kernel
from weave.lab.controllers import start_controllers
from weave.lab.lab import Lab, temporary_lab
from weave.lab.names import namespace

NAME = "names-policy"
MEASURED = "a connection by a new name, later than without a rule; refused of 10,000; 1,000 names: load"
GOAL = "≤ 1 ms; 0; ≤ 1 s"

LAB = "benchnames"
OUTSIDE = "198.18.0.0/15"
RULE, NONE = "with a rule", "without a rule"
BATCH = 50
"""New names for one sample."""


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--connections", type=int, default=10_000, help="first connections that must not be refused")
    parser.add_argument("--rounds", type=int, default=11, help="times that both containers connect to new names")
    parser.add_argument("--names", type=int, default=1000, help="names of the policy that is loaded")


def measure(args: argparse.Namespace) -> Result:
    """Load, connect, count."""
    need_root()
    with temporary_lab(LAB) as lab, scratch(NAME) as directory, ExitStack() as running:
        (directory / "resolv.conf").write_text("nameserver 127.0.0.1\n")
        (directory / "policies").mkdir()
        (directory / "policies" / "names.json").write_text(json.dumps(_policy()))
        lab.up(2, options=[f"--resolv-conf={directory / 'resolv.conf'}", "--trusted-subnets", "198.51.100.0/24"])
        load = running.enter_context(_process(lab, "h2", "load", args.names))
        loads = [load("again") for _ in range(5)]
        start_controllers(lab, directory / "policies")
        lab.execute("h1", "ip", "route", "add", "local", OUTSIDE, "dev", "lo")
        running.enter_context(_process(lab, "h1", "serve"))
        clients = {RULE: running.enter_context(_client(lab, "web")), NONE: running.enter_context(_client(lab, "job"))}
        samples = interleaved(
            {name: lambda client=client: client(BATCH) for name, client in clients.items()}, args.rounds
        )
        refused = sum(int(clients[RULE](BATCH)["refused"]) for _ in range(args.connections // BATCH))
    return _result(args, samples, refused, loads)


def _result(
    args: argparse.Namespace,
    samples: dict[str, list[dict[str, float]]],
    refused: int,
    loads: Sequence[dict[str, float]],
) -> Result:
    times = {name: [sample["ms"] for sample in batch] for name, batch in samples.items()}
    later = [with_rule - without_rule for with_rule, without_rule in zip(times[RULE], times[NONE], strict=True)]
    seconds = [load["seconds"] for load in loads]
    return Result(
        NAME,
        [
            *(Row.of(f"resolve and connect, {name}", durations, "ms") for name, durations in times.items()),
            Row.of("later by a rule, round by round", later, "ms"),
            Row.of(f"load {args.names} names with 10 addresses each", seconds, "s"),
        ],
        [
            Verdict.of(
                "later", later, 1, AT_MOST, "ms", what="latency that a rule by domain name adds to the first connection"
            ),
            Verdict(
                "refused",
                refused,
                0,
                AT_MOST,
                what=f"allowed connections to new domain names that are refused, out of {args.connections:,}",
            ),
            Verdict.of("load", seconds, 1, AT_MOST, "s", what=f"time to load rules for {args.names:,} domain names"),
        ],
        [f"each connection resolves a new name; the latency of a round is the median of {BATCH} connections"],
    )


def _policy() -> object:
    return {
        "apiVersion": "policy.networking.k8s.io/v1alpha2",
        "kind": "ClusterNetworkPolicy",
        "metadata": {"name": "names"},
        "spec": {
            "tier": "Admin",
            "priority": 1,
            "subject": {"pods": {"podSelector": {"matchLabels": {"app": "web"}}}},
            "egress": [
                {"action": "Accept", "to": [{"networks": ["10.32.0.0/12"]}]},
                {"action": "Accept", "to": [{"domainNames": ["*.example.org"]}]},
                {"action": "Deny", "to": [{"networks": ["0.0.0.0/0"]}]},
            ],
        },
    }


@contextmanager
def _client(lab: Lab, name: str) -> Iterator:  # type: ignore[type-arg]
    lab.run("h1", name, arguments=["--label", f"app={name}"])
    bridge = json.loads(lab.execute("h1", "ip", "-j", "-4", "address", "show", "weave").stdout)
    gateway = bridge[0]["addr_info"][0]["local"]
    lab.execute(name, "ip", "route", "add", OUTSIDE, "via", gateway)
    with _process(lab, name, "connect", gateway, name) as client:
        yield client


@contextmanager
def _process(lab: Lab, place: str, *words: object) -> Iterator:  # type: ignore[type-arg]
    """Have a part of the bench run on a host or in a container; it answers one line for each line."""
    netns = namespace(lab.name, place) if place.startswith("h") else namespace(lab.name, "h1", place)
    command = kernel.inside(netns, sys.executable, "-m", "bench.policy.names_parts", *map(str, words))
    process = subprocess.Popen(command, cwd=Path(REPOSITORY), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    assert process.stdin is not None
    assert process.stdout is not None

    def ask(what: object) -> dict[str, float]:
        print(what, file=process.stdin, flush=True)
        line = process.stdout.readline() if process.stdout else ""
        if not line:
            raise CannotMeasure(f"{words[0]} on {place} ended with {process.wait()}")
        reply: dict[str, float] = json.loads(line)
        return reply

    try:
        process.stdout.readline()  # it is ready
        yield ask
    finally:
        process.kill()
        process.communicate()
