"""Run cases on an engine: something that says of every probe in a world whether it passes."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

from tests.conformance.policy.case import Case, Probe, World, apply, expected
from tests.conformance.policy.naive import allows
from weave.model.addresses import IPAddress
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.matching import PodConnection, PolicyIndex, pod_to_endpoint
from weave.npc.policy.model import ClusterSnapshot, Direction, NamespacedName, Pod, Protocol
from weave.npc.policy.parsing.manifests import build_snapshot, parse_manifest
from weave.npc.ruleset.compiler import LocalPods, RulesetCompiler
from weave.npc.ruleset.interpreter import NewConnectionPacket, simulate_packet
from weave.npc.ruleset.model import PolicyRuleset

Engine = Callable[[World, Mapping[Probe, bool]], Mapping[Probe, bool]]
"""An engine gets the expected verdicts, so that the kernel engine can wait for late replies on a busy machine."""


def cluster(world: World) -> ClusterSnapshot:
    """Return the values of a world."""
    return build_snapshot([parse_manifest(manifest) for manifest in world.values()])


def by_evaluator(world: World, probes: Iterable[Probe]) -> Mapping[Probe, bool]:
    policies = PolicyIndex(cluster(world))
    pods = policies.snapshot.pods

    def is_allowed(probe: Probe) -> bool:
        source, destination = (pods[NamespacedName(*end.split("/"))] for end in (probe.source, probe.destination))
        return evaluate(policies, connect(source, destination, Protocol(probe.protocol), probe.port)).is_allowed

    return {probe: is_allowed(probe) for probe in probes}


def by_naive_matcher(world: World, probes: Iterable[Probe]) -> Mapping[Probe, bool]:
    return {
        probe: allows(world.values(), probe.source, probe.destination, probe.protocol, probe.port) for probe in probes
    }


def by_compiler(world: World, probes: Iterable[Probe]) -> Mapping[Probe, bool]:
    """Evaluate the ruleset without a kernel. An endpoint without an address of its own uses its node's."""
    known = cluster(world)
    rules = RulesetCompiler().compile(known, LocalPods({key: pod.addresses for key, pod in known.pods.items()}))

    def address(end: str) -> IPAddress:
        return known.pods[NamespacedName(*end.split("/"))].addresses[0]

    return {
        probe: passes(
            rules,
            NewConnectionPacket(
                address(probe.source), address(probe.destination), Protocol(probe.protocol), probe.port
            ),
        )
        for probe in probes
    }


ENGINES: Mapping[str, Engine] = {"evaluator": by_evaluator, "naive matcher": by_naive_matcher, "compiler": by_compiler}


@dataclass(frozen=True, slots=True)
class Failure:
    """A step of a case that came out otherwise."""

    step: int
    wrong: Sequence[Probe]
    """Probes that should have been allowed and were not, or the other way round."""


def run(case: Case, engine: Engine) -> tuple[int, list[Failure]]:
    """Return how many probes were made, and the steps that failed."""
    world, made, failures = case.world, 0, []
    for index, step in enumerate(case.steps):
        world = apply(step, world)
        wanted = expected(step, world)
        seen = engine(world, wanted)
        made += len(wanted)
        wrong = [probe for probe, allowed in wanted.items() if seen.get(probe) is not allowed]
        if wrong:
            failures.append(Failure(index, wrong))
    return made, failures


@dataclass(slots=True)
class Tally:
    """What became of a category."""

    cases: int = 0
    passed: int = 0
    steps: int = 0
    probes: int = 0


def tally(
    cases: Iterable[Case],
    engine: Engine,
    report: Callable[[Case, Sequence[Failure]], None] = lambda _case, _failures: None,
) -> dict[tuple[str, str], Tally]:
    """Return the tallies of the categories."""
    found: dict[tuple[str, str], Tally] = {}
    for case in cases:
        mine = found.setdefault((case.suite, case.category), Tally())
        made, failures = run(case, engine)
        mine.cases += 1
        mine.passed += not failures
        mine.steps += len(case.steps)
        mine.probes += made
        if failures:
            report(case, failures)
    return found


def connect(source: Pod, destination: Pod, protocol: Protocol | None = None, port: int = 0) -> PodConnection:
    """Return the connection between two pods, over a family that both have, IPv4 first."""
    shared = {one.version for one in source.addresses} & {one.version for one in destination.addresses}
    family = min(shared, default=4)
    return PodConnection(pod_to_endpoint(source, family), pod_to_endpoint(destination, family), protocol, port)


def passes(rules: PolicyRuleset, packet: NewConnectionPacket) -> bool:
    """Return whether a packet passes both the egress and the ingress stage."""
    return all(simulate_packet(rules, packet, direction).is_allowed for direction in Direction)
