"""What a packet depends on, from what gossip says and what the kernel has.

c1 10.32.0.9 on h1 (here)   h1 itself 10.32.0.1   c2 10.40.0.1 on h2, by VXLAN to 10.0.0.9
"""

import errno
from collections.abc import Callable
from dataclasses import replace
from ipaddress import ip_address, ip_interface, ip_network
from typing import Any

import pytest

from tests.unit.api.fake import UNREACHABLE
from tests.unit.diagnosis.trace_inputs import (
    C1,
    C2,
    ENTRIES,
    HOST,
    INSIDE,
    KERNEL,
    NETNS,
    PORTS,
    found,
    joined,
    network,
)
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.severity import severity_of
from weave.api.errors import NotFound
from weave.api.report import LinkQualityReport, Report
from weave.diagnosis.facts import (
    ContainerFacts,
    HostNetnsFacts,
    InterfaceState,
    ListeningSocket,
    NetnsFactsForDestination,
    PermanentNeighbour,
    RouteLookup,
)
from weave.diagnosis.status import EgressIp, parse_status
from weave.diagnosis.trace.endpoints import find_endpoints
from weave.diagnosis.trace.path import PathKernelState, TraceContext, TracedFlow
from weave.diagnosis.trace.steps import trace_steps
from weave.net.model import Route
from weave.nft.foreign.ruleset import FirewallChain, FirewallRuleset, parse_iptables_save, parse_nft_ruleset


def inside(**changes: Any) -> PathKernelState:
    state = replace(INSIDE, **changes)
    return replace(
        KERNEL,
        container_link=state,
        container_facts=ContainerFacts(
            "10.32.0.9",
            "c0ffee",
            "ethwe",
            "",
            C1,
            frozenset({ip_interface("10.32.0.9/12")}),
            InterfaceState(state.mac, state.mtu, state.is_up, state.addresses - {ip_interface("10.32.0.10/12")}),
            ("vethwe12345678", 1450),
        ),
    )


def entries(**changes: Any) -> PathKernelState:
    return replace(KERNEL, next_hop=replace(ENTRIES, **changes))


def test_every_step_passes_when_the_kernel_matches_gossip() -> None:
    assert found(KERNEL) == {
        "container": ("ok", f"ethwe is up, on the bridge, with 10.32.0.9, {C1} and MTU 1450"),
        "route": ("ok", "10.40.0.1 is on-link in 10.32.0.0/12"),
        "neighbour": ("ok", f"this host answers ARP: 10.40.0.1 is at {C2}"),
        "forwarding": ("ok", f"{C2} is forwarded via vxlan-6784 to 10.0.0.9"),
        "firewall": ("ok", "no rule in 10.32.0.9 or on this host drops the packet"),
        "link": ("ok", "vxlan to 10.0.0.9, MTU 1450"),
    }


def test_addresses_of_the_other_family_do_not_matter() -> None:
    both = inside(
        addresses=INSIDE.addresses | {ip_interface("fd00::9/64")},
        routes=frozenset({Route(ip_network("fe80::/64")), Route(ip_network("224.0.0.0/4"))}),
    )
    reported = network()
    reported["Bridge"]["Addresses"].append("fd00::1/64")
    assert found(both, reported=reported) == found(KERNEL)
    assert found(
        PathKernelState(None, ENTRIES, sender_netns_facts=NetnsFactsForDestination(RouteLookup("weave"))),
        "host",
        reported=reported,
    )["route"] == ("ok", "10.40.0.1 is on-link in 10.32.0.0/12")


def test_between_containers_of_one_host_there_is_the_bridge_alone() -> None:
    assert list(found(KERNEL, "10.32.0.9", "host")) == ["container", "route", "forwarding", "firewall"]


def test_a_host_sends_from_its_bridge() -> None:
    assert found(PathKernelState(None, ENTRIES), "host")["host"] == (
        "ok",
        "the bridge weave has 10.32.0.1 and MTU 1450",
    )
    reported = network()
    reported["Bridge"]["Addresses"] = []
    assert found(PathKernelState(None, ENTRIES), "host", reported=reported)["host"][0] == "broken"


CONTAINERS = [
    (
        replace(KERNEL, container_link=None),
        "broken",
        "ethwe is missing in 10.32.0.9, or belongs to another network; detach",
    ),
    (
        replace(KERNEL, container_link=None, read_error="no such file"),
        "doubt",
        "cannot inspect 10.32.0.9: no such file",
    ),
    (inside(is_up=False), "broken", "ethwe is down"),
    (inside(on_bridge=False), "broken", "host-side veth vethwe12345678 of 10.32.0.9 is not a port"),
    (inside(addresses=frozenset()), "broken", "ethwe in 10.32.0.9 is missing the address 10.32.0.9; `nsenter"),
    (inside(mac=C2), "broken", f"has the MAC {C2} instead of {C1}, so the source guard drops its packets"),
    (inside(mtu=1500), "doubt", "has MTU 1500, but the weave network has MTU 1450"),
    (inside(mtu=1400), "doubt", "has MTU 1400 instead of 1450, so larger incoming packets are lost"),
]


@pytest.mark.parametrize(("kernel", "state", "text"), CONTAINERS, ids=[text for _, _, text in CONTAINERS])
def test_what_is_wrong_in_a_container(kernel: PathKernelState, state: str, text: str) -> None:
    step = found(kernel)["container"]
    assert step[0] == state
    assert text in step[1]


def test_a_container_unknown_to_the_policy_controller_is_isolated() -> None:
    assert found(replace(KERNEL, are_ips_admitted_by_npc=False))["admission"][0] == "broken"
    assert "admission" not in found(KERNEL)


def routed(device: str = "", **answer: Any) -> PathKernelState:
    return replace(KERNEL, sender_netns_facts=NetnsFactsForDestination(RouteLookup(device, **answer)))


def gateway(address: str = "10.32.0.1", **changes: Any) -> PathKernelState:
    return replace(routed("ethwe", gateway=ip_address(address)), **changes)


NO_ROUTE = routed(error="Network is unreachable", errno=errno.ENETUNREACH)
ROUTES = [
    (gateway(), "c2", "broken", "subnets are isolated by default"),
    (routed("eth1"), "c2", "broken", "10.40.0.1 is not in the subnet of 10.32.0.9 (10.32.0.0/16)"),
    (NO_ROUTE, "c2", "broken", "attach both containers to one subnet"),
    (gateway(is_subnet_routing_enabled=True), "c2", "ok", "via the gateway 10.32.0.1 (this host)"),
    (gateway(), "c2", "broken", "start the router on each container's gateway host with --route-subnets"),
    (gateway("10.32.0.66"), "c2", "doubt", "10.40.0.1 is routed via the gateway 10.32.0.66"),
    (gateway("10.32.0.66"), "192.0.2.1", "doubt", "via the gateway 10.32.0.66, which is not this host"),
    (gateway(), "192.0.2.1", "ok", "192.0.2.1 is routed via the gateway 10.32.0.1"),
    (KERNEL, "c2", "ok", "10.40.0.1 is on-link"),
    (routed("eth1"), "192.0.2.1", "ok", "routes 192.0.2.1 via eth1, outside the weave network"),
    (NO_ROUTE, "192.0.2.1", "broken", "`ip route add default via 10.32.0.1`"),
]


@pytest.mark.parametrize(("kernel", "destination", "state", "text"), ROUTES, ids=[text for *_, text in ROUTES])
def test_where_a_container_sends_it(kernel: PathKernelState, destination: str, state: str, text: str) -> None:
    reported = network()
    next(row for row in reported["Endpoints"] if row["ContainerID"] == "c0ffee")["Addresses"] = ["10.32.0.9/16"]
    step = found(kernel, destination=destination, reported=reported)["route"]
    assert step[0] == state
    assert text in step[1]


def test_a_host_without_an_address_in_the_subnet_cannot_send_there() -> None:
    reported = network()
    reported["Bridge"]["Addresses"] = reported["Endpoints"][-1]["Addresses"] = ["10.32.0.1/16"]
    state, text = found(routed("eth0"), "host", reported=reported)["route"]
    assert state == "broken"
    assert "weave expose net:SUBNET" in text


@pytest.mark.parametrize("has_ring", [True, False])
@pytest.mark.parametrize("address", ["198.51.100.1", "2001:db8::1"])
def test_an_external_destination_of_a_host_is_not_broken(address: str, has_ring: bool) -> None:
    reported = network()
    reported["Endpoints"][-1]["Addresses"].append("fd00::1/64")
    if not has_ring:
        reported["IPAM"] = None
    steps_found = found(replace(routed("eth0"), next_hop=None), "host", address, reported)
    assert steps_found["route"] == ("ok", f"h1 routes {address} via eth0, outside the weave network")
    assert steps_found["address"][0] == "ok"
    assert found(PathKernelState(None, None), "host", "fd00::99", reported)["address"][0] == "broken"


@pytest.mark.parametrize(
    ("address", "state", "text"),
    [
        ("10.32.0.99", "broken", "that h1 allocates"),
        ("10.40.0.99", "broken", "that h2 allocates"),
        ("192.0.2.1", "ok", "is outside the weave network"),
    ],
)
def test_an_unused_address_is_reported_with_the_owner_of_its_range(address: str, state: str, text: str) -> None:
    steps_found = found(replace(KERNEL, next_hop=None), destination=address)
    assert steps_found["address"][0] == state
    assert text in steps_found["address"][1]
    assert "link" not in steps_found


def test_without_ipam_an_unused_address_has_no_owner() -> None:
    reported = network()
    reported["IPAM"] = None
    assert found(replace(KERNEL, next_hop=None), destination="10.32.0.99", reported=reported)["address"][1].startswith(
        "no container or host has 10.32.0.99; "
    )


ENTRY_FAULTS = [
    (entries(neighbour=None), "neighbour", "doubt", "has no proxy ARP entry for 10.40.0.1, so requests are flooded"),
    (entries(neighbour=C1), "neighbour", "broken", f"answers ARP for 10.40.0.1 with {C1}, but c2 has the MAC {C2}"),
    (
        entries(device=None, vtep=None),
        "forwarding",
        "doubt",
        f"no FDB entry for {C2}, so its packets are flooded to all hosts",
    ),
    (entries(device="weave-sleeve", vtep=None), "forwarding", "doubt", "via weave-sleeve, but the link mode is vxlan"),
]


@pytest.mark.parametrize(("kernel", "name", "state", "text"), ENTRY_FAULTS, ids=[text for *_, text in ENTRY_FAULTS])
def test_what_the_kernel_has_of_the_other_end(kernel: PathKernelState, name: str, state: str, text: str) -> None:
    step = found(kernel)[name]
    assert step[0] == state
    assert text in step[1]


def quality(rtt_ms: float | None, loss: float) -> LinkQualityReport:
    return {"RTTms": rtt_ms, "LossPercent": loss, "DatagramBytes": 1472, "SentBytes": 1, "ReceivedBytes": 1}


def unreachable(reported: Report) -> None:
    reported["Router"]["Peers"][0] |= UNREACHABLE


def unknown(reported: Report) -> None:
    reported["Links"].clear()


def link(**changes: object) -> Callable[[Report], None]:
    def change(reported: Report) -> None:
        reported["Links"][0].update(changes)  # type: ignore[typeddict-item]

    return change


LINKS = [
    (
        unreachable,
        "doubt",
        "the router of h2 cannot be reached, but the existing data path stays in use: vxlan to 10.0.0.9",
    ),
    (unknown, "broken", "h2 is no longer part of the mesh"),
    (link(Mode="none", Reason="that peer cannot"), "broken", "there is no link to h2: that peer cannot"),
    (link(Mode="sleeve"), "broken", "no reply from h2 on UDP 6783; allow UDP 6783 on both hosts"),
    (link(Mode="sleeve", Quality=quality(None, 0)), "broken", "no reply from h2 on UDP 6783"),
    (
        link(Mode="sleeve", Address="via h3", Codes=["relayed"], Quality=quality(0.25, 0.5)),
        "ok",
        "sleeve via h3, MTU 1450, RTT 0.25 ms, loss 0.5%",
    ),
    (link(Quality=quality(0.25, 5)), "doubt", "5% of the packets to h2 are lost; check the NICs"),
    (link(Reason="no password is set"), "ok", "vxlan to 10.0.0.9, MTU 1450; no password is set"),
]


@pytest.mark.parametrize(("change", "state", "text"), LINKS, ids=[text for *_, text in LINKS])
def test_how_the_link_is(change: Callable[[Report], None], state: str, text: str) -> None:
    reported = network()
    change(reported)
    step = found(KERNEL, reported=reported)["link"]
    assert step[0] == state
    assert text in step[1]


def test_the_sleeve_has_no_host_to_send_to() -> None:
    reported = network()
    link(Mode="sleeve", Quality=quality(0.25, 0))(reported)
    assert found(entries(device="weave-sleeve", vtep=None), reported=reported)["forwarding"] == (
        "ok",
        f"{C2} is forwarded via weave-sleeve",
    )


MISROUTED = [
    (routed("tun0", table=9), "10.32.0.9 routes packets for 10.40.0.1 via tun0 instead of ethwe, because an ip rule"),
    (routed("eth0", table=254), "via eth0 instead of ethwe; remove the conflicting route"),
    (routed(error="Permission denied"), "ip rules of 10.32.0.9 reject tcp/80 to 10.40.0.1 (Permission denied)"),
]


@pytest.mark.parametrize(("kernel", "text"), MISROUTED, ids=[text for _, text in MISROUTED])
def test_the_actual_path_of_a_packet_is_read_from_the_kernel(kernel: PathKernelState, text: str) -> None:
    state, line = found(kernel)["route"]
    assert state == "broken"
    assert text in line


def test_a_host_may_send_its_packets_elsewhere() -> None:
    kernel = PathKernelState(
        None,
        ENTRIES,
        sender_netns_facts=NetnsFactsForDestination(RouteLookup("tun-vpn", table=254)),
        host_netns_facts=HOST,
    )
    assert "the host routes packets" not in found(kernel, "host")["route"][1]
    assert "via tun-vpn instead of weave" in found(kernel, "host")["route"][1]


UNDERLAYS = [
    (RouteLookup(error="Network is unreachable"), "no usable route to h2 at 10.0.0.9 (Network is unreachable)"),
    (RouteLookup("tun0"), "routes packets for h2 at 10.0.0.9 via tun0, although the peer is on-link on eth0"),
    (RouteLookup("weave"), "routes packets for h2 at 10.0.0.9 via weave"),
]


@pytest.mark.parametrize(("answer", "text"), UNDERLAYS, ids=[text for _, text in UNDERLAYS])
def test_the_route_to_the_other_host_matters(answer: RouteLookup, text: str) -> None:
    state, line = found(
        replace(KERNEL, host_netns_facts=replace(HOST, peer_route=replace(answer, connected_subnet_device="eth0")))
    )["underlay"]
    assert state == ("doubt" if answer.device == "tun0" else "broken"), "a VPN may carry a working link"
    assert text in line


def egress_route(answer: RouteLookup, **settings: str) -> PathKernelState:
    values = {name.replace("_", ".", 1): value for name, value in settings.items()}
    return replace(
        gateway(), next_hop=None, host_netns_facts=HostNetnsFacts(sysctls=values, route_to_external_ip=answer)
    )


def test_an_uplink_with_ipv6_disabled_is_named_instead_of_the_missing_route() -> None:
    route = RouteLookup(error="Network is unreachable", errno=errno.ENETUNREACH)
    host = HostNetnsFacts(route_to_external_ip=route, uplink_without_ipv6="eth0")
    state, line = found(replace(egress_route(route), host_netns_facts=host), destination="192.0.2.1")["forward"]
    assert state == "broken"
    assert "IPv6 is disabled on this host's uplink eth0" in line


EGRESS = [
    (egress_route(RouteLookup("eth0"), ipv4_ip_forward="0"), "broken", "net.ipv4.ip_forward is 0"),
    (egress_route(RouteLookup("eth0"), ipv4_ip_forward="1"), "ok", "has a route to 192.0.2.1 via eth0"),
    (
        egress_route(RouteLookup("eth0"), ipv4_ip_forward="1", **{"ipv4_conf.eth0.forwarding": "0"}),
        "broken",
        "net.ipv4.conf.eth0.forwarding is 0",
    ),
    (egress_route(RouteLookup("lo"), ipv4_ip_forward="0"), "ok", "192.0.2.1 is an address of this host"),
    (
        egress_route(RouteLookup(error="Invalid cross-device link", errno=errno.EXDEV), ipv4_ip_forward="1"),
        "broken",
        "reverse path filter",
    ),
]


@pytest.mark.parametrize(("kernel", "state", "text"), EGRESS, ids=[text for *_, text in EGRESS])
def test_what_leaves_the_network_is_forwarded_by_the_host(kernel: PathKernelState, state: str, text: str) -> None:
    step = found(kernel, destination="192.0.2.1")["forward"]
    assert step[0] == state
    assert text in step[1]


@pytest.mark.parametrize(
    ("owner", "state", "text"),
    [
        ("h2", "ok", "assigns the egress IP 192.168.1.60 on h2"),
        ("", "broken", "no host owns that address"),
        ("h9", "broken", "its owner h9 is unreachable"),
    ],
)
def test_the_egress_ip_of_a_container_is_reported(owner: str, state: str, text: str) -> None:
    reported = network()
    peers = reported["Router"]["Peers"]
    peers.append({**peers[-1], "Name": "02:00:00:00:00:09", "NickName": "h9", **UNREACHABLE})
    reported["Egress"].append(
        {
            "Address": "192.168.1.60",
            "From": ["label:app=bank"],
            "Holder": owner,
            "Problems": [],
            "Clients": [{"ContainerID": "c0ffee", "Address": "10.32.0.9", "NickName": "h1"}],
        }
    )
    step = found(egress_route(RouteLookup("eth0"), ipv4_ip_forward="0"), destination="192.0.2.1", reported=reported)[
        "forward"
    ]
    assert step[0] == state
    assert text in step[1]


def test_a_permanent_neighbour_entry_hides_where_the_other_one_is() -> None:
    entry = PermanentNeighbour("ethwe", ip_address("10.40.0.1"), C1)
    state, text = found(
        replace(KERNEL, sender_netns_facts=replace(NETNS, neighbours=(entry,))),
        destination="10.40.0.1",
        reported=network(),
    )["neighbour"]
    assert (state, "this host answers ARP" in text) == ("ok", True)  # the later step of that name
    reported = network()
    steps_found = list(
        trace_steps(
            TraceContext(
                parse_status(reported),
                replace(KERNEL, sender_netns_facts=replace(NETNS, neighbours=(entry,))),
                *find_endpoints(parse_status(reported), "10.32.0.9", "c2"),
            )
        )
    )
    assert any("`ip neigh del 10.40.0.1 dev ethwe`" in step.text for step in steps_found)


def test_an_fdb_entry_with_the_wrong_vtep_is_broken() -> None:
    state, text = found(entries(vtep=ip_address("10.0.0.77")))["forwarding"]
    assert (state, "points to 10.0.0.77, but h2 is at 10.0.0.9" in text) == ("broken", True)


def test_isolated_and_idle_ports_are_found() -> None:
    isolated = {**PORTS, "vethwe12345678": replace(PORTS["vethwe12345678"], is_isolated=True)}
    assert (
        "the bridge port vethwe12345678 is isolated"
        in found(replace(KERNEL, host_netns_facts=replace(HOST, bridge_ports=isolated)))["forwarding"][1]
    )
    blocked = {**PORTS, "vxlan-6784": replace(PORTS["vxlan-6784"], is_forwarding=False)}
    assert (
        "port vxlan-6784 is not forwarding"
        in found(replace(KERNEL, host_netns_facts=replace(HOST, bridge_ports=blocked)))["forwarding"][1]
    )


def dropping(hook: str, family: str = "inet", **chain: Any) -> FirewallRuleset:
    return FirewallRuleset({(family, "fw", "x"): FirewallChain(family, "fw", "x", ([{"drop": None}],), hook, **chain)})


FILTERS = [
    (
        replace(KERNEL, sender_netns_facts=replace(NETNS, firewall_ruleset=dropping("output"))),
        "in 10.32.0.9, a rule in chain x (inet fw) drops tcp/80 to c2",
    ),
    (
        replace(KERNEL, sender_netns_facts=replace(NETNS, firewall_ruleset=dropping("input"))),
        "drops tcp/80 replies from c2:",
    ),
    (
        replace(KERNEL, host_netns_facts=replace(HOST, firewall_ruleset=dropping("input"))),
        "drops UDP 6784 (vxlan) from h2",
    ),
    (
        replace(KERNEL, host_netns_facts=replace(HOST, firewall_ruleset=dropping("output"))),
        "drops UDP 6784 (vxlan) to h2",
    ),
    (
        replace(KERNEL, host_netns_facts=replace(HOST, firewall_ruleset=dropping("forward", "bridge"))),
        "drops tcp/80 between containers",
    ),
    (
        replace(
            KERNEL,
            host_netns_facts=replace(
                HOST, firewall_ruleset=dropping("forward"), sysctls={"bridge.bridge-nf-call-iptables": "1"}
            ),
        ),
        "drops tcp/80 between containers: `rule 1`, and bridge-nf-call-iptables is 1",
    ),
]


@pytest.mark.parametrize(("kernel", "text"), FILTERS, ids=[text for _, text in FILTERS])
def test_a_firewall_in_the_container_or_on_its_host_is_found(kernel: PathKernelState, text: str) -> None:
    state, line = found(kernel)["firewall"]
    assert state == "broken"
    assert text in line
    assert "allow this traffic: `nft insert rule" in line


def test_routed_packets_do_not_matter_where_the_kernel_filters_no_bridges() -> None:
    assert (
        found(replace(KERNEL, host_netns_facts=replace(HOST, firewall_ruleset=dropping("forward"))))["firewall"][0]
        == "ok"
    )


SERVICES = [
    ([("0.0.0.0", 80)], "ok", "a process in 10.32.0.9 listens on tcp/80"),
    ([("::", 80)], "ok", "listens on tcp/80"),
    ([("127.0.0.1", 80)], "broken", "listens on tcp/80 only at 127.0.0.1; bind the server to all addresses"),
    ([("0.0.0.0", 8080), ("127.0.0.1", 5432)], "broken", "nothing listens on tcp/80 in 10.32.0.9 (open ports: 8080)"),
    ([], "broken", "nothing listens on tcp/80 in 10.32.0.9; start the server"),
]


@pytest.mark.parametrize(("sockets", "state", "text"), SERVICES, ids=[text for *_, text in SERVICES])
def test_a_server_must_listen_on_the_chosen_port(sockets: list[tuple[str, int]], state: str, text: str) -> None:
    kernel = replace(
        KERNEL,
        sender_netns_facts=replace(
            NETNS, listeners=tuple(ListeningSocket("tcp", ip_address(address), port) for address, port in sockets)
        ),
    )
    step = found(kernel, flow=TracedFlow(is_explicit_port=True, is_return_path=True))["service"]
    assert step[0] == state
    assert text in step[1]
    assert "service" not in found(kernel, flow=TracedFlow(is_return_path=True))


def test_an_address_of_another_cluster_points_to_the_policies_of_that_cluster() -> None:
    _, text = found(KERNEL, destination="10.48.0.1", reported=joined())["address"]
    assert text.startswith("10.48.0.1 is in the cluster east")
    assert "weave flows --denied" in text


@pytest.mark.parametrize("name", ["e3.east", "E3.east.weave.local."])
def test_a_name_of_another_cluster_is_refused_with_the_name_of_that_cluster(name: str) -> None:
    with pytest.raises(NotFound, match="belongs to the cluster east; run the command on a host of that cluster"):
        find_endpoints(parse_status(joined()), name, "c2")


NOT_ROOT = {"match": {"op": "!=", "left": {"meta": {"key": "skuid"}}, "right": 0}}
OWNER, REDIRECT = ({"xt": {"type": kind, "name": name}} for kind, name in (("match", "owner"), ("target", "REDIRECT")))


@pytest.mark.parametrize(
    ("rules", "is_reported"),
    [
        ([[NOT_ROOT, {"redirect": None}]], True),
        ([[OWNER, {"return": None}], [REDIRECT]], True),
        ([[NOT_ROOT, {"counter": None}]], False),
        ([[NOT_ROOT, {"accept": None}]], False),
    ],
)
def test_probes_do_not_test_a_rule_for_other_users(rules: list[Any], is_reported: bool) -> None:
    chain = FirewallChain("ip", "nat", "out", tuple(rules), "output", is_nat=True)
    kernel = replace(
        KERNEL, sender_netns_facts=replace(NETNS, firewall_ruleset=FirewallRuleset({("ip", "nat", "out"): chain}))
    )
    assert ("probe" in found(kernel, flow=TracedFlow(all_probes_succeeded=True))) == is_reported


def test_a_default_ttl_of_1_breaks_only_routed_paths() -> None:
    routed = NetnsFactsForDestination(RouteLookup("ethwe", ip_address("10.32.0.1")), default_ttl=1)
    assert "default TTL" in found(replace(KERNEL, sender_netns_facts=routed), destination="203.0.113.9")["route"][1]
    assert found(replace(KERNEL, sender_netns_facts=replace(NETNS, default_ttl=1)))["route"][0] == "ok"


def egress_steps(kernel: PathKernelState) -> dict[str, Finding]:
    """Trace a container with an egress IP to its host's default gateway, and return the steps by code."""
    reported = network()
    reported["Egress"].append(
        {
            "Address": "192.168.1.60",
            "From": ["label:app=bank"],
            "Holder": "h1",
            "Problems": [],
            "Clients": [{"ContainerID": "c0ffee", "Address": "10.32.0.9", "NickName": "h1"}],
        }
    )
    status = parse_status(reported)
    path = TraceContext(status, kernel, *find_endpoints(status, "10.32.0.9", "192.168.1.1"))
    return {step.code: step for step in trace_steps(path)}


def nft_rpfilter(*flags: str) -> FirewallRuleset:
    match = {"match": {"op": "==", "left": {"fib": {"result": "oif", "flags": [*flags]}}, "right": False}}
    chain = FirewallChain("inet", "fw", "rp", ([match, {"drop": None}],), "prerouting")
    return FirewallRuleset({("inet", "fw", "rp"): chain})


def iptables_rpfilter(*rules: str) -> FirewallRuleset:
    return parse_iptables_save("*raw\n:PREROUTING ACCEPT\n" + "".join(f"-A PREROUTING {rule}\n" for rule in rules), 4)


IPTABLES_MARK_FIX = "iptables -t raw -I PREROUTING -i weave -m mark ! --mark 0/0x40000400 -j ACCEPT"


@pytest.mark.parametrize(
    ("rules", "fix"),
    [
        (nft_rpfilter("saddr", "iif"), "nft insert rule inet fw rp iifname weave meta mark and 0x40000400 != 0 accept"),
        (nft_rpfilter("saddr", "mark", "iif"), None),
        (nft_rpfilter("saddr"), None),
        (iptables_rpfilter("-m rpfilter --invert -j DROP"), IPTABLES_MARK_FIX),
        (iptables_rpfilter("-m rpfilter -j ACCEPT", "-j DROP"), IPTABLES_MARK_FIX),
        (iptables_rpfilter("-m rpfilter --validmark --invert -j DROP"), None),
        (iptables_rpfilter("-m rpfilter --loose --invert -j DROP"), None),
        (iptables_rpfilter("-i eth0 -m rpfilter --invert -j DROP"), None),
    ],
)
@pytest.mark.parametrize("br_netfilter", [0, 1])
def test_a_reverse_path_filter_that_ignores_the_mark_is_named(
    rules: FirewallRuleset, fix: str | None, br_netfilter: int
) -> None:
    sysctls = {"bridge.bridge-nf-call-iptables": str(br_netfilter)}
    host = replace(HOST, firewall_ruleset=rules, route_to_external_ip=RouteLookup("eth0"), sysctls=sysctls)
    step = egress_steps(replace(KERNEL, host_netns_facts=host)).get("firewall-may-drop")
    assert (step and step.fix_command) == (fix if br_netfilter else None)


@pytest.mark.parametrize(
    "rules", [nft_rpfilter("saddr", "mark", "iif"), iptables_rpfilter("-m rpfilter --validmark -j RETURN", "-j DROP")]
)
@pytest.mark.parametrize("device", ["lo", "eth0"])
def test_a_reverse_path_filter_stops_only_the_probes_of_its_own_host(rules: FirewallRuleset, device: str) -> None:
    sysctls = {"bridge.bridge-nf-call-iptables": "1"}
    host = replace(HOST, firewall_ruleset=rules, route_to_external_ip=RouteLookup(device), sysctls=sysctls)
    status, flow = parse_status(network()), TracedFlow(is_return_path=True)
    endpoints = find_endpoints(status, "10.32.0.9", "192.168.1.2")
    steps = trace_steps(TraceContext(status, replace(KERNEL, host_netns_facts=host), *endpoints, flow))
    assert any(step.code == "firewall-matches-client" for step in steps) == (device == "lo")


def test_a_route_that_bypasses_the_egress_ip_is_a_warning() -> None:
    macvlan = replace(KERNEL, sender_netns_facts=NetnsFactsForDestination(RouteLookup("net1")))
    assert "egress-ip-not-routed" in egress_steps(macvlan)
    assert "egress-ip-not-routed" not in egress_steps(egress_route(RouteLookup("eth0")))


@pytest.mark.parametrize(
    ("field", "address", "code", "match"),
    [
        ("saddr", "10.32.0.9", "firewall-drops-routed", "ip saddr 10.32.0.0/12 accept"),
        ("daddr", "192.168.1.1", "firewall-may-drop", "tcp dport 80 accept"),
    ],
)
def test_only_a_general_block_breaks_an_egress_ip(field: str, address: str, code: str, match: str) -> None:
    condition = {"match": {"op": "==", "left": {"payload": {"protocol": "ip", "field": field}}, "right": address}}
    chain = {"family": "inet", "table": "fw", "name": "f", "type": "filter", "hook": "forward", "prio": 0}
    rule = {"family": "inet", "table": "fw", "chain": "f", "handle": 1, "expr": [condition, {"drop": None}]}
    rules = parse_nft_ruleset({"nftables": [{"chain": {**chain, "policy": "accept"}}, {"rule": rule}]}, lambda *_: "")
    host = replace(HOST, firewall_ruleset=rules, route_to_external_ip=RouteLookup("eth0"))
    assert egress_steps(replace(KERNEL, host_netns_facts=host))[code].fix_command.endswith(match)


@pytest.mark.parametrize(
    ("device", "has_passed", "expected"), [("ethwe", True, []), ("", False, []), ("", True, ["firewall-matches-user"])]
)
def test_an_ip_rule_may_route_another_user_unlike_the_probes(
    device: str, has_passed: bool, expected: list[str]
) -> None:
    netns = replace(NETNS, routes_by_uid={1000: RouteLookup(device)})
    status, flow = parse_status(network()), TracedFlow(all_probes_succeeded=has_passed)
    ends = find_endpoints(status, "10.32.0.9", "c2")
    steps = trace_steps(TraceContext(status, replace(KERNEL, sender_netns_facts=netns), *ends, flow))
    assert [step.code for step in steps if severity_of(step) != "ok"] == expected


@pytest.mark.parametrize(
    ("client_ips", "has_passed", "is_reported"),
    [(["fd00::9"], False, True), (["fd00::9"], True, False), (["fd00::7"], False, False)],
)
def test_an_egress_ip_of_only_the_other_family_explains_lost_probes(
    client_ips: list[str], has_passed: bool, is_reported: bool
) -> None:
    reported = network()
    next(row for row in reported["Endpoints"] if "10.32.0.9/12" in row["Addresses"])["Addresses"].append("fd00::9/64")
    status = replace(parse_status(reported), egress_ips=[EgressIp(ip_address("2001:db8::60"), "h1", client_ips)])
    endpoints = find_endpoints(status, "10.32.0.9", "203.0.113.9")
    path = TraceContext(
        status, egress_route(RouteLookup("eth0")), *endpoints, TracedFlow(all_probes_succeeded=has_passed)
    )
    assert (
        ("egress-family-missing", "broken") in [(step.code, severity_of(step)) for step in trace_steps(path)]
    ) == is_reported
