"""A controller without a policy source or a kernel."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import cast

import trio

from tests.unit.npc.source.updates import pod, policy, upsert
from weave.model.containers.labels import POD_NAME, POD_NAMESPACE
from weave.npc.controller import PolicyController
from weave.npc.kernel.enforcer import RulesetEnforcerOptions
from weave.npc.kernel.netlink import PolicyNetlink
from weave.npc.placement import CompilerInputBuilder, PodSource
from weave.npc.ruleset.compiler import RulesetCompiler
from weave.npc.source.store import Deliver


def endpoint(address: str) -> dict[str, object]:
    return {
        "mac": "02:00:00:00:00:01",
        "container": "c",
        "addresses": [f"{address}/12"],
        "nickname": "h1",
        "peer": "p",
        "interface": "eth0",
        "local": True,
        "labels": {POD_NAMESPACE: "x", POD_NAME: "web"},
    }


@dataclass
class NoSource:
    directory = None

    async def run(self, deliver: Deliver) -> None:
        await trio.sleep_forever()


@dataclass
class FakeKernel:
    port_id: int = 1
    state: tuple[None, None] = field(default=(None, None))

    def table_fingerprints(self) -> tuple[None, None]:
        return self.state


def controller(tmp_path: Path) -> PolicyController:
    """Return a controller as after it enforced a policy, on no kernel."""
    made = PolicyController(
        NoSource(),
        tmp_path / "router",
        PodSource.KUBERNETES,
        cast(PolicyNetlink, FakeKernel()),
        RulesetEnforcerOptions(),
    )
    made.policy_store.apply([upsert(pod()), upsert(policy()), upsert(policy("odd", {"podSelector": {}, "what": 1}))])
    made.endpoint_store.replace_endpoints([])
    placed = CompilerInputBuilder(PodSource.CONTAINERS).build(made.policy_store.snapshot, [])
    made.compiler_input = placed
    made.enforcer.loaded_ruleset = RulesetCompiler().compile(placed.cluster, placed.local_pods)
    return made


def endpoints_response(**fields: object) -> dict[str, object]:
    """Return the router's response to `GET /endpoints`, by default for a host without containers."""
    return {
        "generation": 1,
        "revision": 1,
        "endpoints": [],
        "endpoints_complete": True,
        "hosts": [],
        "hosts_complete": True,
        "selector_keys": [],
        "foreign_interfaces": [],
        "bridge_services": [],
        "resolvers": [],
        "local_networks": None,
        **fields,
    }
