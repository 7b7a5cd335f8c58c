"""The probes of egress rules (see `simulated_hosts`). c1 is the client, and h2 the gateway."""

import errno
from collections.abc import Sequence
from typing import Any

import pytest

from tests.unit.codes.assertions import assert_checked, case
from tests.unit.codes.network_readings import DENIAL
from tests.unit.codes.probe_readings import endpoint_of
from tests.unit.codes.simulated_hosts import (
    H1,
    H2,
    SERVER,
    Change,
    c1,
    egress_ip,
    everywhere,
    h1,
    h2,
    iptables,
    npc,
    run_check,
)
from weave.api.diagnosis.check import CheckReport, HopKind
from weave.api.diagnosis.findings import Severity
from weave.api.diagnosis.severity import BROKEN, OK, WARNING
from weave.diagnosis.facts import RouteLookup
from weave.model.addresses import ip_address
from weave.nft.rules.egress_probes import DESTINATIONS

VIA = egress_ip("h2", "100::1", Via="h2")
SNAT, MASQUERADE = (h2(read_snat_source=ip_address(source)) for source in ("10.0.0.60", H2.underlay_ip))
NO_ROUTE = {DESTINATIONS[4]: RouteLookup(error="Network is unreachable", errno=errno.ENETUNREACH)}
NO_PROBES = c1(open_probes=AssertionError("no probe may be sent"))


def check(*changes: Change) -> CheckReport:
    silent = everywhere(probe_outcomes={"tcp": ""})
    return run_check("", silent, egress_ip("h2"), *changes)


def unseen(*kinds: HopKind) -> dict[HopKind, tuple[int, int]]:
    return dict.fromkeys(kinds, (0, 0))


@pytest.mark.parametrize("changes", [[SNAT], [VIA, MASQUERADE], [SNAT, everywhere(routes=NO_ROUTE)]])
def test_a_probe_with_the_source_of_its_rule_passes(changes: Sequence[Change]) -> None:
    assert check(*changes)["Findings"] == []


@pytest.mark.parametrize(
    ("code", "verdict", "changes"),
    [
        case("egress-probes-lost", BROKEN, VIA),
        case("egress-wrong-source", BROKEN, MASQUERADE),
        case("egress-wrong-source", BROKEN, VIA, SNAT),
        case("egress-wrong-source", BROKEN, VIA, h1(read_snat_source=ip_address(H1.underlay_ip))),
        case("egress-gateway-down", BROKEN, egress_ip("", "100::1", Via="h3")),
        case("egress-not-tested", OK, NO_PROBES, npc(kernel={"egress": DENIAL})),
        case("egress-not-tested", WARNING, NO_PROBES, c1(routes=NO_ROUTE)),
        case("egress-not-tested", WARNING, NO_PROBES, c1(routes={DESTINATIONS[4]: RouteLookup("tun0")})),
        case("egress-not-tested", WARNING, everywhere(probe_outcomes={})),
        case("egress-not-tested", WARNING, h2(read_ruleset=iptables("FORWARD", "-d 192.0.2.128/25 -j DROP"))),
        case("address-timed-out", WARNING, NO_PROBES, h2(rpc_responses={"uplink": None})),
        case("firewall-drops-routed", WARNING, SNAT, h2(read_ruleset=iptables("FORWARD", "-d 10.32.0.9/32 -j DROP"))),
    ],
)
def test_a_fault_is_reported_and_replayed(code: str, verdict: Severity, changes: Sequence[Change]) -> None:
    assert_checked(code, verdict, check(*changes))


@pytest.mark.parametrize(
    ("change", "host", "hops"),
    [
        (everywhere(captured=unseen(*HopKind)), "h1", "c1 and the veth of c1 on h1"),
        (h2(captured=unseen(*HopKind)), "h1", "tunnel vxlan-6784 on h1 and tunnel vxlan-6784 on h2"),
        (h2(), "h2", "the bridge on h2 and the SNAT on h2"),
        (h2(read_ruleset=iptables("FORWARD", "-s 10.32.0.9/32 -j DROP")), "h2", "the SNAT on h2: a rule in chain"),
    ],
)
def test_a_loss_names_its_hop(change: Change, host: str, hops: str) -> None:
    [finding] = [row for row in check(change)["Findings"] if row["Code"] == "egress-probes-lost"]
    assert (finding["Host"], hops in finding["Cause"]) == (host, True), finding["Cause"]


def add_second_network(report: Any) -> None:
    for name, number in (("c1", 1), ("c2", 2)):
        second = {"Interface": "ethwe1", "MAC": f"02:00:00:00:07:0{number}", "Addresses": [f"10.42.7.{number}/24"]}
        report["Endpoints"].insert(0, {**endpoint_of(report, name), **second})


@pytest.mark.parametrize(("client", "address"), [("c1", H1.container_ip), ("c2", H2.container_ip)])
def test_a_container_in_two_networks_is_probed_at_the_interface_of_its_route(client: str, address: str) -> None:
    report = run_check(
        f"{client} {SERVER} 80", everywhere(edit_report=add_second_network, further_interfaces=["ethwe1"])
    )
    assert (report["Findings"], address in str(report["Paths"]), "10.42.7." in str(report["Paths"])) == (
        [],
        True,
        False,
    )


def test_a_fix_for_the_gateway_names_the_gateway_if_another_host_has_sent_the_probes() -> None:
    drop = h1(read_ruleset=iptables("FORWARD", f"-s {H2.container_ip}/32 -j DROP"))
    findings = check(egress_ip("h1", client_ip=H2.container_ip), drop)["Findings"]
    [lost] = [row for row in findings if row["Code"] == "egress-probes-lost"]
    assert (lost["Host"], lost["Command"], lost["Remedy"][:6]) == ("h2", "", "on h1,")
