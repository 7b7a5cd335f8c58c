"""Find the published ports that policy closes to unknown clients, and the ingress rule that opens them. No I/O.

A port that is open to an unknown client is open to every external client, so one evaluation covers the LAN and
`docker-proxy`.
"""

import json
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import TypedDict

from weave.model.addresses import EVERYWHERE
from weave.model.containers.policy_labels import ALLOW_LABEL
from weave.npc.policy.evaluation.evaluator import EvaluationStage, StageResult, evaluate_direction
from weave.npc.policy.evaluation.matching import ConnectionEndpoint, PodConnection, PolicyIndex
from weave.npc.policy.model import Direction, PolicyOrigin, Protocol
from weave.npc.policy.parsing.cilium import CILIUM_KIND, CLUSTERWIDE_KIND, original_cilium_policy_name

Ports = Sequence[tuple[Protocol, int]]


class ClosedPortsReport(TypedDict):
    """The ports of a pod that the same policies close, as JSON."""

    ports: list[str]
    policies: list[str]
    kind: str
    """The kind of policy, or the label, for which `rule` is written."""
    rule: str
    """The ingress rule that opens the ports; empty if a deny rule closes them, which no allow rule overrides."""


def find_closed_ports(
    policies: PolicyIndex, server: ConnectionEndpoint, ports: Iterable[tuple[Protocol, int]]
) -> list[ClosedPortsReport]:
    """Return those of a pod's ports that are closed to unknown clients, grouped by the policies that close them."""
    assert server.address is not None
    client = ConnectionEndpoint(EVERYWHERE[server.address.version].network_address, is_unknown_client=True)
    groups: dict[StageResult, list[tuple[Protocol, int]]] = {}
    for protocol, port in ports:
        decision = evaluate_direction(policies, PodConnection(client, server, protocol, port), Direction.INGRESS)
        if not decision.is_allowed:
            result = decision.stage_results[-1]
            groups.setdefault(replace(result, rule_index=None, rule_name=""), []).append((protocol, port))
    return [_build_report(denial, closed) for denial, closed in groups.items()]


def _build_report(denial: StageResult, ports: Ports) -> ClosedPortsReport:
    names = list(dict.fromkeys(map(original_cilium_policy_name, denial.policy_names)))
    kind, rule = _write_label_entries(ports) if denial.origin is PolicyOrigin.LABEL else _write_rule(names, ports)
    return {
        "ports": [f"{protocol.value.lower()}/{port}" for protocol, port in ports],
        "policies": names,
        "kind": kind,
        "rule": "" if denial.stage is EvaluationStage.ADMIN else rule,
    }


def _write_label_entries(ports: Ports) -> tuple[str, str]:
    return ALLOW_LABEL, ", ".join(f"0.0.0.0/0:{port}/{protocol.value.lower()}" for protocol, port in ports)


def _write_rule(names: Sequence[str], ports: Ports) -> tuple[str, str]:
    is_cilium = all(name.startswith((f"{CILIUM_KIND}/", f"{CLUSTERWIDE_KIND}/")) for name in names)
    listed = [{"port": str(port) if is_cilium else port, "protocol": protocol.value} for protocol, port in ports]
    rule = {"fromEntities": ["all"], "toPorts": [{"ports": listed}]} if is_cilium else {"ports": listed}
    return CILIUM_KIND if is_cilium else "NetworkPolicy", json.dumps(rule)
