"""Preview of a policy against the recorded connections of 8 days: processor time, and size of the record on disk."""

import argparse
import random
import time
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from ipaddress import ip_address
from typing import TYPE_CHECKING

from bench.harness import run
from bench.report import AT_MOST, Result, Row, Verdict
from bench.stats import interleaved, median

if TYPE_CHECKING:
    from weave.npc.policy.model import ClusterSnapshot

NAME = "policy-try"
MEASURED = "20,000 recorded flows, 500 pods, 100 policies: processor time of a preview; size of the record"
GOAL = "≤ 1 s; ≤ 20 MB"

SEED = 7
NAMESPACES, APPS = 10, 10
PORTS = (80, 443, 5432, 6379, 8080, 9090)
FIRST = int(ip_address("10.32.0.1"))
MEGA = 1e6


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--flows", type=int, default=20_000, help="recorded pairs of client and server")
    parser.add_argument("--pods", type=int, default=500, help="pods of the cluster")
    parser.add_argument("--rounds", type=int, default=7, help="times that the preview is made")


def measure(args: argparse.Namespace) -> Result:
    """Evaluate the flows against a new policy, and write them in the format of the router's history."""
    from weave.features.flows.history import HistoryEntry, encode_history
    from weave.npc.explain.replay import replay_flows
    from weave.npc.policy.manifests import build_snapshot, parse_manifest
    from weave.npc.policy.matrix import replace_policies

    pods = [_pod(number) for number in range(args.pods)]
    policies = [_policy(number) for number in range(NAMESPACES * APPS)]
    before = build_snapshot([parse_manifest(manifest) for manifest in (*pods, *policies)])
    changes = {
        "one policy": build_snapshot([parse_manifest(_policy(0, "app5"))]),
        "all policies": build_snapshot([parse_manifest(_policy(number, "app5")) for number in range(len(policies))]),
    }
    flows = _flows(args, pods)
    owners = {ip_address(_address(number)): f"{number:064x}" for number in range(args.pods)}

    def preview(change: "ClusterSnapshot") -> float:
        after = replace_policies(before, replace(before, policies={**before.policies, **change.policies}))
        start = time.process_time()
        assert replay_flows(before, after, flows, owners).newly_denied
        return time.process_time() - start

    times = interleaved({name: partial(preview, change) for name, change in changes.items()}, args.rounds)
    size = sum(
        map(
            len,
            encode_history(
                [HistoryEntry(flow["From"], flow["To"], flow["Protocol"], flow["Port"], 1.8e9) for flow in flows]
            ),
        )
    )
    return Result(
        NAME,
        [
            *(Row.of(f"change of {name}", samples, "s") for name, samples in times.items()),
            Row("record", size / MEGA, "MB"),
        ],
        [
            Verdict("time", median(times["all policies"]), 1, AT_MOST, "s"),
            Verdict("size", size / MEGA, 20, AT_MOST, "MB"),
        ],
        [f"{args.flows} flows between {args.pods} pods; {len(policies)} policies"],
    )


def _address(number: int) -> str:
    return str(ip_address(FIRST + number))


def _pod(number: int) -> dict[str, object]:
    namespace, app = number % NAMESPACES, number // NAMESPACES % APPS
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "status": {"podIP": _address(number)},
        "metadata": {
            "name": f"app{app}-6d5f7c9b8-{number:05}",
            "namespace": f"n{namespace}",
            "labels": {"app": f"app{app}", "pod-template-hash": "6d5f7c9b8"},
        },
    }


def _policy(number: int, client: str = "") -> dict[str, object]:
    """Return a policy that opens an app to its namespace and to two apps of others, or to one app alone."""
    namespace, app = number % NAMESPACES, number // NAMESPACES % APPS
    peers = (
        [{"podSelector": {"matchLabels": {"app": client}}}]
        if client
        else [
            {"podSelector": {}},
            *(
                {"namespaceSelector": {}, "podSelector": {"matchLabels": {"app": f"app{(app + more) % APPS}"}}}
                for more in (1, 2)
            ),
        ]
    )
    return {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": f"app{app}", "namespace": f"n{namespace}"},
        "spec": {
            "podSelector": {"matchLabels": {"app": f"app{app}"}},
            "policyTypes": ["Ingress"],
            "ingress": [{"from": peers}],
        },
    }


def _flows(args: argparse.Namespace, pods):  # type: ignore[no-untyped-def]
    chooser = random.Random(SEED)

    def end(number: int) -> dict[str, str]:
        meta = pods[number]["metadata"]
        return {
            "Name": f"{meta['namespace']}/{meta['name']}",
            "Address": _address(number),
            "NickName": "host1",
            "ContainerID": f"{number:064x}",
        }

    ends = [end(number) for number in range(args.pods)]
    return [
        {
            "From": chooser.choice(ends),
            "To": chooser.choice(ends),
            "Protocol": "tcp",
            "Port": chooser.choice(PORTS),
            "Connections": 3,
            "Bytes": 100,
            "SecondsAgo": 60.0,
            "Verdict": "allowed",
            "Policy": "",
            "Host": "host1",
        }
        for _ in range(args.flows)
    ]
