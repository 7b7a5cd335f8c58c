"""Ask the other hosts whether they enforce the policy set, and which containers they leave open.

request    {"version": n, "writer": w, "serial": s}    wait until a set with these changes is stored and enforced
response   {"error": text, "local": text}              no error if the set is enforced; the names of the local policies
           {..., "confirmed": list}                    this host's entry for the list of confirmations (`summaries`)
request    {"subjects": [[address, direction]...]}
response   {"open": [index...]}                        the subjects that are local containers without any policy
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import trio

from weave.api import codes
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.findings import Finding
from weave.api.policy_set import ENFORCE_TIMEOUT_S, EnforcementReport, EnforcementState, HostEnforcementReport
from weave.api.text.formatting import abbreviate_list
from weave.controllers.change_counter import GenerationCounter
from weave.controllers.component import CheckInputs, Component
from weave.controllers.rpc import MAX_QUEUED, Body, RpcChannel, call_all_hosts
from weave.errors import WeaveError
from weave.features.policy.policy_set.controller import MAX_LISTED, PolicySetController
from weave.features.policy.policy_set.gossip import FEATURE, Confirmations, decode_confirmations, decode_summary
from weave.features.policy.policy_set.npc_process import QUERY_TIMEOUT_S, NpcProcess
from weave.features.policy.policy_set.summaries import COLLECT_TIMEOUT_S
from weave.features.policy.policy_set.supervisor import NpcSupervisor
from weave.hooks import AsyncHook
from weave.mesh.service import MeshService
from weave.mesh.views import PeerView
from weave.model.names import PeerName
from weave.wire import Plain, expect_int, expect_list, expect_str

KIND = "policy"
RESPONSE_TIMEOUT_S = ENFORCE_TIMEOUT_S + 2 * QUERY_TIMEOUT_S
MAX_SUBJECTS = 1000
"""The number of containers in one request, which must fit into a unicast message."""
MAX_ERROR_CHARACTERS = 1000


class _Response(NamedTuple):
    """A host's response to a request for the enforcement of a set."""

    error: str
    local_policies: str
    confirmed: Confirmations | None


class PolicyHostsClient:
    """Sends this host's requests about policy to the other hosts, and answers their requests."""

    def __init__(
        self,
        mesh: MeshService,
        local_peer: PeerName,
        policy_set: PolicySetController,
        supervisor: NpcSupervisor,
        process: NpcProcess,
        members: Callable[[], Mapping[PeerName, str]],
        attachments: Callable[[], Sequence[ContainerAttachment]],
    ) -> None:
        """`members` returns the nicknames of all hosts, including hosts that have been down for a long time."""
        self.before_reporting = AsyncHook[[]]()
        """Awaited before this host reports the enforcement of a change."""
        self._mesh = mesh
        self._local_peer = local_peer
        self._policy_set = policy_set
        self._supervisor = supervisor
        self._process = process
        self._list_members = members
        self._list_attachments = attachments
        self._rpc = RpcChannel(mesh, KIND, self._handle_request, MAX_QUEUED)
        self._set_changes = GenerationCounter(0)
        self._local_edits = GenerationCounter(0)
        policy_set.on_changed.subscribe(self._set_changes.increment)
        policy_set.on_edited.subscribe(self._local_edits.increment)

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for this controller."""
        return Component(
            name="policy requests",
            tasks=(self._rpc.run, self._collect_after_edits),
            message_handlers={KIND: self._rpc.receive_message},
            check=CheckInputs(query_findings=self._find_open_containers),
            rejected_message_counts=self._rpc.dropped_message_counts.copy,
        )

    async def report_enforcement(self) -> EnforcementReport:
        """Wait until all reachable hosts enforce this host's replica, or have failed to; return each host's state."""
        self._policy_set.require_enabled()
        version = self._policy_set.policies.version
        peers = {peer.name: peer for peer in self._mesh.core.peers() if peer.uid}
        asked = [name for name, peer in peers.items() if _has_reachable_replica(peer)]
        responses = await self._collect_confirmations(asked, RESPONSE_TIMEOUT_S)
        await self.before_reporting()
        members = {**self._list_members(), **{name: peers[name].nickname for name in peers if peers[name].reachable}}
        hosts = [_describe_host(nickname, peers.get(name), responses.get(name)) for name, nickname in members.items()]
        return {"Version": version, "Hosts": sorted(hosts, key=lambda host: host["Name"])}

    async def _collect_after_edits(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Ask for the confirmations of each local edit at once, so that the request arrives before the set."""
        task_status.started()
        generation = 0
        while True:
            generation = await self._local_edits.wait_for_change(generation)
            hosts = self._mesh.core.reachable_peers().intersection(self._policy_set.summaries.list_hosts_to_collect())
            await self._collect_confirmations(sorted(hosts - {self._local_peer}), COLLECT_TIMEOUT_S)

    async def _collect_confirmations(self, hosts: Iterable[PeerName], timeout_s: float) -> dict[str, _Response]:
        """Wait until the hosts enforce this host's replica, gossip their confirmations, and return their responses."""
        policies = self._policy_set.policies
        request = {"version": policies.version, "writer": 0, "serial": 0}
        if newest := max((edits[0] for edits in policies.edits.values()), key=lambda edit: edit.version, default=None):
            request |= {"writer": newest.author.writer, "serial": newest.serial}

        async def ask(peer: PeerName, _name: str) -> _Response:
            body = await (self._handle_request(request) if peer == self._local_peer else self._rpc.call(peer, request))
            return _Response(
                error=expect_str(body.get("error"), "an error", max_len=MAX_ERROR_CHARACTERS),
                local_policies=expect_str(body.get("local", ""), "local policies", max_len=MAX_ERROR_CHARACTERS),
                confirmed=decode_confirmations(body.get("confirmed")),
            )

        responses, _ = await call_all_hosts({peer: peer for peer in hosts}, ask, timeout_s)
        confirmed = [response.confirmed for response in responses.values() if response.confirmed is not None]
        self._policy_set.summaries.publish_list(policies.version, policies.digest, confirmed)
        return responses

    async def _handle_request(self, request: Body) -> Mapping[str, Plain]:
        if "subjects" in request:
            return {"open": await self._select_open_subjects(request["subjects"])}
        version, writer, serial = (expect_int(request.get(key), key) for key in ("version", "writer", "serial"))
        if version > self._policy_set.policies.version:
            self._policy_set.summaries.expect_list(version)
        error = await self._wait_until_enforced(version, writer, serial)
        confirmed = self._policy_set.summaries.confirm()
        return {
            **({} if confirmed is None else {"confirmed": confirmed.encode()}),
            "error": " ".join(error.split())[:MAX_ERROR_CHARACTERS],
            "local": self._policy_set.describe_local_policies()[:MAX_ERROR_CHARACTERS],
        }

    async def _wait_until_enforced(self, version: int, writer: int, serial: int) -> str:
        with trio.move_on_after(ENFORCE_TIMEOUT_S) as receiving:
            generation = None
            while (policies := self._policy_set.policies).version < version or not policies.has_change(writer, serial):
                generation = await self._set_changes.wait_for_change(generation)
        if receiving.cancelled_caught:
            return "the change has not arrived"
        error = await self._supervisor.wait_until_enforced()
        await self.before_reporting()
        try:
            await self._policy_set.save()
        except WeaveError as exc:
            return f"the change is lost at the next reboot: {exc}"
        return error

    async def _query_subjects(self) -> list[Mapping[str, Any]] | None:
        """Return each container IP and direction that a policy selects; None if `weave-npc` does not respond."""
        if not self._process.is_running():
            return None if self._supervisor.is_npc_required else []
        rows = (await self._process.query("subjects") or {}).get("subjects")
        return rows if isinstance(rows, list) else None

    async def _select_open_subjects(self, subjects: object) -> list[int]:
        rows = await self._query_subjects()
        if rows is None:  # other findings report that weave-npc does not respond
            return []
        governed = [[row["address"], row["direction"]] for row in rows if row["local"]]
        local = [str(address.ip) for attachment in self._list_attachments() for address in attachment.addresses]
        return [
            index
            for index, subject in enumerate(expect_list(subjects, "subjects", max_len=MAX_SUBJECTS))
            if expect_list(subject, "a subject", size=2)[0] in local and subject not in governed
        ]

    async def _find_open_containers(self) -> list[Finding]:
        """Return a finding for each host that leaves containers open, although this host's files select them."""
        rows = [row for row in await self._query_subjects() or () if row["files"] and not row["local"]][:MAX_SUBJECTS]
        if not rows:
            return []
        request = {"subjects": [[row["address"], row["direction"]] for row in rows]}
        peers = {peer.name: peer for peer in self._mesh.core.peers() if _has_reachable_replica(peer)}

        async def ask(peer: PeerName, _name: str) -> list[Mapping[str, Any]]:
            indexes = expect_list((await self._rpc.call(peer, request)).get("open"), "the open containers")
            return [rows[expect_int(index, "an index", 0, len(rows) - 1)] for index in indexes]

        asked: dict[str, PeerName] = {name: name for name, peer in peers.items() if not peer.is_self}
        open_rows, _ = await call_all_hosts(asked, ask, QUERY_TIMEOUT_S)
        return [
            codes.POLICY_FILE_MISSING.finding(
                remote=peers[PeerName(name)].nickname,
                containers=abbreviate_list(sorted({row["container"] for row in selected}), MAX_LISTED),
                policies=abbreviate_list(sorted({policy for row in selected for policy in row["files"]}), MAX_LISTED),
            )
            for name, selected in sorted(open_rows.items())
            if selected
        ]


def _has_reachable_replica(peer: PeerView) -> bool:
    return peer.reachable and decode_summary(peer.features.get(FEATURE)) is not None


def _describe_host(nickname: str, peer: PeerView | None, response: _Response | None) -> HostEnforcementReport:
    """Return a host's state. `response` is None if the host was not asked, or did not respond."""
    if response is not None:
        state = EnforcementState.FAILED if response.error else EnforcementState.ENFORCED
    elif peer is not None and peer.reachable and peer.features.get(FEATURE) is False:
        state = EnforcementState.KUBERNETES
    else:
        state = EnforcementState.UNREACHABLE
    return {
        "Name": nickname,
        "Local": peer is not None and peer.is_self,
        "State": state,
        "Reason": "" if response is None else response.error,
        "LocalPolicies": "" if response is None else response.local_policies,
    }
