"""Apply random rulesets incrementally, and compare the kernel with a full load of the last; runs in a namespace.

python -m tests.lab.policy_replay      exit status 0 where every change led where a fresh load leads
"""

import json
import subprocess
from collections.abc import Sequence

import trio
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.unit.npc.random_clusters import clusters, mixed_origin_clusters
from weave.npc.kernel.enforcer import RulesetEnforcer, RulesetEnforcerOptions
from weave.npc.kernel.netlink import PolicyNetlink
from weave.npc.policy.model import ClusterSnapshot
from weave.npc.ruleset.compiler import LocalPods, RulesetCompiler
from weave.npc.ruleset.model import PolicyRuleset

TABLES = (("inet", "weave-npc"), ("bridge", "weave-npc"))


def listing() -> list[str]:
    """Return what the kernel has, without handles and in an order of its own."""
    lines: list[str] = []
    for table in TABLES:
        done = subprocess.run(["nft", "-j", "list", "table", *table], check=True, capture_output=True)
        listed = json.loads(done.stdout)
        position: dict[str, int] = {}
        for item in listed["nftables"]:
            [(kind, value)] = item.items()
            value.pop("handle", None)
            if kind in ("set", "map") and "elem" in value:
                value["elem"] = sorted(json.dumps(element, sort_keys=True) for element in value["elem"])
            if kind == "rule":
                position[value["chain"]] = value["position"] = position.get(value["chain"], 0) + 1
            if kind != "metainfo":
                lines.append(json.dumps(item, sort_keys=True))
    return sorted(lines)


async def enforce(rulesets: Sequence[PolicyRuleset]) -> None:
    with PolicyNetlink() as kernel:
        enforcer = RulesetEnforcer(RulesetEnforcerOptions(), kernel)
        for rules in rulesets:
            await enforcer.enforce(rules)
        assert enforcer.update_counters.full_loads == 1, "a change was refused"
        assert enforcer.update_counters.failed_updates == 0


@settings(max_examples=8, deadline=None, derandomize=True, database=None, suppress_health_check=list(HealthCheck))
@given(st.lists(clusters() | mixed_origin_clusters(), min_size=2, max_size=4))
def check(worlds: list[ClusterSnapshot]) -> None:
    compiler = RulesetCompiler()
    rulesets = [
        compiler.compile(cluster, LocalPods({key: pod.addresses for key, pod in cluster.pods.items()}))
        for cluster in worlds
    ]
    trio.run(enforce, rulesets)
    changed = listing()
    trio.run(enforce, rulesets[-1:])
    assert changed == listing()


if __name__ == "__main__":
    check()
