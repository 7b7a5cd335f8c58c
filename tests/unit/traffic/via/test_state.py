"""Which forwarders a `--via` host runs, and in which networks."""

from dataclasses import replace

import pytest

from tests.unit.codes.assertions import assert_replayed
from weave.api.diagnosis.severity import WARNING
from weave.api.traffic.services import parse_service_label
from weave.api.traffic.via import forwarder_selector
from weave.model.addresses import parse_address, parse_ip_interface, parse_network
from weave.model.names import PeerName
from weave.traffic.services.gossip import Placement, Service
from weave.traffic.via.state import MAX_FORWARDERS, Plan, Resolution, ViaHost, plan_forwarders

COMMON = parse_network("10.32.0.0/12")
SHOP = parse_network("10.40.0.0/22")
HOST = ViaHost(PeerName("02:00:00:a1:b2:c3"), True, [COMMON], [COMMON], {SHOP: "shop_default"}, {})


def service(*targets: str, label: str = "nas 445") -> Service:
    spec = parse_service_label(label)
    spec = replace(spec, selector=forwarder_selector(spec.name), targets=targets, via_hosts=("home1",))
    return Service(spec, (parse_ip_interface("10.32.0.9/12"),), placement=Placement.FOLLOWS_BACKENDS)


def plan_for_name(*addresses: str, error: str = "") -> Plan:
    resolution = Resolution(tuple(map(parse_address, addresses)), error)
    return plan_forwarders([service("nas.lan")], replace(HOST, resolutions={"nas.lan": resolution}))


def test_each_address_gets_a_forwarder_that_the_service_selects() -> None:
    nas = service("192.168.1.20", "192.168.1.21")
    plan = plan_forwarders([nas], HOST)
    assert list(plan.forwarders) == ["via:nas:192.168.1.20@a1b2c3", "via:nas:192.168.1.21@a1b2c3"]
    for forwarder in plan.forwarders.values():
        assert nas.spec.selects_container([], forwarder.labels)
        assert forwarder.client_subnets == (COMMON, SHOP)


def test_no_host_forwards_under_an_ambiguous_nickname() -> None:
    plan = plan_forwarders([service("192.168.1.20")], replace(HOST, is_ambiguous=lambda _hosts: True))
    assert plan.forwarders == {}
    assert_replayed("via-nickname-ambiguous", WARNING, plan.findings)


def test_a_host_that_has_turned_off_its_role_forwards_and_resolves_nothing() -> None:
    plan = plan_forwarders([service("192.168.1.20", "nas.lan")], replace(HOST, is_enabled=False))
    assert (plan.forwarders, plan.dns_names) == ({}, [])
    assert_replayed("via-disabled", WARNING, plan.findings)


@pytest.mark.parametrize("forbidden", ["127.0.0.1", "169.254.7.7", "0.0.0.0", "224.0.0.1", "10.32.0.9"])
def test_a_forbidden_address_is_refused_after_resolution(forbidden: str) -> None:
    plan = plan_for_name(forbidden, "192.168.1.20")
    assert [str(forwarder.target) for forwarder in plan.forwarders.values()] == ["192.168.1.20"]
    [finding] = plan.findings
    assert_replayed("via-target-unusable", WARNING, [finding])
    assert f"{forbidden} is a" in finding.text


def test_a_name_keeps_its_last_address_while_the_resolver_fails() -> None:
    stale, unknown = plan_for_name("192.168.1.20", error="timeout"), plan_for_name(error="no such name")
    assert (len(stale.forwarders), [finding.code for finding in stale.findings]) == (1, ["via-name-stale"])
    assert (unknown.forwarders, [finding.code for finding in unknown.findings]) == ({}, ["via-target-unusable"])
    assert_replayed("via-name-stale", WARNING, stale.findings)
    assert unknown.dns_names == ["nas.lan"]


def test_fixed_service_ips_limit_the_networks() -> None:
    fixed = Service(service("192.168.1.20").spec, (parse_ip_interface("10.40.0.9/22"),), placement=Placement.FIXED)
    [forwarder] = plan_forwarders([fixed], HOST).forwarders.values()
    assert (forwarder.client_subnets, forwarder.common_subnet) == ((SHOP,), COMMON)


def test_networks_beyond_the_limit_are_reported_and_displace_none() -> None:
    networks = {parse_network(f"10.{number}.0.0/22"): f"project{number}" for number in range(20, 36)}
    nas = service("192.168.1.20")
    nas = replace(nas, addresses=(*nas.addresses, parse_ip_interface("10.35.0.9/22")))
    plan = plan_forwarders([nas], replace(HOST, project_networks=networks))
    [forwarder], [finding] = plan.forwarders.values(), plan.findings
    assert len(forwarder.client_subnets) == 16
    assert_replayed("via-network-limit", WARNING, [finding])
    assert (finding.code, "project34" in finding.text, "project35" in finding.text) == (
        "via-network-limit",
        True,
        False,
    )


def test_a_peer_cannot_make_a_host_run_unlimited_forwarders() -> None:
    services = [service("192.168.1.20", label=f"nas{number} 445") for number in range(MAX_FORWARDERS + 1)]
    plan = plan_forwarders(services, HOST)
    assert (len(plan.forwarders), len(plan.findings)) == (MAX_FORWARDERS, 1)
