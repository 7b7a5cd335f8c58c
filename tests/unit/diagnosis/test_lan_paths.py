"""What blocks a connection between the LAN and a container, and the verdict for a client that did not send the probes.

client 203.0.113.9 --> VIP 192.0.2.50:80 on h1 (here, eth0) --> backend 10.40.0.1:8080
"""

import subprocess
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address
from typing import Any
from unittest.mock import Mock, patch

import pytest
import trio

from tests.unit.api.fake import report
from tests.unit.diagnosis.builders import step
from tests.unit.diagnosis.lan_client import CLIENT, UPLINK, chain, from_client
from tests.unit.diagnosis.nft_rules import ACCEPT, DROP, match, port, source
from tests.unit.diagnosis.probed_paths import OPEN, SHUT, codes_of, path, sent, shown_probes
from tests.unit.diagnosis.trace_inputs import KERNEL, found, network
from weave.api import codes
from weave.api.diagnosis.findings import FindingType
from weave.api.diagnosis.severity import severity_of
from weave.api.diagnosis.virtual_servers import VirtualServer
from weave.diagnosis.facts import HostNetnsFacts, NetnsFactsForDestination, RouteLookup
from weave.diagnosis.judge.addresses import first_unintended_path_fault
from weave.diagnosis.judge.check_result import build_check_result
from weave.diagnosis.judge.external_clients import find_blocking_steps, infer_verdict_for_lan_client
from weave.diagnosis.judge.reassessment import reassess_loss_beyond_gateway
from weave.diagnosis.paths.prober import ContainerProber
from weave.diagnosis.results import ProbeResult
from weave.diagnosis.status import parse_status
from weave.diagnosis.trace.endpoints import TraceEndpoint, find_endpoints
from weave.diagnosis.trace.path import PathKernelState, TracedFlow, traces_to_run_on_gateway
from weave.nft.foreign.ruleset import FirewallRuleset, parse_iptables_save

EGRESS = TracedFlow("tcp", 443, transit_container_ip=ip_address("10.40.0.1"))
VIP = replace(EGRESS, port=8080, is_return_path=True, lan_ingress_ip_and_port=(ip_address("192.0.2.50"), 80))


def on_owner(flow: TracedFlow, rules: FirewallRuleset, route: RouteLookup = UPLINK) -> dict[str, tuple[str, str]]:
    kernel = PathKernelState(
        None,
        None,
        sender_netns_facts=NetnsFactsForDestination(route),
        host_netns_facts=HostNetnsFacts(rules, route_to_external_ip=route),
    )
    return found(kernel, "host", CLIENT, flow=flow)


@pytest.mark.parametrize(
    ("rules", "is_by_source"),
    [
        (chain("forward", [source(CLIENT), DROP]), True),
        (chain("forward", [source("192.0.2.7"), ACCEPT], [port(8080, "tcp"), DROP]), True),
        (chain("prerouting", [source(CLIENT), port(80, "tcp"), DROP], priority=-300), True),
        (chain("forward", [port(8080, "tcp"), DROP]), False),
    ],
)
def test_a_drop_on_the_owner_of_a_vip_says_whether_the_source_matters(
    rules: FirewallRuleset, is_by_source: bool
) -> None:
    state, text = on_owner(VIP, rules)["firewall"]
    assert (state, "source address" in text) == ("broken", is_by_source)


def test_the_owner_of_a_vip_needs_a_return_route() -> None:
    state, text = on_owner(VIP, FirewallRuleset(), RouteLookup(error="Network is unreachable"))["forward"]
    assert (state, f"replies from 10.40.0.1 to {CLIENT}" in text) == ("broken", True)


@pytest.mark.parametrize(
    ("flow", "hook", "verb", "priority", "state"),
    [
        (VIP, "prerouting", "redirect", -150, "broken"),
        (VIP, "prerouting", "dnat", -100, "ok"),
        (EGRESS, "postrouting", "masquerade", 50, "broken"),
        (EGRESS, "postrouting", "masquerade", 100, "ok"),
    ],
)
def test_foreign_nat_matters_only_before_the_nat_of_weave(
    flow: TracedFlow, hook: str, verb: str, priority: int, state: str
) -> None:
    assert on_owner(flow, chain(hook, [{verb: None}], priority=priority, is_nat=True))["firewall"][0] == state


@pytest.mark.parametrize(("hook", "state"), [("input", "broken"), ("forward", "ok")])
def test_packets_to_the_lan_address_of_a_host_pass_its_input_hook(hook: str, state: str) -> None:
    own = replace(
        KERNEL,
        next_hop=None,
        host_netns_facts=HostNetnsFacts(chain(hook, [DROP]), route_to_external_ip=RouteLookup("lo")),
    )
    assert found(own, destination="192.0.2.1")["firewall"][0] == state
    assert on_owner(replace(VIP, transit_container_ip=None), chain(hook, [DROP]))["firewall"][0] == state


def test_the_owner_of_an_egress_ip_is_traced_only_for_external_destinations() -> None:
    report = network()
    report["Egress"].append(
        {
            "Address": "192.0.2.60",
            "From": [],
            "Holder": "h1",
            "Problems": [],
            "Clients": [{"ContainerID": "c0ffee", "Address": "10.32.0.9", "NickName": "h1"}],
        }
    )
    assert [
        [
            (end.display_name, str(flow.transit_container_ip))
            for end, _, flow in traces_to_run_on_gateway(
                parse_status(report), *find_endpoints(parse_status(report), "10.32.0.9", to), TracedFlow()
            )
        ]
        for to in (CLIENT, "c2", "10.0.0.9")
    ] == [[("h1", "10.32.0.9")], [], []]


@pytest.mark.parametrize(
    ("probes", "client", "sender", "state"),
    [
        (OPEN, "broken", "ok", "broken"),
        (OPEN, "doubt", "ok", "doubt"),
        (OPEN, "ok", "ok", "ok"),
        (OPEN, "broken", "broken", "ok"),
        (SHUT, "ok", "broken", "doubt"),
        (SHUT, "broken", "broken", "broken"),
        (SHUT, "doubt", "ok", "broken"),
        (SHUT, "ok", "ok", "broken"),
    ],
)
def test_the_probes_count_for_a_client_unless_a_rule_blocks_only_one_of_them(
    probes: ProbeResult, client: Any, sender: Any, state: str
) -> None:
    client_blocks, sender_blocks = (
        find_blocking_steps(path(cause=step("firewall", item, "a rule")).trace) for item in (client, sender)
    )
    assert severity_of(infer_verdict_for_lan_client(probes, CLIENT, "192.0.2.3", client_blocks, sender_blocks)) == state


def test_a_vip_behind_an_allowlist_is_untested_rather_than_broken() -> None:
    blocked = path(SHUT, cause=step("firewall", "broken", "a rule drops tcp/80", code="firewall-drops-source"))
    [item] = first_unintended_path_fault(build_check_result([blocked]), "the VIP")
    assert (severity_of(item), item.cause.partition(":")[0]) == ("doubt", "the VIP was not tested")


@pytest.mark.parametrize(
    ("verdict", "severity"), [(codes.PROBES_NO_ROUTE, "doubt"), (codes.PROBES_LOST_ON_HOST, "broken")]
)
def test_a_route_of_the_probing_host_says_nothing_about_real_clients(verdict: FindingType, severity: str) -> None:
    probes = replace(SHUT, verdict=replace(SHUT.verdict, code=verdict.code))
    blocked = path(probes, at_source=step("route", "broken", "a VPN route covers the address"))
    [finding] = first_unintended_path_fault(build_check_result([blocked]), "the service IP")
    assert severity_of(finding) == severity


OTHER_MAC = match({"payload": {"protocol": "ether", "field": "saddr"}}, "02:00:00:00:00:01", "!=")
IPTABLES_MAC = "*raw\n:PREROUTING ACCEPT\n-A PREROUTING -m mac ! --mac-source 02:00:00:00:00:01 -j DROP"


@pytest.mark.parametrize(
    ("rules", "is_reported"),
    [
        (chain("prerouting", [OTHER_MAC, DROP], priority=-300), True),
        (chain("forward", [OTHER_MAC, ACCEPT], [port(8080, "tcp"), DROP]), True),
        (parse_iptables_save(IPTABLES_MAC, 4), True),
        (chain("forward", [OTHER_MAC, port(22, "tcp"), DROP]), False),
        (chain("forward", [OTHER_MAC, ACCEPT]), False),
    ],
)
def test_a_rule_on_the_source_mac_is_reported_if_it_can_drop_the_probes(
    rules: FirewallRuleset, is_reported: bool
) -> None:
    assert ("source MAC" in on_owner(VIP, rules)["firewall"][1]) == is_reported


def test_a_mac_filter_is_named_beside_the_lost_probes() -> None:
    rule, stopped = codes.FIREWALL_FILTERS_MAC.finding(rule="a rule"), sent("tcp/5432", 0, arrived=0)
    filtered = from_client(path(stopped, cause=rule))
    assert codes_of(filtered) == [("unclassified", "broken"), ("firewall-filters-mac", "doubt")]
    assert not find_blocking_steps(filtered.trace)


@pytest.mark.parametrize(
    ("host", "state"),
    [
        (HostNetnsFacts(devices_without_carrier=frozenset({"br-1"})), "broken"),
        (HostNetnsFacts(third_party_veth_only_bridges=frozenset({"br-1"})), "doubt"),
        (HostNetnsFacts(devices_without_carrier=frozenset({"br-2"})), "ok"),
        (HostNetnsFacts(devices_on_vip_subnet=frozenset({"eth0"})), "doubt"),
        (HostNetnsFacts(devices_on_vip_subnet=frozenset({"eth0", "br-1"})), "ok"),
    ],
)
def test_the_return_route_of_the_owner_must_lead_to_the_client(host: HostNetnsFacts, state: str) -> None:
    route = RouteLookup("br-1")
    kernel = PathKernelState(
        None,
        None,
        sender_netns_facts=NetnsFactsForDestination(route),
        host_netns_facts=replace(host, route_to_external_ip=route),
    )
    assert found(kernel, "host", CLIENT, flow=VIP)["forward"][0] == state


def test_the_result_for_an_external_client_names_the_host_that_sent_the_probes() -> None:
    checked = from_client(path(OPEN))
    assert build_check_result([checked]).summary == f"{CLIENT} may reach c3 (10.40.0.1)"
    assert codes_of(checked) == [("client-path-not-tested", "doubt")]
    assert shown_probes(checked)[0].startswith(f"tried: h1 (192.0.2.3) in place of {CLIENT} -> ")


def test_a_host_that_cannot_flush_the_mac_of_a_vip_sends_no_lan_probes() -> None:
    status = parse_status(report())
    vip = TraceEndpoint("shop", ip_address("192.0.2.50"), None)
    prober = ContainerProber(Mock(), Mock(), Mock(), Mock(), Mock(), Mock())
    with (
        patch("weave.diagnosis.gather.kernel.find_route", return_value=RouteLookup("eth0", source=vip.address + 1)),
        patch("subprocess.run", side_effect=subprocess.TimeoutExpired("ip", 1)),
        patch("weave.diagnosis.paths.prober.open_probes", side_effect=AssertionError("probed with a cached MAC")),
    ):
        assert trio.run(prober.probe_from_lan, status, vip, vip, TracedFlow()) is None


@pytest.mark.parametrize("is_same_lan", [True, False])
def test_only_a_host_on_the_lan_of_the_owner_probes_a_vip(is_same_lan: bool) -> None:
    status, vip = parse_status(report()), TraceEndpoint("shop", ip_address("192.168.1.50"), None)
    [remote] = [endpoint for endpoint in status.endpoints if not endpoint.is_local]
    owner = TraceEndpoint("h2", remote.addresses[0].ip, replace(remote, container_id="weave:expose"))
    prober = ContainerProber(Mock(), Mock(), Mock(), Mock(), Mock(), Mock())
    with (
        patch("weave.diagnosis.gather.kernel.find_route", return_value=RouteLookup("eth0", source=vip.address + 1)),
        patch("weave.diagnosis.gather.kernel.is_on_lan", return_value=is_same_lan),
        patch("weave.diagnosis.paths.prober.open_probes", side_effect=InterruptedError) as open_probes,
        suppress(InterruptedError),
    ):
        assert trio.run(prober.probe_from_lan, status, vip, owner, TracedFlow(runs_extra_tests=False)) is None
    assert open_probes.called == is_same_lan


def test_a_host_that_advertises_a_vip_by_bgp_sends_no_lan_probes() -> None:
    session: Any = {"Routes": ["10.32.0.0/13", "192.0.2.50/32"]}
    status = parse_status({**report(), "BGP": [session]})
    vip = TraceEndpoint("shop", ip_address("192.0.2.50"), None)
    prober = ContainerProber(Mock(), Mock(), Mock(), Mock(), Mock(), Mock())
    with patch("weave.diagnosis.gather.kernel.find_route", side_effect=AssertionError("ECMP returns probes")):
        assert trio.run(prober.probe_from_lan, status, vip, vip, TracedFlow()) is None


def test_probes_from_the_lan_that_never_arrive_prove_nothing() -> None:
    def errors(code: str, destination: TraceEndpoint | None = None, *, is_partitioned: bool = False) -> int:
        lost = path(replace(SHUT, hops=SHUT.hops[:1], verdict=replace(SHUT.verdict, code=code)))
        source = TraceEndpoint("lan", ip_address("192.0.2.3"), None)
        trace = replace(lost.trace, source=source, destination=destination or lost.trace.destination)
        result = build_check_result([replace(lost, trace=trace)])
        return len(reassess_loss_beyond_gateway(result, [], is_partitioned=is_partitioned).errors)

    address = ip_address("192.0.2.50")
    service = TraceEndpoint("shop", address, None, VirtualServer("shop", address))
    assert (errors("not-an-external-ip"), errors("not-an-external-ip", service)) == (0, 1)
    assert errors("probes-lost-on-lan", service) == 0
    assert errors("probes-lost-on-lan", service, is_partitioned=True) == 1


@pytest.mark.parametrize("verdict", [codes.PROBES_LOST_OUTSIDE, codes.REJECTED_UPSTREAM], ids=lambda kind: kind.code)
def test_a_router_need_not_hairpin_the_probes_to_a_routed_vip(verdict: FindingType) -> None:
    address = ip_address("203.0.113.80")
    vip = TraceEndpoint("pub", address, None, VirtualServer("pub", address, is_external_ip=True))
    lost = replace(SHUT, hops=SHUT.hops[:1], verdict=replace(SHUT.verdict, code=verdict.code))
    result = build_check_result([from_client(path(lost, destination=vip))])
    assert [severity_of(finding) for finding in first_unintended_path_fault(result, "the VIP")] == ["doubt"]
    targeted = reassess_loss_beyond_gateway(result, [])
    assert ([severity_of(finding) for finding in targeted.findings], targeted.has_failed_path) == (["doubt"], False)

    assert reassess_loss_beyond_gateway(result, [codes.BGP_SESSION_DOWN.finding(neighbour="", error="")]).errors
    for confirmed in (
        from_client(path(lost, destination=vip, cause=step("firewall", "broken", "a rule"))),
        from_client(path(lost, sent("tcp/80", 3), destination=vip, services=("tcp/5432", "tcp/80"))),
        path(lost, destination=vip),
    ):
        assert reassess_loss_beyond_gateway(build_check_result([confirmed]), []).errors


def test_a_client_may_reach_a_container_without_the_gateway() -> None:
    lost = replace(SHUT, hops=SHUT.hops[:1], verdict=replace(SHUT.verdict, code=codes.NOT_AN_EXTERNAL_IP.code))
    result = reassess_loss_beyond_gateway(build_check_result([from_client(path(lost))]), [])
    assert (result.errors, result.summary) == ([], f"{CLIENT} may reach c3 (10.40.0.1)")
    blocked = from_client(path(lost, cause=step("firewall", "broken", "a rule")))
    assert reassess_loss_beyond_gateway(build_check_result([blocked]), []).errors
