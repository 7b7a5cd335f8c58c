"""Query the local weave-npc for its verdict on a packet, and convert the verdict to trace steps."""

import json
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import trio

from weave.api import codes
from weave.api.client import Client, NotRunning, Unreachable
from weave.api.diagnosis.findings import Finding
from weave.api.text.formatting import abbreviate_list
from weave.diagnosis.findings.names import ResolvConf, fqdn_policy_resolver_findings
from weave.diagnosis.gather.process import read_process_facts
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.endpoints import TraceEndpoint
from weave.diagnosis.trace.path import TracedFlow
from weave.errors import EnvironmentFailure, WeaveError
from weave.model.addresses import IPAddress
from weave.model.containers.labels import Labels
from weave.nft.admission import has_policy_admission_table

TIMEOUT_S = 1.0
MAX_UNMATCHED = 3
"""The maximum number of unmatched selectors that are listed. A cluster may have many on purpose."""
MAX_LISTED = 3
"""The maximum number of objects or files that one finding names."""


class NpcClient:
    """Queries the policy controller of this host, if there is one."""

    def __init__(self, socket: Path, *, is_expected: bool = False) -> None:
        self._client = Client(socket)
        self._is_expected = is_expected

    async def trace_policy(
        self,
        status: RouterStatus,
        src: TraceEndpoint,
        dst: TraceEndpoint,
        flow: TracedFlow,
        read_resolv_conf: Callable[[], Awaitable[ResolvConf]],
    ) -> list[Finding]:
        """Return the trace steps with the local policy verdicts for the packet from `src` and for DNS queries."""
        if not await trio.to_thread.run_sync(_has_policy_rules):
            return []
        addresses = (dst.address, src.address) if flow.is_return_path else (src.address, dst.address)
        verdict = await self._query_verdict(*addresses, flow.protocol, flow.port)
        if verdict is None:
            return [await self._explain_missing_verdict()]
        request = " ".join(filter(None, (*map(str, addresses), flow.display_name if flow.port else "")))
        steps = [_verdict_to_step(verdict, "ingress" if flow.is_return_path else "egress", flow, request)]
        if not flow.is_return_path:
            if (
                dst.overlay_endpoint is None
                and verdict.get("domain_rules")
                and _deny_reason(verdict, "egress") is not None
            ):
                steps += fqdn_policy_resolver_findings(status, src.display_name, await read_resolv_conf())
            steps += await self.find_unmatched_selectors(*addresses)
            if (denial := await self.find_dns_denial(status, src)) is not None:
                steps.append(denial)
        return steps

    async def trace_local_connection(
        self, source: IPAddress, destination: IPAddress, flow: TracedFlow, request: str, *, is_unknown: bool
    ) -> list[Finding]:
        """Return the trace steps with this host's verdicts for a connection to a local container.

        `request` has the arguments of `weave policy trace` that explain a denial.
        """
        if not await trio.to_thread.run_sync(_has_policy_rules):
            return []
        query = {"src": str(source), "dst": str(destination), "proto": flow.protocol, "port": str(flow.port)}
        verdict = await self._query("kernel", **query, unknown_client="true" if is_unknown else "")
        if verdict is None:
            return [await self._explain_missing_verdict()]
        directions = ("ingress",) if _deny_reason(verdict, "egress") is None else ("egress", "ingress")
        return [_verdict_to_step(verdict, direction, flow, request) for direction in directions]

    async def _explain_missing_verdict(self) -> Finding:
        return codes.NPC_STOPPED.finding() if await self.has_rules_but_is_stopped() else codes.NPC_TIMED_OUT.finding()

    async def find_dns_denial(self, status: RouterStatus, src: TraceEndpoint) -> Finding | None:
        """Return a finding if policy blocks a container's queries to weave DNS. IPv4 is preferred."""
        servers = [] if status.dns is None else status.bridge.ips
        addresses = sorted(
            src.overlay_endpoint.addresses if src.overlay_endpoint else (), key=lambda address: address.version
        )
        pairs = [(own.ip, ip) for own in addresses for ip in servers if ip in own.network]
        if not pairs or not (policies := _deny_reason(await self._query_verdict(*pairs[0], "udp", 53) or {}, "egress")):
            return None
        client, server = pairs[0]
        return codes.POLICY_BLOCKS_DNS.finding(client=client, server=server, policies=policies)

    async def may_deny(self, source: IPAddress, destination: IPAddress, protocol: str, port: int) -> bool:
        """Return whether a policy of this host denies a connection, or weave-npc has rules but gives no verdict."""
        verdict = await self._query_verdict(source, destination, protocol, port)
        if verdict is None:
            return await trio.to_thread.run_sync(_has_policy_rules)
        return any(_deny_reason(verdict, direction) is not None for direction in ("egress", "ingress"))

    async def has_rules_but_is_stopped(self) -> bool:
        """Return whether weave-npc's rules are loaded although weave-npc has exited or is suspended."""
        if not await trio.to_thread.run_sync(_has_policy_rules):
            return False
        try:
            pid = await trio.to_thread.run_sync(self._client.server_pid)
        except Unreachable as exc:
            return isinstance(exc, NotRunning)
        return read_process_facts(pid).state in ("T", "t")

    async def list_policy_findings(self) -> list[Finding]:
        """Return the policy errors and the unmatched selectors, or a warning if weave-npc runs but does not respond."""
        has_rules = await trio.to_thread.run_sync(_has_policy_rules)
        is_running = has_rules and not await self.has_rules_but_is_stopped()
        status = await self._query("status")
        if is_running and status is None:
            return [codes.NPC_TIMED_OUT.finding()]
        if self._is_expected and not has_rules and status is None:
            return [codes.POLICY_RULES_MISSING.finding()]
        return [*npc_status_findings(status or {}), *await self.find_unmatched_selectors()]

    async def find_unmatched_selectors(self, *pod_ips: IPAddress) -> list[Finding]:
        """Return a warning for each policy selector that matches no container or node.

        `pod_ips` lists pod IPs. Only cluster-wide policies and policies in those pods' namespaces are checked.
        """
        value = await self._query("unmatched", near=",".join(map(str, pod_ips)))
        selectors = value.get("unmatched") if value is not None else None
        rows = [row for row in selectors if isinstance(row, dict)] if isinstance(selectors, list) else []
        warnings = [
            codes.SELECTOR_UNMATCHED.finding(selector=row.get("selector"), policy=row.get("policy"))
            for row in rows[:MAX_UNMATCHED]
        ]
        if (more := len(rows) - len(warnings)) > 0:
            warnings.append(codes.MORE_SELECTORS_UNMATCHED.finding(more=more))
        return warnings

    async def list_policies_selecting_ip(self, address: str) -> list[object] | None:
        """Return the policies that select the pod with this IP; None if weave-npc does not run on this host."""
        policies = (await self._query("selecting", address=address) or {}).get("policies")
        if isinstance(policies, list):
            return policies
        if await trio.to_thread.run_sync(_has_policy_rules):
            raise EnvironmentFailure(
                "weave-npc did not list the policies: it is stopped or busy; run `weave policy status`"
            )
        return None

    async def has_container_policies(self) -> bool:
        """Return whether weave-npc responds, and has policies for containers rather than for Kubernetes pods."""
        status = await self._query("status") or {}
        return status.get("mode") == "containers" and bool(status.get("policies") or status.get("cluster_policies"))

    async def list_policy_names_selecting_ip(self, address: IPAddress) -> list[str]:
        """Return the names of the policies that select the container with this IP."""
        rows = await self._query_list("selecting", "policies", address=str(address))
        return list(dict.fromkeys(row["policy"] for row in rows))

    async def list_policies_matching_labels(self, labels: Labels) -> list[str]:
        """Return the policies with a non-empty selector that would select a container with these labels."""
        return await self._query_list("matching", "policies", labels=json.dumps(labels))

    async def list_policies_selecting_labels(self, labels: Labels) -> list[str]:
        """Return all policies that would select an attached container with these labels."""
        return await self._query_list("matching", "policies", labels=json.dumps(labels), empty="true")

    async def evaluate_published_ports(self, address: IPAddress, ports: Sequence[tuple[str, int]]) -> Mapping[str, Any]:
        """Return a container's ports that are `closed` to unknown clients, and the deny rules that are `bypassed`."""
        listed = ",".join(f"{protocol}/{port}" for protocol, port in ports)
        return await self._query_with_list("closed", "closed", address=str(address), ports=listed)

    async def list_denied_named_clients(self, address: IPAddress, flows: Sequence[str]) -> list[Mapping[str, str]]:
        """Return the clients that a label names, and denies at all `flows` of a server."""
        denied = (await self._query("named", address=str(address), ports=",".join(flows)) or {}).get("denied")
        return denied if isinstance(denied, list) else []

    async def _query_list(self, arg: str, key: str, **query: str) -> list[Any]:
        return list((await self._query_with_list(arg, key, **query))[key])

    async def _query_with_list(self, arg: str, key: str, **query: str) -> Mapping[str, Any]:
        response = await self._query(arg, **query) or {}
        if not isinstance(response.get(key), list):
            raise EnvironmentFailure("weave-npc is stopped or busy; run `weave policy status`")
        return response

    async def _query_verdict(
        self, source: IPAddress, destination: IPAddress, protocol: str, port: int
    ) -> Mapping[str, object] | None:
        transport = {} if protocol == "icmp" else {"proto": protocol, "port": str(port)}
        return await self._query("kernel", src=str(source), dst=str(destination), **transport)

    async def _query(self, arg: str, **query: str) -> Mapping[str, object] | None:
        """Return weave-npc's response to a query; None if weave-npc does not respond."""
        request = partial(self._client.request_json, "GET", "policy", arg, query=query, timeout_s=TIMEOUT_S)
        with suppress(WeaveError):
            response = await trio.to_thread.run_sync(request)
            return response if isinstance(response, dict) else None
        return None


def _http_proxy_findings(http: Mapping[str, object]) -> Iterator[Finding]:
    if http.get("trouble"):
        yield codes.HTTP_PROXY_DOWN.finding(error=http["trouble"])
    if http.get("privileged"):
        yield codes.HTTP_PROXY_PRIVILEGED.finding()


def npc_status_findings(status: Mapping[str, object]) -> Iterator[Finding]:
    """Yield a finding for each reason why the rules in force differ from the policies as they are written."""
    if status.get("ready") is False and not status.get("starting"):
        yield codes.NPC_NOT_ENFORCING.finding(error=status.get("trouble"))
    if isinstance(http := status.get("http"), dict):
        yield from _http_proxy_findings(http)
    invalid_labels = status.get("invalid_labels")
    for row in invalid_labels[:MAX_LISTED] if isinstance(invalid_labels, list) else ():
        invalid = codes.POLICY_LABEL_INVALID.finding(container=row["container"], error=row["problem"].removesuffix("."))
        yield invalid.affecting(row.get("container_id", ""))
    escapes = status.get("namespace_escapes")
    for row in escapes[:MAX_LISTED] if isinstance(escapes, list) else ():
        yield codes.POLICY_MISSES_NAMESPACE.finding(
            container=row["container"], namespace=row["namespace"], policy=row["policy"]
        )
    source = status.get("source")
    if not isinstance(source, dict):
        return
    if not source.get("well"):
        yield codes.POLICIES_NOT_READ.finding(error=source.get("state"))
    elif skipped := _abbreviate(source.get("skipped_paths")):
        yield codes.POLICIES_NOT_READ.finding(error=skipped)
    if overrides := _abbreviate(source.get("overridden_policies")):
        yield codes.POLICY_OVERRIDDEN.finding(overrides=overrides)
    if conflicts := _abbreviate(source.get("conflicting_files")):
        yield codes.POLICY_FILES_CONFLICT.finding(conflicts=conflicts)
    if isinstance(network := status.get("network"), dict) and (shared := _abbreviate(network.get("also_in_files"))):
        yield codes.POLICY_ALSO_IN_FILE.finding(policies=shared)
    if held := _abbreviate(source.get("held_removals")):
        yield codes.POLICY_REMOVAL_HELD.finding(objects=held)
    if policies := _abbreviate(status.get("policies_with_problems")):
        yield codes.POLICY_HAS_PROBLEMS.finding(policies=policies)


def _abbreviate(names: object) -> str:
    return abbreviate_list([*map(str, names)], MAX_LISTED) if isinstance(names, list) else ""


def _has_policy_rules() -> bool:
    with suppress(WeaveError):
        return has_policy_admission_table()
    return False


def _verdict_to_step(verdict: Mapping[str, object], direction: str, flow: TracedFlow, request: str) -> Finding:
    error = _deny_reason(verdict, direction)
    if error is None:
        return codes.POLICY_ALLOWS.finding(flow=flow.display_name, direction=direction)
    denial = codes.POLICY_DENIES.finding(flow=flow.display_name, direction=direction, error=error, request=request)
    if isinstance(decision := verdict.get(direction), dict) and decision.get("http_proxy_error"):
        return denial.with_root_cause(codes.HTTP_PROXY_DOWN.finding(error=decision["http_proxy_error"]))
    return denial


def _deny_reason(verdict: Mapping[str, object], direction: str) -> str | None:
    """Return the rules that deny a packet; None if it is allowed."""
    decision = verdict.get(direction)
    if not isinstance(decision, dict) or decision.get("allowed"):
        return None
    refused = decision.get("refused_by")
    return ", ".join(map(str, refused)) if isinstance(refused, list) and refused else "no rule allows it"
