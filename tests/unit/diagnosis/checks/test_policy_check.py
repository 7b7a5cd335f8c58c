"""The checks of published ports and of policy coverage, against the status socket of a real policy controller."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import trio

from tests.unit.api.fake import report
from tests.unit.codes.assertions import assert_replayed
from tests.unit.controllers.containers.inventory import inventory_of
from tests.unit.npc.idle_controller import controller, endpoint
from tests.unit.npc.source.updates import upsert
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.severity import BROKEN, WARNING, is_broken, severity_of
from weave.controllers.component import ComponentRegistry
from weave.diagnosis.checks.policy_check import PolicyCoverageChecker
from weave.diagnosis.judge.verdict import judge
from weave.diagnosis.status import parse_status
from weave.diagnosis.trace import policy, published
from weave.diagnosis.trace.path import parse_flow
from weave.diagnosis.trace.policy import NpcClient
from weave.diagnosis.trace.published import PublishedPortTracer, observe_without_probes
from weave.diagnosis.trace.tracer import Tracer
from weave.model.addresses import ip_address, ip_interface
from weave.model.containers.foreign_interfaces import ForeignInterface
from weave.model.containers.labels import COMPOSE_PROJECT, COMPOSE_SERVICE, NAMESPACE, POD_NAME, POD_NAMESPACE
from weave.model.containers.runtime_containers import ContainerNetworking, PublishedPort, RuntimeContainer
from weave.npc.endpoints import HostNetwork, parse_router_endpoints
from weave.npc.placement import CompilerInputBuilder, PodSource
from weave.npc.ruleset.compiler import RulesetCompiler
from weave.npc.status import serve_unix

HOST = "192.168.7.1"
LABELS = {"app": "db"}
ATTACHMENTS = [ContainerAttachment("db", "eth0", "02:00:00:00:00:01", (ip_interface("10.32.0.7/12"),), 1400)]
FOREIGN = (ForeignInterface("db", "eth1", "", (ip_address("172.18.0.2"),), 7, "br", (ip_address("172.18.0.1"),)),)
PUBLISHING = ContainerNetworking(published_ports=(PublishedPort("tcp", None, 8080, 80),), has_userland_proxy=True)
POLICY = {
    "apiVersion": "networking.k8s.io/v1",
    "kind": "NetworkPolicy",
    "metadata": {"name": "db", "namespace": "default"},
    "spec": {"podSelector": {"matchLabels": LABELS}, "ingress": [{"from": [{"ipBlock": {"cidr": "192.168.7.0/24"}}]}]},
}


INVENTORY = inventory_of(
    RuntimeContainer("db", "db", LABELS, PUBLISHING),
    RuntimeContainer("native", "native", LABELS, ContainerNetworking(uses_host_network=True)),
    RuntimeContainer("other", "other", {}, ContainerNetworking(uses_host_network=True)),
)


async def list_no_ports(_endpoint: object) -> tuple[list[tuple[str, int]], list[Finding]]:
    return [], []


@asynccontextmanager
async def serve_policy(directory: Path, *more: Any) -> AsyncIterator[NpcClient]:
    npc = controller(directory)
    npc.pod_source = PodSource.CONTAINERS
    npc.policy_store.apply([*map(upsert, (POLICY, *more))])
    row = {**endpoint("10.32.0.7"), "container": "db", "labels": LABELS}
    _, endpoints = parse_router_endpoints({"generation": 1, "endpoints": [row]})
    placed = CompilerInputBuilder(npc.pod_source).build(npc.policy_store.snapshot, endpoints, (), HostNetwork(FOREIGN))
    npc.compiler_input = placed
    npc.enforcer.loaded_ruleset = RulesetCompiler().compile(placed.cluster, placed.local_pods)
    async with trio.open_nursery() as nursery:
        await nursery.start(serve_unix, npc, directory / "npc.sock")
        yield NpcClient(directory / "npc.sock")
        nursery.cancel_scope.cancel()


@pytest.fixture(autouse=True)
def host(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(policy, "TIMEOUT_S", 30.0)
    monkeypatch.setattr(policy, "has_policy_admission_table", lambda: True)
    monkeypatch.setattr(published, "read_host_addresses", lambda: [ip_interface(f"{HOST}/24")])


async def test_check_reports_an_ungoverned_container_and_a_closed_port(tmp_path: Path) -> None:
    async with serve_policy(tmp_path) as client:
        checker = PolicyCoverageChecker(
            client, ComponentRegistry(), INVENTORY, lambda: ATTACHMENTS, lambda: FOREIGN, list_no_ports
        )
        ungoverned, closed = await checker.check(parse_status(report()))
    assert (ungoverned.code, is_broken(ungoverned), "native" in ungoverned.cause) == ("policy-not-enforced", True, True)
    assert (severity_of(closed), closed.remedy.endswith('{"ports": [{"port": 80, "protocol": "TCP"}]}')) == (
        "note",
        True,
    )


@pytest.mark.parametrize(
    ("source", "destination", "is_denied"),
    [("lan", HOST, False), ("198.51.100.7", HOST, True), ("host", HOST, False), ("127.0.0.1", "127.0.0.1", True)],
)
async def test_a_published_port_has_the_verdict_of_its_container(
    tmp_path: Path, source: str, destination: str, is_denied: bool
) -> None:
    async with serve_policy(tmp_path) as client:
        tracer = Tracer(mesh=Mock(), reader=Mock(), policy=client, status=Mock())
        ports = PublishedPortTracer(tracer, INVENTORY, lambda: ATTACHMENTS, lambda: FOREIGN)
        assert await ports.trace(parse_status(report()), source, destination, parse_flow("8081")) is None
        trace = await ports.trace(parse_status(report()), source, destination, parse_flow("8080"))
    assert trace is not None
    result = observe_without_probes(trace)
    assert result is not None
    assert [error.code for error in judge(result).errors] == ["policy-denies"] * is_denied


@pytest.mark.parametrize(("owner_labels", "expected"), [({}, ["policy-misses-shared-netns"]), (LABELS, [])])
async def test_check_reports_a_policy_that_matches_only_a_sidecar(
    tmp_path: Path, owner_labels: dict[str, str], expected: list[str]
) -> None:
    inventory = inventory_of(
        RuntimeContainer("db", "vpn", owner_labels, ContainerNetworking()),
        RuntimeContainer("sidecar", "sidecar", LABELS, ContainerNetworking(netns_owner="db")),
    )
    async with serve_policy(tmp_path) as client:
        checker = PolicyCoverageChecker(
            client, ComponentRegistry(), inventory, lambda: ATTACHMENTS, lambda: FOREIGN, list_no_ports
        )
        if expected:
            assert_replayed("policy-misses-shared-netns", BROKEN, await checker.check(parse_status(report())))
        assert [finding.code for finding in await checker.check(parse_status(report()))] == expected


@pytest.mark.parametrize(
    ("pod_labels", "container_labels", "is_reported"),
    [({}, LABELS, True), ({}, {"weave.allow": "web"}, True), (LABELS, {"version": "1"}, False)],
)
async def test_check_reports_a_policy_that_selects_a_pod_only_through_a_container(
    tmp_path: Path, pod_labels: dict[str, str], container_labels: dict[str, str], is_reported: bool
) -> None:
    labels = pod_labels | container_labels

    inventory = inventory_of(RuntimeContainer("db", "shop", labels, ContainerNetworking(), pod_labels=pod_labels))
    async with serve_policy(tmp_path) as client:
        checker = PolicyCoverageChecker(
            client,
            ComponentRegistry(),
            inventory,
            lambda: [replace(ATTACHMENTS[0], labels=labels)],
            tuple,
            list_no_ports,
        )
        findings = await checker.check(parse_status(report()))
    assert bool(findings) is is_reported
    if is_reported:
        assert_replayed("policy-labels-not-on-pod", WARNING, findings)


SHOP = {COMPOSE_PROJECT: "shop", COMPOSE_SERVICE: "db"}
OPEN_SHOP = POLICY | {"metadata": {"name": "open", "namespace": "shop"}, "spec": {"podSelector": {}, "ingress": [{}]}}


@pytest.mark.parametrize(
    ("own", "inherited", "is_reported"),
    [
        (LABELS, {NAMESPACE: "shop"}, True),
        ({NAMESPACE: "prod"}, {POD_NAMESPACE: "shop", POD_NAME: "db"}, True),
        (SHOP, {NAMESPACE: "default"}, True),
        (LABELS, SHOP, True),
        (LABELS, SHOP | {COMPOSE_PROJECT: "blog"}, False),
        ({}, SHOP, False),
        (LABELS, {NAMESPACE: "default"}, False),
        (LABELS | {NAMESPACE: "shop"}, SHOP, False),
    ],
)
async def test_check_reports_a_namespace_that_an_image_has_chosen(
    tmp_path: Path, own: dict[str, str], inherited: dict[str, str], is_reported: bool
) -> None:
    labels = own | inherited

    inventory = inventory_of(
        RuntimeContainer("db", "db", labels, ContainerNetworking(), inherited_namespace_keys=tuple(inherited))
    )
    attachments = list(ATTACHMENTS)
    async with serve_policy(tmp_path, OPEN_SHOP) as client:
        checker = PolicyCoverageChecker(
            client, ComponentRegistry(), inventory, lambda: attachments, tuple, list_no_ports
        )
        assert await checker.check(parse_status(report())) == []  # attached without the labels
        attachments[0] = replace(attachments[0], labels=own, network="docker:shop")
        ignored = await checker.check(parse_status(report()))
        assert bool(ignored) is (is_reported and COMPOSE_PROJECT not in inherited)
        attachments[0] = replace(attachments[0], labels=labels)
        findings = await checker.check(parse_status(report()))
    assert bool(findings) is is_reported
    if is_reported:
        assert_replayed("policy-namespace-from-image", WARNING, findings)


async def test_check_reports_a_policy_label_without_effect_although_no_controller_runs(tmp_path: Path) -> None:
    labels = {"weave.allow": "web"}

    inventory = inventory_of(
        RuntimeContainer("db", "db", labels, PUBLISHING),
        RuntimeContainer("native", "native", labels, ContainerNetworking(uses_host_network=True)),
        RuntimeContainer("sidecar", "sidecar", labels, ContainerNetworking(netns_owner="db")),
    )
    checker = PolicyCoverageChecker(
        NpcClient(tmp_path / "npc.sock"), ComponentRegistry(), inventory, lambda: ATTACHMENTS, tuple, list_no_ports
    )
    findings = await checker.check(parse_status(report()))
    assert [finding.code for finding in findings] == ["policy-label-not-attached", *["policy-label-not-enforced"] * 2]
