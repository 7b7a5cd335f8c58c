"""Whether a host with ten times as many containers is slower: one more container, one more name, a restart.

Each container has an interface, an address and a name. On a host with 80 and then 800 of them, one more is attached and
detached, one more name is registered, and the router is killed and started. A restart adopts every container, so ten
times as many may take it up to ten times as long.

Then two hosts share 10 and 300 containers, which one policy selects as subjects and as peers. The bench measures the
CPU time of both routers and both `weave-npc` processes while the first host attaches one more container.
"""

import argparse
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress

from bench.containers.attach import attach
from bench.framework.harness import CannotMeasure, need_root, run
from bench.framework.report import AT_MOST, Result, Row, Verdict
from bench.framework.stats import ratios_to_median
from bench.policy.policy_set import apply_policies, wait_until_enforced
from bench.testbed.processes import precise_cpu_seconds
from weave.api.client import Client
from weave.lab import kernel
from weave.lab.lab import Lab, temporary_lab
from weave.lab.names import namespace
from weave.system.linux.procfs import read_process_file

NAME = "growth"
MEASURED = "ten times the containers: attach; register a name; restart. Thirty times: CPU of a remote weave-npc"
GOAL = "≤ 1.5; ≤ 1.5; ≤ 10. ≤ 1.5"
PUBLISHES_ROWS = True

FACTOR = 10
MILLI = 1000
SETTLE_S = 10.0
"""New containers look for duplicates of their IPv6 addresses, and tell their multicast groups."""
RESTARTS = 3
PROBE = "probe"
ATTACH, NAME_ADDED, RESTART = "attach", "name", "restart"
ACTIONS = {ATTACH: "attach a container", NAME_ADDED: "register a DNS name", RESTART: "restart the router"}
BOUNDS = {ATTACH: 1.5, NAME_ADDED: 1.5, RESTART: FACTOR}
POLICY_SIZES = (10, 300)
REMOTE_NPC, REMOTE_NPC_BOUND = "remote weave-npc", 1.5
PROCESSES = {
    "local router": ("h1", b"weave.router"),
    "local weave-npc": ("h1", b"weave.npc"),
    "remote router": ("h2", b"weave.router"),
    REMOTE_NPC: ("h2", b"weave.npc"),
}
POLICY = {
    "apiVersion": "networking.k8s.io/v1",
    "kind": "NetworkPolicy",
    "metadata": {"name": "all"},
    "spec": {"podSelector": {}, "ingress": [{"from": [{"podSelector": {}}]}]},
}
PROPAGATION_S = 0.4
"""The time in which all four processes handle an attach or a detach."""


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--containers", type=int, default=80, help="the usual size")
    parser.add_argument("--rounds", type=int, default=30, help="times that one more is attached and named")


def measure(args: argparse.Namespace) -> Result:
    """Measure one host without a policy, and then two hosts with a policy."""
    need_root()
    results = _measure_one_host(args), _measure_with_policy(args.rounds)
    rows = [row for result in results for row in result.rows]
    return Result(NAME, rows, [verdict for result in results for verdict in result.verdicts], [])


def _measure_one_host(args: argparse.Namespace) -> Result:
    """Fill a host to the usual size, and then to ten times that."""
    sizes = args.containers, args.containers * FACTOR
    taken: dict[int, dict[str, list[float]]] = {}
    with temporary_lab("benchgrow") as lab:
        lab.up(1)
        client, count = lab.client("h1"), 0
        kernel.add_namespace(namespace(lab.name, "h1", PROBE))
        for size in sizes:
            for number in range(count, size):
                container = namespace(lab.name, "h1", f"c{number}")
                kernel.add_namespace(container)
                attach(client, container)
            count = size
            time.sleep(SETTLE_S)
            taken[size] = _one_more(lab, client, args.rounds)
    rows = [
        Row.of(ACTIONS[what], [value * MILLI for value in taken[size][what]], "ms", side=f"{size} local containers")
        for what in BOUNDS
        for size in sizes
    ]
    few, many = sizes
    return Result(
        NAME,
        rows,
        [
            Verdict.of(
                what,
                ratios_to_median(taken[many][what], taken[few][what]),
                bound,
                AT_MOST,
                what=f"time to {ACTIONS[what]} with {many} local containers ÷ with {few}",
            )
            for what, bound in BOUNDS.items()
        ],
        [],
    )


def _one_more(lab: Lab, client: Client, rounds: int) -> dict[str, list[float]]:
    probe = namespace(lab.name, "h1", PROBE)
    times: dict[str, list[float]] = {what: [] for what in BOUNDS}
    for number in range(rounds):
        began = time.perf_counter()
        attach(client, probe)
        attached = time.perf_counter()
        client.request_or_raise("PUT", "name", PROBE, "192.0.2.9", body={"fqdn": f"n{number}.weave.local."})
        times[NAME_ADDED].append(time.perf_counter() - attached)
        times[ATTACH].append(attached - began)
        client.request_json("DELETE", "attachment", probe)
    for _ in range(RESTARTS):
        lab.kill("h1")
        began = time.perf_counter()
        lab.start("h1")
        times[RESTART].append(time.perf_counter() - began)
    return times


def _measure_with_policy(rounds: int) -> Result:
    cpu_ms: dict[int, dict[str, list[float]]] = {}
    with temporary_lab("benchgrow") as lab:
        hosts = lab.up(2)
        kernel.add_namespace(namespace(lab.name, "h1", PROBE))
        apply_policies(lab.client("h1"), [POLICY])
        wait_until_enforced(lab.client("h1"), len(hosts))
        pids = {name: _find_pid(namespace(lab.name, host), module) for name, (host, module) in PROCESSES.items()}
        count = 0
        for size in POLICY_SIZES:
            for number in range(count, size):
                host = hosts[number % len(hosts)]
                container = namespace(lab.name, host, f"c{number}")
                kernel.add_namespace(container)
                attach(lab.client(host), container)
            count = size
            time.sleep(SETTLE_S)
            cpu_ms[size] = _cpu_ms_per_attach(lab, pids, rounds)
    few, many = POLICY_SIZES
    rows = [
        Row.of(f"CPU time of the {name} for one attach", cpu_ms[size][name], "ms", side=f"{size} containers, policy")
        for name in PROCESSES
        for size in POLICY_SIZES
    ]
    verdict = Verdict.of(
        REMOTE_NPC,
        ratios_to_median(cpu_ms[many][REMOTE_NPC], cpu_ms[few][REMOTE_NPC]),
        REMOTE_NPC_BOUND,
        AT_MOST,
        what=f"CPU time of weave-npc for one attach on another host with {many} containers ÷ with {few}",
    )
    return Result(NAME, rows, [verdict], [])


def _find_pid(netns: str, module: bytes) -> int:
    for pid in kernel.pids_in(netns):
        with suppress(OSError):  # the process has exited
            if module in read_process_file(pid, "cmdline").split(b"\0"):
                return pid
    raise CannotMeasure(f"{module.decode()} does not run in {netns}")


def _cpu_ms_per_attach(lab: Lab, pids: Mapping[str, int], rounds: int) -> dict[str, list[float]]:
    client, probe = lab.client("h1"), namespace(lab.name, "h1", PROBE)
    cpu_ms: dict[str, list[float]] = {name: [] for name in pids}
    for _ in range(rounds):
        before = {name: precise_cpu_seconds(pid) for name, pid in pids.items()}
        attach(client, probe)
        time.sleep(PROPAGATION_S)
        for name, pid in pids.items():
            cpu_ms[name].append((precise_cpu_seconds(pid) - before[name]) * MILLI)
        client.request_json("DELETE", "attachment", probe)
        time.sleep(PROPAGATION_S)
    return cpu_ms
