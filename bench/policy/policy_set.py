"""The time from a change of the network's policy set until all hosts have stored it and loaded its rules.

Each host has a router, a `weave-npc` and one container. Each change edits one policy that selects all containers.
"""

import argparse
import json
import time
from collections.abc import Mapping, Sequence
from typing import Any, cast

from bench.framework.harness import CannotMeasure, need_root, run
from bench.framework.report import AT_MOST, Result, Row, Verdict
from weave.api.client import Client
from weave.api.policy_change import PolicyChange, encode_policy_change
from weave.api.policy_set import EnforcementReport, EnforcementState
from weave.lab import probes
from weave.lab.lab import temporary_lab

NAME = "policy-set"
MEASURED = "a change of the policy set, until it is in force on 30 hosts"
GOAL = "≤ 2 s"
PUBLISHES_ROWS = True
IN_SUITE = ("--changes", "3")

LAB = "benchset"
START_DEADLINE_S = 240.0
PAUSE_S = 4.0
"""The time between two changes, in which the hosts advertise the previous version."""


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--hosts", type=int, default=30, help="hosts of the network")
    parser.add_argument("--policies", type=int, default=100, help="policies in the set")
    parser.add_argument("--changes", type=int, default=7, help="changes that are timed")


def measure(args: argparse.Namespace) -> Result:
    """Start the hosts, apply the set, and time further changes on different hosts."""
    need_root()
    with temporary_lab(LAB) as lab:
        hosts = lab.up(args.hosts, options=["--trusted-subnets", "198.51.100.0/24"])
        for host in hosts:
            lab.run(host, f"db{host}", arguments=["--label", "app=app0"])
        apply_policies(lab.client(hosts[0]), [_policy(number, 80) for number in range(args.policies)])
        wait_until_enforced(lab.client(hosts[0]), len(hosts))
        seconds = []
        for number in range(args.changes):
            time.sleep(PAUSE_S)
            client = lab.client(hosts[number * 7 % len(hosts)])
            started = time.monotonic()
            apply_policies(client, [_policy(0, 1000 + number)])
            if (count := _count_enforcing(client)) != len(hosts):
                raise CannotMeasure(f"only {count} of {len(hosts)} hosts enforce a change")
            seconds.append(time.monotonic() - started)
    return Result(
        NAME,
        [Row.of(f"time until a change of the policy set is in force on {args.hosts} hosts", seconds, "s")],
        [
            Verdict(
                "slowest change",
                max(seconds),
                2,
                AT_MOST,
                "s",
                what=f"longest time until a change of the policy set is in force on {args.hosts} hosts",
            )
        ],
        [f"{args.policies} policies; all hosts share this machine's CPUs"],
    )


def apply_policies(client: Client, policies: Sequence[Mapping[str, Any]]) -> None:
    """Write NetworkPolicy objects of the default namespace to the set, and confirm the change."""
    objects = {f"NetworkPolicy default/{policy['metadata']['name']}": json.dumps(policy) for policy in policies}
    request = encode_policy_change(PolicyChange({}, 60, set_objects=objects))
    response = cast(dict[str, str], client.request_json("PUT", "policy", "change", body=request))
    client.request_or_raise("POST", "policy", "change", response["Change"])


def wait_until_enforced(client: Client, host_count: int) -> None:
    """Wait until all hosts enforce the set."""
    probes.wait_for(lambda: _count_enforcing(client), host_count.__eq__, "not enforced", START_DEADLINE_S)


def _count_enforcing(client: Client) -> int:
    report = cast(EnforcementReport, client.request_json("GET", "policy", "enforcement"))
    return sum(row["State"] == EnforcementState.ENFORCED for row in report["Hosts"])


def _policy(number: int, port: int) -> dict[str, Any]:
    selector = {"matchLabels": {"app": f"app{number}"}}
    return {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": f"p{number}"},
        "spec": {
            "podSelector": selector,
            "ingress": [{"from": [{"podSelector": selector}], "ports": [{"port": port}]}],
        },
    }
