"""No step of a policy change, and no failed step, passes a request that the old and the new policies deny.

The controller runs against a model of haproxy's maps and of the kernel, which is checked after every update. The flow
cache needs no model: the kernel invalidates it with each nftables change, and it never caches a redirected flow.
"""

import random
from collections.abc import Sequence
from dataclasses import replace
from functools import cache
from ipaddress import ip_address
from itertools import product
from pathlib import Path
from typing import Any, cast

import pytest

from tests.unit.npc.fake_kernel import FakeKernel, OnePolicy
from tests.unit.npc.http.http_matching import ends, matches
from tests.unit.npc.policy.cilium_manifests import CLIENT, PODS, SPACES, manifest, ports
from weave.errors import EnvironmentFailure
from weave.netlink.sock_diag import TcpSocket, TcpState
from weave.npc.controller import PolicyController
from weave.npc.http.config import HTTP1_MARK, MAX_PREVIOUS_GENERATIONS
from weave.npc.http.control import HaproxyRuntimeClient
from weave.npc.http.maps import MAPS, Rows
from weave.npc.http.orphans import find_denied_connections
from weave.npc.http.proxy import HttpProxy
from weave.npc.kernel.enforcer import RulesetEnforcer, RulesetEnforcerOptions
from weave.npc.placement import PodSource
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.matching import PodConnection, PolicyIndex
from weave.npc.policy.model import ClusterSnapshot, Direction, NamespacedName, Protocol
from weave.npc.policy.parsing.manifests import build_snapshot, parse_manifest
from weave.npc.policy.requests import HttpRequest, TlsConnection
from weave.npc.ruleset.compiler import LocalPods
from weave.npc.ruleset.interpreter import NewConnectionPacket, simulate_packet
from weave.npc.ruleset.model import PolicyRuleset, ProxyRedirects

SERVER_IP, CLIENT_IP, OTHER_IP = (PODS[name].addresses[0] for name in ("server", "client", "other"))
EXTERNAL_IP = ip_address("198.51.100.1")
LOCAL = LocalPods({NamespacedName("x", name): PODS[name].addresses for name in ("server", "client")})
CASES = [
    (*pair, request)
    for pair in ((CLIENT_IP, SERVER_IP), (OTHER_IP, SERVER_IP), (EXTERNAL_IP, SERVER_IP), (CLIENT_IP, EXTERNAL_IP))
    for request in (HttpRequest("GET", "/"), HttpRequest("DELETE", "/"), TlsConnection("a.example"))
]
GET, ANY_METHOD = ({"toPorts": ports("80", rules={"http": [{"method": method}]})} for method in ("GET", "[A-Z]+"))
SNI = {"toPorts": ports("80", serverNames=["a.example"])}
NEIGHBOURS = {"fromEndpoints": [{}]}
INGRESS: dict[str, dict[str, Any]] = {
    "none": {"ingress": []},
    "deny": {"ingress": [{}]},
    "get": {"ingress": [NEIGHBOURS | GET]},
    "get-from-client": {"ingress": [CLIENT | GET]},
    "any-method": {"ingress": [NEIGHBOURS | ANY_METHOD]},
    "sni": {"ingress": [NEIGHBOURS | SNI]},
    "client-denied": {"ingress": [NEIGHBOURS | GET], "ingressDeny": [CLIENT]},
    "wide-block": {"ingress": [{"fromCIDR": ["198.51.100.0/24"]} | GET]},
    "narrow-block": {"ingress": [{"fromCIDR": ["198.51.100.0/30"]} | ANY_METHOD]},
}
EGRESS: dict[str, dict[str, Any]] = {
    "none": {"egress": []},
    "deny": {"egress": [{}]},
    "get": {"egress": [{"toEntities": ["all"]} | GET]},
    "any-method": {"egress": [{"toEntities": ["all"]} | ANY_METHOD]},
    "domain": {"egress": [{"toFQDNs": [{"matchName": "a.example"}]} | GET]},
    "other-domain": {"egress": [{"toFQDNs": [{"matchName": "b.example"}]} | ANY_METHOD]},
}
Policy = tuple[str, str]
POLICIES = list(product(INGRESS, EGRESS))


@cache
def snapshot(policy: Policy) -> ClusterSnapshot:
    egress = manifest(endpointSelector=CLIENT["fromEndpoints"][0], **EGRESS[policy[1]])
    manifests = (manifest(**INGRESS[policy[0]]), {**egress, "metadata": {"name": "q", "namespace": "x"}})
    cluster = build_snapshot([*PODS.values(), *SPACES, *map(parse_manifest, manifests)])
    return replace(cluster, addresses_by_domain={"a.example": frozenset([EXTERNAL_IP])})


@cache
def allowed(policy: Policy) -> set[int]:
    """Return the indexes of the `CASES` that a policy allows."""
    index = PolicyIndex(snapshot(policy))
    connections = (
        PodConnection(index.endpoint_at(client), index.endpoint_at(server), Protocol.TCP, 80, request)
        for client, server, request in CASES
    )
    return {number for number, connection in enumerate(connections) if evaluate(index, connection).is_allowed}


def is_in(address: Any, ranges: Sequence[str]) -> bool:
    return any(first <= address <= last for first, last in map(ends, ranges))


class Host:
    """A controller whose updates of haproxy and of the kernel are recorded, and can fail."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.controller = PolicyController(
            OnePolicy(),
            directory,
            PodSource.KUBERNETES,
            cast(Any, FakeKernel()),
            RulesetEnforcerOptions(),
            http_proxy_directory=directory,
            _has_restored_domain_ips=True,
        )
        proxy = self.controller.http_proxy
        proxy._write_config_and_maps()
        proxy._is_ready = True
        proxy._first_start_finished.set()
        self.maps: dict[str, Rows] = dict.fromkeys(MAPS, ())
        self.rules = PolicyRuleset()
        self.policy = POLICIES[0]
        self.passed_by_step: list[set[int]] = []
        self.connections: list[TcpSocket] = []
        self.failing_step = 0
        self.is_failed_step_applied = False
        FakeKernel().replace_br_netfilter(monkeypatch)
        monkeypatch.setattr(HaproxyRuntimeClient, "replace_map", self.replace_map)
        monkeypatch.setattr(HttpProxy, "_reset_denied_connections", self.reset_denied_connections)
        monkeypatch.setattr(RulesetEnforcer, "enforce", self.enforce)
        monkeypatch.setattr(HttpProxy, "_list_non_proxy_bridge_ports", self.list_ports)
        monkeypatch.setattr(PolicyController, "_build_compiler_input", self.compiler_input)

    def compiler_input(self, _endpoints: object) -> Any:
        built = self.controller._input_builder.build(snapshot(self.policy), (), ())
        return replace(built, cluster=snapshot(self.policy), local_pods=LOCAL)

    def reset_denied_connections(self, rules: PolicyRuleset) -> None:
        redirects = ProxyRedirects("", {}, local_container_ips=(str(SERVER_IP),))
        for denied in find_denied_connections(self.connections, replace(rules, proxy_redirects=redirects)):
            self.connections.remove(denied)

    async def list_ports(self) -> list[Any]:
        return []

    async def replace_map(self, name: str, rows: Rows) -> None:
        self.step(self.maps | {name: rows}, self.rules, is_failing=len(self.passed_by_step) + 1 == self.failing_step)

    async def enforce(self, rules: PolicyRuleset) -> None:
        self.step(self.maps, rules, is_failing=self.failing_step == KERNEL)

    def step(self, maps: dict[str, Rows], rules: PolicyRuleset, *, is_failing: bool) -> None:
        if not is_failing or self.is_failed_step_applied:
            self.maps, self.rules = maps, rules
        self.passed_by_step.append({number for number, case in enumerate(CASES) if self.passes(*case)})
        if is_failing:
            raise EnvironmentFailure("injected")

    def passes(self, client: Any, server: Any, request: HttpRequest | TlsConnection) -> bool:
        packet = NewConnectionPacket(client, server, Protocol.TCP, 80)
        if not all(simulate_packet(self.rules, packet, direction).is_allowed for direction in Direction):
            return False
        if (redirects := self.rules.proxy_redirects) is None:
            return True
        bypass = redirects.bypass_ranges_by_server.get(f"{server} . 80")
        proxied = redirects.proxied_ranges_by_client.get(f"{client} . 80", ())
        if (bypass is None or is_in(client, bypass)) and not is_in(server, proxied):
            return True
        verdicts = [
            matches(self.maps, subject, peers, peer, request)
            for subject, peers, peer in ((f"{server}:80", "clients", client), (f"{client}>80", "outside", server))
            if subject in dict(self.maps["servers"])
        ]
        return bool(verdicts) and all(verdicts)

    async def change(self, policy: Policy, failing_step: int = 0) -> list[set[int]]:
        """Enforce a policy; return the `CASES` that passed after each step. Steps count from 1."""
        self.policy, self.failing_step, self.passed_by_step = policy, failing_step, []
        try:
            await self.controller._enforce(())
        except EnvironmentFailure:
            assert failing_step == KERNEL
        return self.passed_by_step


KERNEL = -1
"""The step that loads the nftables rules."""


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Host:
    return Host(tmp_path, monkeypatch)


@pytest.mark.slow
@pytest.mark.parametrize("old", [("get", "none"), ("get", "get"), ("none", "domain"), ("wide-block", "deny")])
@pytest.mark.exhaustive
async def test_a_change_passes_what_both_policies_allow_and_nothing_that_both_deny(host: Host, old: Policy) -> None:
    await host.change(old)
    for new in POLICIES:
        for policy in (new, old):
            for passed in (steps := await host.change(policy)):
                assert allowed(old) & allowed(new) <= passed <= allowed(old) | allowed(new), (new, policy)
            assert steps[-1] == allowed(policy)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
async def test_failed_loads_pass_nothing_that_all_policies_deny(host: Host, seed: int) -> None:
    rng = random.Random(seed)
    old, *failing, new = rng.choices(POLICIES, k=3 + seed % (MAX_PREVIOUS_GENERATIONS + 2))
    await host.change(old)
    in_kernel = old
    for policy in failing:
        host.is_failed_step_applied = rng.random() < 0.5
        assert all(passed <= allowed(in_kernel) | allowed(policy) for passed in await host.change(policy, KERNEL))
        in_kernel = policy if host.is_failed_step_applied else in_kernel
    steps = await host.change(new)
    assert all(passed <= allowed(in_kernel) | allowed(new) for passed in steps)
    assert steps[-1] == allowed(new)


@pytest.mark.slow
@pytest.mark.parametrize("new", [("deny", "none"), ("client-denied", "none"), ("any-method", "deny")])
@pytest.mark.parametrize("step", [1, 2, 3, 4, 6, 7, 8, 9])
async def test_a_failed_map_update_passes_nothing_that_both_policies_deny(host: Host, new: Policy, step: int) -> None:
    old = ("get", "none")
    await host.change(old)
    assert all(passed <= allowed(old) | allowed(new) for passed in await host.change(new, step))
    assert not host.controller.http_proxy._is_ready


@pytest.mark.slow
@pytest.mark.parametrize(
    ("new", "kept"),
    [
        (("none", "none"), [CLIENT_IP, OTHER_IP]),
        (("deny", "none"), []),
        (("client-denied", "none"), [OTHER_IP]),
        (("none", "deny"), [OTHER_IP]),
    ],
)
async def test_denied_connections_are_reset_with_their_pipelined_requests(
    host: Host, new: Policy, kept: list[Any]
) -> None:
    await host.change(("get", "none"))
    host.connections = [
        TcpSocket(2, b"", TcpState.ESTABLISHED, SERVER_IP.packed, 80, client.packed, 40000, HTTP1_MARK, 0, 0)
        for client in (CLIENT_IP, OTHER_IP)
    ]
    await host.change(new)
    assert [ip_address(socket.remote_ip) for socket in host.connections] == kept


@pytest.mark.slow
async def test_a_new_client_is_allowed_as_soon_as_the_kernel_admits_it(host: Host) -> None:
    await host.change(("get-from-client", "none"))
    host.is_failed_step_applied = True
    assert (await host.change(("get", "none"), KERNEL))[-1] == allowed(("get", "none"))
