"""Every example in `examples/policy` decides what its comment says, as policy and as rules of the kernel."""

import re
from dataclasses import replace
from pathlib import Path

import pytest

from tests.conformance.policy.runner import passes
from weave.npc.explain.endpoints import parse_port, resolve_connection_query
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.matching import PolicyIndex
from weave.npc.policy.parsing.manifests import build_snapshot
from weave.npc.policy.requests import HttpRequest, TlsConnection
from weave.npc.ruleset.compiler import LocalPods, RulesetCompiler
from weave.npc.ruleset.interpreter import NewConnectionPacket
from weave.npc.source.files import FileContents, merge_file_contents, read_objects

FOLDER = Path(__file__).resolve().parents[4] / "examples" / "policy"
EXAMPLES = sorted(path for path in FOLDER.glob("*.yaml") if path.name != "world.yaml")
CLAIM = re.compile(r"^#   (allowed|denied) +(\S+) +(\S+) +(\S+)(?: ([A-Z]+) (\S+))?$", re.MULTILINE)


def contents(path: Path) -> FileContents:
    return read_objects(path.read_bytes(), is_json=False)


@pytest.mark.parametrize("path", EXAMPLES, ids=lambda path: path.stem)
def test_example_has_the_verdicts_it_describes(path: Path) -> None:
    found = merge_file_contents({name: contents(FOLDER / name) for name in ("world.yaml", path.name)})
    cluster = build_snapshot([one.value for one in found.objects.values()])
    assert not any(policy.problems for policy in (*cluster.policies.values(), *cluster.cluster_policies.values()))
    rules = RulesetCompiler().compile(cluster, LocalPods({key: pod.addresses for key, pod in cluster.pods.items()}))
    policies, claims = PolicyIndex(cluster), CLAIM.findall(path.read_text(encoding="utf-8"))
    assert {claim[0] for claim in claims} == {"allowed", "denied"}
    for verdict, source, destination, port, method, asked in claims:
        [connection] = resolve_connection_query(policies, source, destination, parse_port(port))
        reported = f"{path.name}: {source} to {destination} {port} {method} {asked}"
        if method:  # the kernel does not see requests
            request = TlsConnection(asked) if method == "TLS" else HttpRequest(method, asked)
            assert evaluate(policies, replace(connection, request=request)).is_allowed == (verdict == "allowed"), (
                reported
            )
            continue
        assert evaluate(policies, connection).is_allowed == (verdict == "allowed"), reported
        ends = [
            end.address or (end.pod.addresses[0] if end.pod else None)
            for end in (connection.source, connection.destination)
        ]
        if ends[0] and ends[1]:
            assert passes(rules, NewConnectionPacket(ends[0], ends[1], *parse_port(port))) == (verdict == "allowed"), (
                reported
            )


def test_the_list_of_examples_is_complete() -> None:
    listed = set(re.findall(r"`([\w-]+\.yaml)` \|", (FOLDER / "README.md").read_text(encoding="utf-8")))
    assert listed == {path.name for path in EXAMPLES}
