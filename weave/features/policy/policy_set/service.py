"""The policy set as the control API and the rollback of `weave policy apply` use it."""

from collections.abc import Collection, Mapping

import trio

from weave.api.errors import NotFound
from weave.api.policy_set import (
    EnforcementReport,
    PolicyEditReport,
    PolicyObjectReport,
    PolicySetReport,
    ReplacementDecision,
)
from weave.controllers.change_counter import GenerationCounter
from weave.features.policy.policy_set.controller import PolicySetController
from weave.features.policy.policy_set.hosts import PolicyHostsClient
from weave.features.policy.policy_set.state import Edit, PolicySet
from weave.features.policy.policy_set.supervisor import NpcSupervisor

LONG_POLL_S = 25.0


class PolicySetService:
    """Combines the replica, the local `weave-npc` and the other hosts."""

    def __init__(
        self, replica: PolicySetController, supervisor: NpcSupervisor, hosts: PolicyHostsClient, first_generation: int
    ) -> None:
        """`first_generation` is random, so that a client notices a restart of the router."""
        self._replica = replica
        self._supervisor = supervisor
        self._hosts = hosts
        self._generations = GenerationCounter(first_generation)
        replica.on_changed.subscribe(self._generations.increment)

    async def report(self, after: int | None) -> PolicySetReport | None:
        """Return the set as soon as its generation differs from `after`; None at the end of a long poll."""
        self._replica.require_enabled()
        try:
            with trio.move_on_after(LONG_POLL_S):
                return {
                    "Generation": await self._generations.wait_for_change(after),
                    "Version": self._replica.policies.version,
                    "Complete": self._replica.is_complete,
                    "NpcRequired": self._supervisor.is_npc_required,
                    "WipedHosts": self._replica.list_wiped_hosts(),
                    "Objects": _report_objects(self._replica.policies),
                    "LocalPolicies": dict(self._replica.local.manifests),
                    "Replaced": [
                        {"Name": policy.name, "Manifest": policy.manifest, "AppliedHere": policy.was_applied_here}
                        for policy in self._replica.local.replaced
                    ],
                }
        except trio.Cancelled:
            self._supervisor.check_npc()
            raise
        return None

    def manifests(self) -> Mapping[str, str]:
        """Return the objects that are in force, by name."""
        return self._replica.manifests()

    async def prepare_change(self) -> None:
        """Raise `WeaveError` unless this host has the set."""
        self._replica.require_enabled()
        await self._replica.wait_until_complete()

    async def change(self, manifests: Mapping[str, str | None]) -> None:
        """Change objects on all hosts, as one change; None removes an object."""
        await self._replica.change(manifests)

    async def remove(self, names: Collection[str]) -> None:
        """Remove objects on all hosts; raise `NotFound`, and remove nothing, if an object does not exist."""
        if unknown := sorted(set(names) - self.manifests().keys()):
            raise NotFound(f"the network has no {unknown[0]}; `weave policy ls` lists the policies")
        await self._replica.change(dict.fromkeys(names))

    async def wait_until_enforced(self) -> str:
        """Wait until this host enforces the set; return the error, or an empty string."""
        return await self._supervisor.wait_until_enforced()

    async def report_enforcement(self) -> EnforcementReport:
        """Wait until the reachable hosts enforce the set, and return the state of each host."""
        return await self._hosts.report_enforcement()

    def record_enforced_version(self, version: int) -> None:
        """Record the version of the set whose rules `weave-npc` has loaded."""
        self._supervisor.record_enforced_version(version)

    def resolve_replaced(self, generation: int, decision: ReplacementDecision) -> None:
        """Keep or drop the replaced policies. If the set has changed since `generation`, `weave-npc` decides again."""
        if generation == self._generations.generation:
            self._replica.resolve_replaced(decision)

    async def set_wiped(self, *, is_wiped: bool) -> None:
        """Stop or resume the enforcement of policy on this host."""
        self._replica.require_enabled()
        await self._supervisor.set_wiped(is_wiped=is_wiped)


def _report_objects(policies: PolicySet) -> list[PolicyObjectReport]:
    return [
        {
            "Name": name,
            **_report_edit(policies.edits[name][0]),
            "LostEdits": list(map(_report_edit, policies.lost_edits(name))),
        }
        for name in policies.manifests()
    ]


def _report_edit(edit: Edit) -> PolicyEditReport:
    return {"Manifest": edit.manifest, "Host": edit.author.host, "Time": edit.time}
