"""Misconfigurations inside containers that cause packet loss."""

from dataclasses import replace
from ipaddress import ip_address, ip_interface

import pytest

from tests.unit.api.fake import report
from tests.unit.diagnosis.hosts import HOST1
from weave.api.diagnosis.severity import is_broken, severity_of
from weave.diagnosis.facts import ContainerFacts, InterfaceState, ListeningSocket, SpoofedSource
from weave.diagnosis.findings.containers import (
    container_findings,
    containers_by_ip,
    downgrade_unprobed_errors,
    is_arp_flux,
    spoofing_findings,
)
from weave.diagnosis.gather.frames import find_spoofed_source
from weave.diagnosis.status import parse_status

MAC, OTHER = "02:00:00:00:00:01", "02:00:00:00:00:02"
OWN = frozenset({ip_interface("10.32.0.9/12"), ip_interface("fd00::9/64")})
INSIDE = InterfaceState(MAC, 1450, True, OWN)
WEB = ContainerFacts("web", "c0ffee", "ethwe", "/run/netns/web", MAC, OWN, INSIDE)
ENTER = "nsenter --net=/run/netns/web"


def found(facts: ContainerFacts, *, is_guarded: bool = True) -> list[tuple[str, str, str]]:
    owners = {"10.32.0.7": "db on h2"}
    return [
        (severity_of(item), item.cause, item.fix_command)
        for item in container_findings(HOST1, [facts], owners, mtu=1450, is_guarded=is_guarded)
    ]


def inside(*addresses: str, **changes: object) -> ContainerFacts:
    held = INSIDE.addresses | {ip_interface(address) for address in addresses}
    return replace(WEB, interface_state=replace(INSIDE, addresses=held, **changes))  # type: ignore[arg-type]


HUNG = (ListeningSocket("tcp", ip_address("0.0.0.0"), 80, 6, has_abandoned_request=True),)
SLOW = (replace(HUNG[0], has_abandoned_request=False),)
CASES = [
    (WEB, "", "", ""),
    (inside("10.32.0.9/32"), "", "", ""),
    (inside(is_up=False), "broken", "ethwe is down in web", f"{ENTER} ip link set ethwe up"),
    (inside(mac=OTHER), "broken", f"has the MAC {OTHER}", f"{ENTER} ip link set ethwe address {MAC}"),
    (inside(is_arp_enabled=False), "broken", "has ARP disabled", f"{ENTER} ip link set ethwe arp on"),
    (inside(listeners_with_stuck_queue=SLOW), "doubt", "is not accepting connections", ""),
    (inside(mtu=1500), "doubt", "has MTU 1500", f"{ENTER} ip link set ethwe mtu 1450"),
    (
        replace(WEB, interface_state=replace(INSIDE, addresses=frozenset({ip_interface("fd00::9/64")}))),
        "broken",
        "ethwe in web is missing the address 10.32.0.9",
        f"{ENTER} ip address add 10.32.0.9/12 dev ethwe",
    ),
    (
        replace(
            WEB, interface_state=replace(INSIDE, addresses=frozenset({ip_interface("10.32.0.9/12")}), has_ipv6=False)
        ),
        "doubt",
        "IPv6 is disabled on ethwe in web",
        f"{ENTER} sh -c 'sysctl -w net.ipv6.conf.ethwe.disable_ipv6=0; ip address add fd00::9/64 dev ethwe'",
    ),
    (replace(inside(mtu=1200), host_veth_name_and_mtu=("vethwe1", 1200)), "", "", ""),
    (
        replace(WEB, host_veth_name_and_mtu=("vethwe1", 1300)),
        "broken",
        "vethwe1 of web has MTU 1300",
        "ip link set vethwe1 mtu 1450",
    ),
    (
        inside("10.32.0.7/32"),
        "doubt",
        "web uses 10.32.0.7, which is assigned to db on h2",
        "weave attach 10.32.0.7/12 c0ffee",
    ),
    (
        inside("10.32.0.8/32"),
        "doubt",
        "web has the address 10.32.0.8, which weave did not assign to it",
        "weave attach 10.32.0.8/12 c0ffee",
    ),
    (
        inside("fd00::abc/64", uses_temporary_addresses=True),
        "doubt",
        "web sends from the temporary (privacy) IPv6 address fd00::abc",
        f"{ENTER} sysctl -w net.ipv6.conf.ethwe.use_tempaddr=0",
    ),
    (
        inside(listeners_with_stuck_queue=HUNG),
        "broken",
        "the process that listens on tcp/80 in web is not accepting connections (6 are queued)",
        "",
    ),
]


@pytest.mark.parametrize(("facts", "state", "cause", "command"), CASES, ids=[case[2] or "fine" for case in CASES])
def test_a_misconfigured_container_is_reported(facts: ContainerFacts, state: str, cause: str, command: str) -> None:
    if not state:
        assert found(facts) == []
        return
    [(reported, why, remedy)] = found(facts)
    assert (reported, remedy) == (state, command)
    assert cause in why


def test_without_probes_only_a_dead_interface_is_an_error() -> None:
    findings = container_findings(HOST1, [case[0] for case in CASES], {}, mtu=1450, is_guarded=True)
    errors = [finding.code for finding in downgrade_unprobed_errors(findings) if is_broken(finding)]
    assert errors == ["interface-down", "mac-changed"]


def test_without_the_source_guard_any_address_is_allowed() -> None:
    assert found(inside("10.32.0.7/32", mac=OTHER), is_guarded=False) == []


def test_the_source_address_must_be_assigned_to_the_container() -> None:
    conflicting = inside("10.32.0.8/32")
    [found] = container_findings(HOST1, [conflicting], {}, mtu=1450, is_guarded=True, source=ip_address("10.32.0.8"))
    assert (severity_of(found), found.fix_command) == ("broken", "weave attach 10.32.0.8/12 c0ffee")


def frame(mac: str, kind: int, header: bytes) -> bytes:
    return bytes(6) + bytes.fromhex(mac.replace(":", "")) + kind.to_bytes(2) + header


IPV4 = bytes(12) + ip_address("10.32.0.9").packed + bytes(4)


@pytest.mark.parametrize(
    ("sent", "spoofed"),
    [
        (frame(MAC, 0x0800, IPV4), None),
        (frame(OTHER, 0x0800, IPV4), SpoofedSource("p", mac=OTHER)),
        (
            frame(MAC, 0x0800, bytes(12) + b"\x0a\x20\0\7" + bytes(4)),
            SpoofedSource("p", address=ip_address("10.32.0.7")),
        ),
        (frame(MAC, 0x0806, bytes(14) + b"\x0a\x20\0\7"), SpoofedSource("p", address=ip_address("10.32.0.7"))),
        (frame(MAC, 0x86DD, bytes(8) + ip_address("fe80::1").packed), None),
        (frame(MAC, 0x88CC, b""), None),
        (frame(MAC, 0x0800, b"short"), None),
    ],
    ids=["own", "MAC", "IPv4", "ARP", "link-local", "LLDP", "short"],
)
def test_a_spoofed_source_is_detected_in_a_frame(sent: bytes, spoofed: SpoofedSource | None) -> None:
    assert find_spoofed_source("p", sent, MAC, frozenset(item.ip for item in OWN)) == spoofed


def test_a_spoofed_source_is_reported_with_its_container() -> None:
    seen = [SpoofedSource("p", mac=OTHER), SpoofedSource("p", address=ip_address("10.32.0.7"))]
    found = list(spoofing_findings(HOST1, seen, {"p": "web"}, {"10.32.0.7": "db on h2"}))
    assert f"web sends from the MAC {OTHER}, which weave did not assign to it" in found[0].cause
    assert "web sends from 10.32.0.7, which is assigned to db on h2" in found[1].cause


def test_the_owner_of_an_address_is_shown_by_name_or_short_id() -> None:
    assert containers_by_ip(parse_status(report()))["10.40.0.1"] == "c2 on h2"
    assert containers_by_ip(parse_status(report(DNS=None)))["10.40.0.1"] == "beefbeefbeef on h2"


@pytest.mark.parametrize(
    ("owner", "operation", "is_flux"), [("c0ffee", 2, True), ("c0ffee", 1, False), ("db", 2, False)]
)
def test_an_arp_reply_for_another_own_interface_is_not_spoofing(owner: str, operation: int, is_flux: bool) -> None:
    arp = bytes([0, 1, 8, 0, 6, 4, 0, operation]) + bytes(6) + ip_address("10.32.0.9").packed
    source = find_spoofed_source("p", frame(MAC, 0x0806, arp), MAC, frozenset())
    sender = replace(WEB, addresses=frozenset(), host_veth_name_and_mtu=("p", 1450))
    assert source is not None
    assert is_arp_flux(source, [sender, replace(WEB, container_id=owner)]) is is_flux
