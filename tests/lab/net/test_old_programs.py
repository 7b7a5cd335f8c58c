"""Weave's rules as iptables 1.8.7 and nft 0.9.8 read them: these tools must save and restore a host's rules."""

import json
import os
import subprocess
from collections.abc import Iterator
from functools import partial
from ipaddress import ip_address, ip_interface, ip_network

import pytest
import trio

from tests.lab.net.hosts import LAB, Place
from tests.lab.releases import Release, release
from weave.cni.netavark import PortMapping
from weave.controllers.networks.isolation_ruleset import HostIsolationConfig, isolation_tables
from weave.features.balancing.pools import BackendAddress, Frontend, Pool
from weave.features.balancing.ruleset import build_table
from weave.features.balancing.slots import assign_hash_slots
from weave.features.egress.ruleset import EgressBridge, EgressTableContents, egress_tables
from weave.features.egress.state import SourceRoute
from weave.features.external_ips.relay import IngressRelayConfig, ingress_relay_tables
from weave.features.external_ips.ruleset import ReturnPathConfig, return_path_tables
from weave.features.external_ips.uplinks import Uplink, uplink_fwmark_table
from weave.features.flows.ruleset import build_flow_counter_table
from weave.features.podman.ruleset import published_ports_table
from weave.features.policy_set.hold.ruleset import hold_table
from weave.features.policy_set.hold.state import HeldAddress
from weave.features.services.publish.ruleset import PublishedAddress, reply_source_table
from weave.features.via.ruleset import host_table
from weave.features.vip.eligibility import Nic
from weave.net.bridge.dns_address import dns_forwarding_table
from weave.net.bridge.dns_port import port_rewrite_table
from weave.net.crypt.ruleset import encryption_filter_table
from weave.net.firewall.port_guard import anti_spoofing_table, can_match_nd_target
from weave.net.firewall.ruleset import nat_table, vxlan_filter_table
from weave.net.host.namespace import new_namespace, run_in_netns
from weave.net.host_firewall.filters import NftFilter
from weave.net.host_firewall.rules import NetfilterHook, ReplaceChainRules, forwarding_rules, input_rules
from weave.net.model import RequiredInboundPort
from weave.nft import hooks
from weave.nft.hooks import TableName
from weave.nft.kernel import Nftables
from weave.nft.runner import strip_warnings
from weave.nft.table import HASH_KEY, element_command, elements_to_copy, table_replacement_script
from weave.npc.policy.manifests import build_snapshot
from weave.npc.policy.model import (
    HostPeer,
    IcmpType,
    NamespacedName,
    NetworkPolicy,
    Pod,
    PolicyRule,
    Selector,
    ServicePeer,
)
from weave.npc.ruleset.compiler import LocalPods, RulesetCompiler
from weave.npc.ruleset.nft_text import render_ruleset

pytestmark = LAB
V4, V6 = ip_network("10.32.0.0/12"), ip_network("fd00:32::/64")
FIRST, SECOND, SIX = (ip_address(text) for text in ("10.32.0.1", "10.32.0.2", "fd00:32::1"))
SERVICES = (
    RequiredInboundPort("udp", 53, is_used_by_containers=True),
    RequiredInboundPort("tcp", 6783),
    RequiredInboundPort("esp"),
)
MAC = "02:00:00:00:00:01"
POOLS = {
    frontend: pool
    for vip, backend in ((ip_address("192.0.2.1"), FIRST), (ip_address("2001:db8::1"), SIX))
    for frontend, pool in {
        Frontend(vip, "tcp", 80): Pool(
            (BackendAddress(backend, 8080), BackendAddress(backend + 1, 8081)), source_ranges=(V4, V6)
        ),
        Frontend(vip, "tcp", 443): Pool(
            (BackendAddress(backend, 8443), BackendAddress(backend + 1, 8443)), is_sticky=True
        ),
        Frontend(vip, "udp", 10000, 20000): Pool((BackendAddress(backend, 10000),)),
    }.items()
}
MEMBERS = {frontend: pool.all_backends for frontend, pool in POOLS.items()}
PUBLISHED = frozenset(frontend for frontend in POOLS if frontend.port != 80)
UDP_PORTS = frozenset({("udp", 53, 53), ("udp", 10000, 20000)})
SNAT = {FIRST: ip_address("192.0.2.1"), SIX: ip_address("2001:db8::1")}
SOURCE_ROUTES = [SourceRoute(vip.version, 102, 0x100000, {vip: Nic(3, "eth1", MAC, vip + 1)}) for vip in SNAT.values()]
TABLES = [
    vxlan_filter_table(
        [FIRST, SIX],
        [V4, V6, ip_network("10.2.0.0/16")],
        bridge="weave",
        mac=MAC,
        port=6784,
        proved_interfaces=dict.fromkeys([FIRST, SIX], frozenset({"tailscale0"})),
    ),
    nat_table([V4, V6], bridge="weave", local=frozenset([FIRST, SIX])),
    hold_table([HeldAddress(FIRST, is_ingress=True), HeldAddress(SIX, is_ingress=False)], lease_number=1),
    encryption_filter_table([FIRST], [SIX], port=6784, probe_port=6786),
    dns_forwarding_table([FIRST, SECOND], [FIRST, SECOND]),
    port_rewrite_table([FIRST, SIX]),
    anti_spoofing_table([], match_nd_target=can_match_nd_target("nftables v0.9.8")),
    build_flow_counter_table(),
    host_table({}, "weave", [V4, V6]),
    published_ports_table(
        [(address, PortMapping("tcp", host_ip, 8080, 80)) for address in (FIRST, SIX) for host_ip in (None, address)],
        [V4, V6],
        "weave",
    ),
    *(
        build_table(name, {frontend: assign_hash_slots(pool) for frontend, pool in POOLS.items()})
        for name in (hooks.SERVICES, hooks.INBOUND, hooks.VIP_DNAT, hooks.HOST_PORTS)
    ),
    reply_source_table([PublishedAddress(ip_interface(address), MAC, address, UDP_PORTS) for address in (FIRST, SIX)]),
    *return_path_tables(
        ReturnPathConfig(MEMBERS, [FIRST, SIX], [V4, V6], "weave", MAC, frozenset({MAC}), published_frontends=PUBLISHED)
    ),
    *ingress_relay_tables(
        [
            IngressRelayConfig(frontend, targets, [target.address + 9 for target in targets], min(targets).address + 5)
            for frontend, targets in MEMBERS.items()
        ],
        [V4, V6],
        "weave",
    ),
    uplink_fwmark_table([Uplink(1, "eth1", 3, 4, FIRST), Uplink(1, "eth1", 3, 6, None)], SNAT.values()),
    *egress_tables(
        EgressTableContents(dict.fromkeys(SNAT, MAC), SNAT, SNAT, frozenset({V4, V6}), SOURCE_ROUTES),
        EgressBridge("weave", MAC, MAC),
    ),
    *isolation_tables(
        [V4, V6],
        {V4: ["vethwe1"], V6: ["vethwe1"]},
        HostIsolationConfig("weave", MAC, frozenset({ip_network("10.2.0.0/16")}), frozenset()),
    ),
]
POD = Pod("x", "web", {}, (FIRST, SIX))
EGRESS = (PolicyRule((HostPeer(is_local=False), ServicePeer(None, "db")), (IcmpType(8), IcmpType(128))),)
POLICY = RulesetCompiler().compile(
    build_snapshot([POD, NetworkPolicy("x", "web", Selector(), None, EGRESS)]),
    LocalPods({NamespacedName("x", "web"): POD.addresses}),
)
TEXTS = {
    **{str(table.name): table_replacement_script(table) for table in TABLES if table is not None},
    "policy": render_ruleset(POLICY, bridge="weave", port_prefix="vethwe", multicast=True),
}


@pytest.fixture(scope="module")
def old() -> Release:
    return release("bullseye")


@pytest.fixture
def place() -> Iterator[Place]:
    descriptor = new_namespace()
    yield Place(descriptor)
    os.close(descriptor)


def pipe(place: Place, command: list[str], text: str | bytes = "") -> str:
    """Run a program in a namespace with this input, and return its output."""
    done = subprocess.run(
        place.command(*command),
        input=text.encode() if isinstance(text, str) else text,
        capture_output=True,
        check=False,
        timeout=20,
    )
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout.decode()


def rules(saved: str) -> list[str]:
    return [line for line in saved.splitlines() if line.startswith("-A ")]


@pytest.mark.needs("iptables-nft")
@pytest.mark.parametrize(("version", "program"), [(4, "iptables"), (6, "ip6tables")])
def test_old_iptables_keeps_all_matches(old: Release, place: Place, version: int, program: str) -> None:
    place.run(f"{program}-nft", "-P", "INPUT", "DROP")
    table = NftFilter(TableName("ip" if version == 4 else "ip6", "filter"), place.descriptor, is_iptables_nft=True)
    subnet = V4 if version == 4 else V6
    fills = [
        ReplaceChainRules(NetfilterHook.INPUT.weave_chain, input_rules("weave", SERVICES)),
        ReplaceChainRules(NetfilterHook.FORWARD.weave_chain, forwarding_rules("weave", [subnet], ["docker0"])),
    ]
    trio.run(partial(table.apply_edits, fills))
    written = rules(pipe(place, [f"{program}-nft-save"]))
    assert len(written) == sum(len(fill.rules) for fill in fills)
    saved = pipe(place, old.command("xtables-nft-multi", f"{program}-save"))
    assert "-p tcp" in saved
    assert all("--dports 6783" in line for line in rules(saved) if "-p tcp" in line)
    pipe(place, old.command("xtables-nft-multi", f"{program}-restore"), saved)
    assert rules(pipe(place, old.command("xtables-nft-multi", f"{program}-save"))) == rules(saved)


@pytest.mark.parametrize("text", TEXTS.values(), ids=TEXTS)
def test_old_nft_loads_the_tables(old: Release, place: Place, text: str) -> None:
    for _ in range(2):  # the second time in place of the first
        pipe(place, old.command("nft", "-f", "-"), text)
    assert "weave" in pipe(place, old.command("nft", "list", "tables"))


@pytest.mark.parametrize("text", TEXTS.values(), ids=TEXTS)
def test_old_nft_lists_the_tables_that_the_nft_of_the_image_loads(old: Release, place: Place, text: str) -> None:
    """On Kubernetes, the router uses the nft of its image, which is from Debian 12. The node's nft may be older."""
    pipe(place, release("bookworm").command("nft", "-f", "-"), text)
    assert "weave" in pipe(place, old.command("nft", "list", "ruleset"))
    assert json.loads(strip_warnings(pipe(place, old.command("nft", "-j", "list", "ruleset"))))["nftables"]


@pytest.mark.parametrize("suite", ["bullseye", "bookworm"])
@pytest.mark.parametrize("previous_key", [HASH_KEY, "typeof numgen inc mod 4294967295"], ids=["reload", "upgrade"])
def test_each_nft_copies_the_next_hops_to_a_new_table(place: Place, suite: str, previous_key: str) -> None:
    [table] = [table for table in TABLES if table and table.name == hooks.VIP_RETURN_PATH]
    [hops] = [nft_set for nft_set in table.sets if nft_set.name == "next_hops4"]
    nft = partial(pipe, place, release(suite).command("nft", "-f", "-"))
    kernel = Nftables(place.descriptor, partial(run_in_netns, place.descriptor))
    script = table_replacement_script(table)
    nft(script.replace(HASH_KEY, previous_key) + element_command("add", table.name, hops.name, [f"305419896 : {MAC}"]))
    [before] = kernel.raw_elements(table.name, hops.name)
    elements = elements_to_copy(nft(f"list map {table.name} {hops.name}\n"), hops)
    nft(script + element_command("add", table.name, hops.name, elements))
    assert kernel.raw_elements(table.name, hops.name) == [before]


def test_all_tables_of_the_router_are_tested() -> None:
    needs_newer_nft = {hooks.DIRECT}
    assert {*hooks.tables_owned_by(hooks.TableOwner.ROUTER)} - {
        table.name for table in TABLES if table
    } == needs_newer_nft
