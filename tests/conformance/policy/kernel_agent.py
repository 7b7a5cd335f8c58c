"""The host agent: enforces the policies it receives in its network namespace, and reports completion.

It is the controller without its process: store, compiler, enforcer, and the same changes from step to step.
"""

import json
import sys
from ipaddress import ip_address

import trio

from weave.npc.kernel.bridge_netfilter import enable_bridge_netfilter
from weave.npc.kernel.enforcer import RulesetEnforcer, RulesetEnforcerOptions
from weave.npc.kernel.netlink import PolicyNetlink
from weave.npc.policy.model import NamespacedName
from weave.npc.ruleset.compiler import LocalPods, RulesetCompiler
from weave.npc.source.store import ObjectRemoved, PolicyStore, parse_changed_object, read_object_key


async def main() -> None:
    enable_bridge_netfilter()
    store, compiler = PolicyStore(), RulesetCompiler()
    with PolicyNetlink() as kernel:
        enforcer = RulesetEnforcer(RulesetEnforcerOptions(), kernel)
        async for line in trio.wrap_file(sys.stdin):
            asked = json.loads(line)
            if asked["untracked"]:
                enforcer.require_header_rules()
            reported = {read_object_key(manifest): manifest for manifest in asked["manifests"]}
            store.apply(
                [
                    *(parse_changed_object(identity, manifest) for identity, manifest in reported.items()),
                    *(ObjectRemoved(identity) for identity in list(store.objects) if identity not in reported),
                ]
            )
            local = LocalPods(
                {NamespacedName(*key.split("/")): (ip_address(address),) for key, address in asked["pods"].items()},
                frozenset(map(ip_address, asked["others"])),
            )
            await enforcer.enforce(compiler.compile(store.snapshot, local))
            print(
                json.dumps(
                    {"errors": enforcer.update_counters.failed_updates, "full": enforcer.update_counters.full_loads}
                ),
                flush=True,
            )


if __name__ == "__main__":
    trio.run(main)
