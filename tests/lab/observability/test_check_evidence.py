"""`weave check` reports an error only if real traffic fails, and the command that it prints repairs that traffic.

h1: web and spare; the owner of the VIP        h2: db, the backend of shop; also plays the external server and the LAN
"""

import json
import platform
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from ipaddress import ip_network
from pathlib import Path
from typing import Any

import pytest

from tests.lab.observability import echo
from tests.lab.observability.remedies import (
    BRIDGE_NF,
    FAULTS,
    NO_BRIDGE_TABLE,
    NO_TABLE,
    SERVER,
    Fault,
    opaque_drop,
    rule,
)
from tests.lab.world import LAB, TRUSTED, World, peer, world
from weave.diagnosis.gather import probes as gather_probes
from weave.lab.names import namespace, underlay_address
from weave.lab.probes import run_in_background

pytestmark = [*LAB, pytest.mark.compat]
VIP = str(underlay_address(50))
CLIENT = str(underlay_address(90))
ECHO = (sys.executable, "-IS", echo.__file__)


class Network:
    """The lab, and the addresses that stand in angle brackets in commands."""

    def __init__(self, net: World) -> None:
        self.net = net
        self.addresses = {SERVER: SERVER}
        for host, container in (("h2", "db"), ("h1", "web"), ("h1", "spare")):
            self.addresses[container] = net.container(host, container)
            self.addresses[f"netns {container}"] = f"/run/netns/{namespace(net.lab.name, host, container)}"
            [ipv6] = json.loads(net.inside(container, "ip", "-j", "-6", "address", "show", "ethwe", "scope", "global"))
            self.addresses[f"{container}6"] = ipv6["addr_info"][0]["local"]
        for host, container in (("h1", "web"), ("h2", "db")):
            self.addresses[host] = net.weave(host, "expose").split()[0]
            self.shell(container, f"ip route replace default via <{host}>")

    def shell(self, where: str, command: str) -> None:
        for name, address in self.addresses.items():
            command = command.replace(f"<{name}>", address)
        self.net.inside(where, "sh", "-ec", command)

    @contextmanager
    def changed(self, where: str, command: str, undo: str) -> Iterator[None]:
        self.shell(where, command)
        try:
            yield
        finally:
            self.shell(where, undo)

    def check(self, *args: str, host: str = "h1") -> Any:
        return json.loads(self.net.lab.execute(host, "weave", "check", "--json", *args, timeout=60).stdout)

    def findings_of(self, fault: Fault) -> list[Any]:
        """Return the findings with the code of a fault."""
        args = ("web", fault.destination, "tcp/80") if fault.checks_path else ()
        report = self.check(*args, host=fault.place if fault.place in ("h1", "h2") else "h1")
        print(fault.code, [row["Text"] for row in report["Findings"]])
        return [row for row in report["Findings"] if row["Code"] == fault.code]

    def problems(self, *args: str) -> list[tuple[str, str]]:
        """Return the code and the severity of each error and warning, except those that a busy machine causes."""
        findings = self.check(*args)["Findings"]
        return [
            (row["Code"], row["State"])
            for row in findings
            if row["State"] != "note" and row["Code"] not in ("burst-loss", "low-bandwidth", "cpu-starved")
        ]

    def connects(self, destination: str, protocol: str = "tcp") -> bool:
        return not self.net.lab.execute("web", *ECHO, self.addresses[destination], protocol).returncode


@pytest.fixture(scope="module")
def network() -> Iterator[Network]:
    with world("evidence", 2, (*TRUSTED, "--ipalloc-range=10.32.0.0/12,fd00:77::/64")) as net:
        network = Network(net)
        network.shell("h2", f"ip address add {SERVER}/32 dev lo")
        network.shell("h1", f"ip route add {SERVER} via {underlay_address(2)}")
        with run_in_background(net.lab, "db", *ECHO), run_in_background(net.lab, "h2", *ECHO):
            net.agreed("h1", "h2")
            net.until(lambda: network.connects("db") and network.connects(SERVER), bool, "the servers do not answer")
            yield network


def test_a_host_firewall_that_blocks_dns_is_the_cause_in_both_kinds_of_check(network: Network) -> None:
    assert network.problems("web", "db", "tcp/80") == []
    expected = [("dns-blocked-on-host", "broken"), ("dns-server-down", "broken")]
    with network.changed("h1", rule("input", "udp dport 53 reject"), NO_TABLE):
        assert network.problems()[:2] == expected
        assert network.problems("web", "db", "tcp/80")[:2] == expected
        remote = network.check("web", "db", "tcp/80", host="h2")["Findings"]
        assert [(row["Code"], row["Host"]) for row in remote if not row["ExplainedBy"]] == [(expected[0][0], "h1")]


def test_a_name_is_followed_to_the_hop_that_loses_the_query_or_the_connection(network: Network) -> None:
    def list_errors(name: str) -> str:
        findings = network.check("web", name, "tcp/80", host="h2")["Findings"]
        return "\n".join(row["Text"] for row in findings if row["State"] == "broken")

    def wait_for_error(name: str, text: str) -> None:
        network.net.until(lambda: list_errors(name), lambda errors: text in errors, "the hop is not named", 90)

    assert network.check("web", "h1", "udp/53")["Paths"][0]["Packets"][0]["Answered"]
    with network.changed("h1", opaque_drop("input", "udp dport 53"), NO_BRIDGE_TABLE):
        wait_for_error("db", "udp/53: the packets were lost on h1, between the veth of web and the bridge")
    hosts = Path("/etc/netns") / namespace(network.net.lab.name, "h1", "web") / "hosts"
    with (
        network.changed("h1", f"echo '<db> spare' > {hosts}", f"rm {hosts}"),
        network.changed("h2", opaque_drop("forward", "tcp dport 80"), NO_BRIDGE_TABLE),
    ):
        wait_for_error("spare", "tcp/80: the packets were lost on h2, between tunnel")


def test_probes_are_not_flows(network: Network) -> None:
    def flows() -> set[tuple[str, str, str]]:
        rows = json.loads(network.net.weave("h1", "flows", "--json"))["Flows"]
        return {(row["From"]["Address"], row["To"]["Address"], row["Protocol"]) for row in rows if row["Port"] == 80}

    for args in (("h1", "db", "tcp/80"), ("h2", "db", "tcp/80"), ("db", SERVER, "tcp/80"), ("web", "db", "udp/80")):
        assert network.check(*args)["Paths"][0]["Packets"][0]["Answered"]
    expected = {(network.addresses["web"], network.addresses[server], "tcp") for server in ("db", SERVER)}
    assert network.net.until(flows, expected.issubset, "the real connections are not counted") == expected


def test_a_redirect_on_the_host_is_not_taken_for_the_server(network: Network) -> None:
    redirect = "PREROUTING -p tcp --dport 80 -j REDIRECT"
    with (
        network.changed("h1", f"iptables -t nat -A {redirect}", f"iptables -t nat -D {redirect}"),
        run_in_background(network.net.lab, "h1", *ECHO),
    ):
        network.net.until(lambda: network.connects(SERVER), bool, "the host does not answer")
        assert network.problems("web", SERVER, "tcp/80") == [("redirected-by-host", "doubt")]
    closed = f"{redirect} --to-ports 81"
    with network.changed("h1", f"iptables -t nat -A {closed}", f"iptables -t nat -D {closed}"):
        assert network.problems("web", SERVER, "tcp/80") == [("connection-refused", "broken")]


def test_a_connection_whose_last_ack_is_dropped_is_broken(network: Network) -> None:
    with network.changed("h2", rule("input", "tcp dport 80 tcp flags & syn == 0 drop"), NO_TABLE):
        assert not network.connects(SERVER)
        assert ("handshake-incomplete", "broken") in network.problems("web", SERVER, "tcp/80")


def test_failing_connections_of_the_application_are_found_although_the_probes_pass(network: Network) -> None:
    client = f"""if True:
        import socket
        stalled = socket.create_connection(("{SERVER}", 80), source_address=("", 20001))
        stalled.send(b"request")
        redirected = socket.socket()
        redirected.bind(("", 20002))
        redirected.setblocking(False)
        redirected.connect_ex(("{SERVER}", 80))
        while True:
            socket.socket().connect_ex(("10.47.255.8", 80))
    """
    with (
        network.changed(
            "web",
            rule("input", "tcp dport 20001 tcp flags & syn == 0 drop; add rule inet fw c tcp dport 20002 drop"),
            NO_TABLE,
        ),
        run_in_background(network.net.lab, "web", sys.executable, "-ISc", client),
    ):
        expected = {
            (code, "doubt") for code in ("connections-stalled", "connects-to-unassigned-ip", "connections-unanswered")
        }
        network.net.until(lambda: {*network.problems("web", SERVER, "tcp/80")}, expected.issubset, "no warning")
    assert network.problems("web", SERVER, "tcp/80") == []


def test_a_transparent_proxy_is_not_taken_for_the_server(network: Network) -> None:
    proxy = """if True:
        import socket
        server = socket.create_server(("", 3129))
        server.setsockopt(socket.IPPROTO_IP, socket.IP_TRANSPARENT, 1)
        while True:
            with server.accept()[0] as connection:
                connection.recv(1)
    """
    divert = rule("prerouting", f"ip daddr {SERVER} tcp dport 80 meta mark set 1 tproxy ip to :3129 accept")
    route = "ip rule add fwmark 1 lookup 77 pref 77; ip route replace local default dev lo table 77"
    with (
        network.changed("h1", f"{BRIDGE_NF}=0; {route}; {divert}", f"ip rule del pref 77; {NO_TABLE}"),
        run_in_background(network.net.lab, "h1", sys.executable, "-ISc", proxy),
    ):
        expected = [("intercepted-by-host", "doubt")]
        network.net.until(lambda: network.problems("web", SERVER, "tcp/80"), expected.__eq__, "the proxy is not named")


def test_pinged_flows_have_different_vxlan_source_ports(network: Network) -> None:
    """The rule matches only empty pings, so the link keeps its mode."""
    dead_member = rule("input", "udp dport 6784 meta length 78 udp sport & 1 == 1 drop")
    with network.changed("h2", dead_member, NO_TABLE):
        job = f"{gather_probes.count_ping_replies_per_flow.__name__}(None, ip_address('{network.addresses['db']}'))"
        printed = network.net.inside(
            "web", sys.executable, "-c", f"from {gather_probes.__name__} import *; print({job})"
        )
    assert set(json.loads(printed)) == {0, gather_probes.PINGS_PER_FLOW}


def test_the_drops_of_a_remote_server_are_reported(network: Network) -> None:
    flood = """if True:
        import socket
        with socket.socket(type=socket.SOCK_DGRAM) as sock:
            sock.bind(("127.0.0.1", 0))
            for _ in range(2000):
                sock.sendto(bytes(1000), sock.getsockname())
    """
    with network.net.containers("h2", "busy") as [busy]:
        network.net.inside("busy", sys.executable, "-ISc", flood)
        expected = [("udp-buffer-overflow", "doubt")]
        network.net.until(lambda: network.problems("web", busy, "icmp"), expected.__eq__, "the drops are not reported")


def test_a_stale_record_beside_the_live_one_is_found(network: Network) -> None:
    with network.changed("h1", "weave dns-add 10.47.255.9 -h db", "weave dns-remove 10.47.255.9 -h db"):
        assert {("address-unknown", "doubt"), ("address-needs-fallback", "doubt")} <= {
            *network.problems("web", "db", "tcp/80")
        }
        assert network.problems() == [("dns-record-stale", "doubt")]


def test_names_are_resolved_with_the_options_of_the_container(network: Network) -> None:
    conf = Path("/etc/netns") / namespace(network.net.lab.name, "h1", "web") / "resolv.conf"
    original = conf.read_text()
    conf.write_text(f"{original}\noptions use-vc\n")
    try:
        assert network.problems("web", "db", "tcp/80") == []
        with network.changed("web", rule("output", "tcp dport 53 reject with tcp reset"), NO_TABLE):
            assert network.problems("web", "db", "tcp/80") == [("dns-server-tcp-down", "broken")]
            assert network.problems() == [("dns-server-tcp-down", "doubt")]
    finally:
        conf.write_text(original)


def test_the_address_in_the_hosts_file_is_probed(network: Network) -> None:
    hosts = Path("/etc/netns") / namespace(network.net.lab.name, "h1", "web") / "hosts"
    with network.changed("h1", f"echo '<db> spare' > {hosts}; echo '<spare> db' >> {hosts}", f"rm {hosts}"):
        assert network.problems("web", "spare", "tcp/80") == [("hosts-file-conflict", "doubt")]
        assert ("hosts-file-conflict", "broken") in network.problems("web", "db", "tcp/80")


def test_the_firewall_that_drops_dns_queries_is_named(network: Network) -> None:
    with network.changed("web", rule("output", "udp dport 53 drop"), NO_TABLE):
        assert network.problems("web", "db", "tcp/80") == [("dns-blocked-in-container", "broken")]
        assert network.problems() == [("dns-blocked-in-container", "doubt")]


def test_a_destination_whose_only_server_listens_on_loopback_is_not_ok(network: Network) -> None:
    assert network.problems("web", "spare") == []
    server = (sys.executable, "-m", "http.server", "5432", "--bind=127.0.0.1")
    with run_in_background(network.net.lab, "spare", *server):
        problems = network.net.until(lambda: network.problems("web", "spare"), bool, "the check is ok")
    assert problems == [("listeners-on-other-addresses", "doubt")]


def test_a_dnat_of_an_external_address_to_a_container_is_not_taken_for_the_server(network: Network) -> None:
    dnat = "PREROUTING -p tcp --dport 80 -j DNAT --to-destination <db>"
    with network.changed(
        "h1", f"{BRIDGE_NF}=1; iptables -t nat -A {dnat}", f"iptables -t nat -D {dnat}; {BRIDGE_NF}=0"
    ):
        assert network.problems("web", SERVER, "tcp/80") == [("dnat-by-host", "doubt")]


def test_a_resolv_conf_that_only_root_may_read_is_a_warning(network: Network) -> None:
    conf = Path("/etc/netns") / namespace(network.net.lab.name, "h1", "web") / "resolv.conf"
    with network.changed("h1", f"chmod 600 {conf}", f"chmod 644 {conf}"):
        assert network.problems("web", "db", "tcp/80") == network.problems() == [("resolv-conf-unreadable", "doubt")]


def test_downloads_from_a_server_that_ignores_ping_are_untested(network: Network) -> None:
    with network.changed("h2", rule("input", f"ip daddr {SERVER} ip protocol icmp drop"), NO_TABLE):
        assert network.problems("web", SERVER, "tcp/80") == [("downloads-not-tested", "doubt")]


def test_an_acl_that_drops_a_third_of_the_source_ports_is_never_ok(network: Network) -> None:
    if tuple(map(int, platform.release().split(".")[:2])) < (6, 3):
        pytest.skip("the kernel lacks IP_LOCAL_PORT_RANGE")
    with network.changed("db", rule("input", "tcp dport 80 tcp sport 32768-42177 drop"), NO_TABLE):
        assert ("probes-partly-lost", "doubt") in network.problems("web", "db", "tcp/80")


def test_an_nfqueue_without_a_listener_is_named(network: Network) -> None:
    queue = "FORWARD -p tcp -j NFQUEUE --queue-num 7"
    with network.changed("h1", f"iptables -t mangle -A {queue}", f"iptables -t mangle -D {queue}"):
        assert network.problems("web", SERVER, "tcp/80") == [("firewall-drops-routed", "broken")]


def test_a_short_name_with_only_an_aaaa_record_is_resolved_with_the_search_list(network: Network) -> None:
    conf = Path("/etc/netns") / namespace(network.net.lab.name, "h1", "web") / "resolv.conf"
    original = conf.read_text()
    conf.write_text(f"{original}\nsearch corp.weave.local\n")
    try:
        record = "<db6> -h nas.corp.weave.local"
        with network.changed("h1", f"weave dns add {record}", f"weave dns rm {record}"):
            [path] = network.check("web", "nas", "icmp")["Paths"]
            assert path["Trace"]["To"]["Address"] == network.addresses["db6"]
    finally:
        conf.write_text(original)


@pytest.mark.parametrize(
    "rules", ["meta skuid 1000 accept; add rule inet fw c tcp dport 80 reject", "tcp sport 1024-65535 drop"]
)
def test_a_rule_that_stops_only_some_clients_is_the_cause_of_lost_probes(network: Network, rules: str) -> None:
    with network.changed("web", rule("output", rules), NO_TABLE):
        assert network.problems("web", "db", "tcp/80")[0] == ("firewall-may-drop", "broken")


def test_a_route_for_another_user_is_a_warning(network: Network) -> None:
    with network.changed("web", "ip rule add uidrange 1000-1000 to <db> prohibit pref 50", "ip rule del pref 50"):
        assert network.problems("web", "db", "tcp/80") == [("firewall-matches-user", "doubt")]


def test_a_filter_for_oversized_syns_is_not_broken(network: Network) -> None:
    with network.changed("h2", rule("input", "tcp dport 80 tcp flags syn meta length > 100 drop"), NO_TABLE):
        assert network.problems("web", SERVER, "tcp/80") == [("padded-syns-dropped", "doubt")]


def test_a_masquerade_rule_that_hides_the_client_is_named(network: Network) -> None:
    snat = "POSTROUTING -d <db> -p tcp -j MASQUERADE"
    with (
        network.changed("h1", f"{BRIDGE_NF}=1; iptables -t nat -A {snat}", f"iptables -t nat -D {snat}; {BRIDGE_NF}=0"),
        network.changed("db", rule("input", "tcp dport 80 ip saddr != <web> drop"), NO_TABLE),
    ):
        assert ("snat-between-containers", "broken") in network.problems("web", "db", "tcp/80")


def test_a_firewall_rule_on_a_port_that_is_not_probed_is_a_warning(network: Network) -> None:
    with network.changed("db", rule("input", "udp dport 80 drop"), NO_TABLE):
        assert set(network.problems("web", "db")) == {("firewall-drops", "doubt")}


def test_a_filter_for_fragments_is_a_warning(network: Network) -> None:
    chain = "add table ip early; add chain ip early c { type filter hook prerouting priority -450; }"
    drop = f"nft '{chain}; add rule ip early c ip frag-off & 0x1fff != 0 drop'"
    with network.changed("db", drop, "nft delete table ip early"):
        assert network.problems("web", "db", "tcp/80") == [("fragments-lost", "doubt")]
    assert network.problems("web", "db", "tcp/80") == []


def test_the_internal_port_of_weave_dns_is_not_probed(network: Network) -> None:
    [path] = network.check("web", network.addresses["h2"])["Paths"]
    assert "tcp/6753" not in [probes["Flow"] for probes in path["Packets"]]


def test_a_client_without_ipv6_is_not_broken(network: Network) -> None:
    sysctl = "sysctl -w net.ipv6.conf.ethwe.disable_ipv6"
    with network.changed("spare", f"{sysctl}=1", f"{sysctl}=0; ip address add <spare6>/64 dev ethwe nodad"):
        assert network.problems("spare", "db", "tcp/80") == []


@pytest.mark.parametrize(
    ("size", "expected"), [(500, ("large-replies-not-tested", "doubt")), (1300, ("mtu-black-hole", "broken"))]
)
def test_a_filter_for_pings_is_recognised_below_any_path_mtu(
    network: Network, size: int, expected: tuple[str, str]
) -> None:
    """The next test leaves a smaller path MTU in the client's route cache, so this test comes first."""
    with network.changed("h2", rule("input", f"ip daddr {SERVER} ip protocol icmp ip length > {size} drop"), NO_TABLE):
        assert network.problems("web", SERVER, "tcp/80") == [expected]


def test_a_smaller_mtu_on_the_return_path_is_reported(network: Network) -> None:
    route = f"{underlay_address(1)} dev eth0 table 77"
    command = f"ip route add {route} mtu lock 1200 advmss 1460; ip rule add from {SERVER} table 77"
    with network.changed("h2", command, f"ip rule del table 77; ip route del {route}"):
        assert network.problems("web", SERVER, "tcp/80") == [("large-replies-fragmented", "doubt")]


def test_a_notrack_rule_for_replies_is_named(network: Network) -> None:
    with network.changed("h1", f"iptables -t raw -A PREROUTING -s {SERVER} -j NOTRACK", "iptables -t raw -F"):
        assert not network.connects(SERVER)
        assert ("firewall-notrack", "broken") in network.problems("web", SERVER, "tcp/80")


def test_a_small_path_mtu_is_a_fault_only_without_icmp_errors(network: Network) -> None:
    with network.changed("h2", rule("output", f"ip saddr {SERVER} ip length > 1300 drop"), NO_TABLE):
        assert network.problems("web", SERVER, "tcp/80") == [("mtu-black-hole", "broken")]
        route = f"ip route replace {SERVER} via {underlay_address(2)}"
        with network.changed("h1", f"{route} mtu 1300", route):
            assert network.problems("web", SERVER, "tcp/80") == []


@pytest.fixture(scope="module")
def shop(network: Network) -> Network:
    network.addresses["shop"] = network.net.weave(
        "h1", "service", "add", "shop", "80", "--of=db", "--check=none", f"--external-ip={VIP}", "--exclude-host=h2"
    ).split()[0]
    network.net.until(lambda: network.problems("lan", "shop"), lambda problems: not problems, "the VIP does not work")
    return network


def test_backends_that_filter_the_probes_are_untested_rather_than_broken(shop: Network) -> None:
    limit = "tcp dport 80 ct state new meter m { ip saddr limit rate over 1/minute burst 1 packets } reject"
    for text in ("tcp dport 80 ip saddr != <web> drop", limit):
        with shop.changed("db", rule("input", text), NO_TABLE):
            assert set(shop.problems()) == {("probes-not-allowed", "doubt")}
            assert shop.connects("db")


def test_a_missing_arp_reply_for_a_vip_is_a_fault(shop: Network) -> None:
    drop_requests = rule("input", f"arp operation request arp daddr ip {VIP} drop", "arp")
    with shop.changed("h1", drop_requests, "nft delete table arp fw"):
        # The repeated gratuitous ARP of a new VIP resolves the VIP without a reply, and the probes then pass.
        shop.net.until(
            lambda: shop.problems("lan", "shop"), [("vip-no-arp-reply", "broken")].__eq__, "no fault is found"
        )


def test_a_backend_needs_a_return_route_to_an_external_client(shop: Network) -> None:
    with shop.changed("db", f"ip route add blackhole {CLIENT}", f"ip route del {CLIENT}"):
        assert ("route-rejects", "broken") in shop.problems(CLIENT, "shop")
    assert shop.problems(CLIENT, "shop") == [("client-path-not-tested", "doubt")]


def test_a_vip_without_an_owner_is_broken_for_the_lan(shop: Network) -> None:
    vip = underlay_address(51)
    options = ("80", "--of=db", "--check=none", f"--external-ip={vip}", "--exclude-host=h1", "--exclude-host=h2")
    shop.net.weave("h1", "service", "add", "orphan", *options)
    try:
        shop.net.until(
            lambda: shop.problems("lan", "orphan"), [("vip-ownerless", "broken")].__eq__, "no fault is found"
        )
    finally:
        shop.net.weave("h1", "service", "rm", "orphan")


def test_a_return_route_via_another_interface_is_a_warning(shop: Network) -> None:
    vpn = f"ip link add tun0 up type veth peer name tun1; ip link set tun1 up; ip route add {CLIENT} dev tun0"
    with shop.changed("h1", vpn, "ip link del tun0"):
        assert "via tun0, but the VIP is on" in shop.check(CLIENT, "shop")["Findings"][0]["Text"]


def test_replies_that_the_lan_drops_are_not_blamed_on_the_backend_host(shop: Network) -> None:
    with shop.changed(
        "h1", rule("postrouting", f"ip saddr {VIP} drop").replace("priority 0", "priority 300"), NO_TABLE
    ):
        assert shop.problems("lan", "shop")[0] == ("probes-lost-on-lan", "broken")


def test_the_owner_of_a_vip_needs_the_default_route_that_other_hosts_have(shop: Network) -> None:
    with shop.changed("h2", f"ip route add default via {underlay_address(254)}", "ip route del default"):
        assert shop.problems() == [("vip-owner-no-default-route", "doubt")]


DEFAULT_DENY = (
    "iptables -N not-local; iptables -A not-local -m addrtype --dst-type LOCAL -j RETURN; "
    "iptables -A not-local -j DROP; iptables -A INPUT -p udp -j not-local"
)
HARDENED_HOSTS = {
    "ping rate": (rule("input", "ip protocol icmp limit rate over 5/second drop"), {"ping-limited"}),
    "ping size": (rule("input", "ip protocol icmp meta length > 1000 drop"), {"ping-limited"}),
    "own address": (rule("input", f"udp dport 6784 ip daddr != {underlay_address(2)} drop"), set()),
    "ufw-not-local": (f"nft add table inet fw; {DEFAULT_DENY}", set()),
    "no outbound HTTP": (rule("output", "tcp dport 80 drop"), set()),
    "dormant": (
        "nft 'add table inet fw { flags dormant; chain c { type filter hook input priority 0; drop; }; }'",
        set(),
    ),
}


@pytest.mark.parametrize(("rules", "warnings"), HARDENED_HOSTS.values(), ids=HARDENED_HOSTS)
def test_a_hardened_host_is_not_broken(shop: Network, rules: str, warnings: set[str]) -> None:
    with shop.changed("h2", rules, f"{NO_TABLE}; iptables -F INPUT"):
        assert set(shop.problems()) == {(code, "doubt") for code in warnings}
        assert shop.connects("shop")


def test_a_host_that_may_not_send_probes_has_not_tested_the_services(shop: Network) -> None:
    with shop.changed("h1", rule("output", "tcp dport 80 drop"), NO_TABLE):
        assert shop.problems() == [("probes-not-allowed", "doubt")]
        assert shop.connects("shop")


def test_a_service_in_a_subnet_inside_the_bridge_s_subnet_is_not_broken(network: Network) -> None:
    with network.net.box("h2", "inner") as box:
        network.net.weave("h2", "attach", "--name=inner", "net:10.46.0.0/24", box.netns)
        with box.running(*ECHO):
            network.net.weave("h2", "service", "add", "nested", "80", "--of=inner", "--address=net:10.46.0.0/24")
            try:
                network.net.wait(
                    "h1",
                    lambda report: any(
                        row["Name"] == "nested" and row["Backends"] and row["Backends"][0]["State"] == "up"
                        for row in report["Services"]
                    ),
                    "has no backend",
                )
                assert network.problems() == []
            finally:
                network.net.weave("h2", "service", "rm", "nested")


@pytest.mark.parametrize(
    ("place", "chain", "expected"),
    [
        ("h1", "PREROUTING", ("dnat-by-host", "doubt")),
        ("h2", "PREROUTING", ("dnat-by-host", "doubt")),
        ("web", "OUTPUT", ("dnat-in-container", "doubt")),
    ],
)
def test_a_dnat_to_another_container_is_not_taken_for_the_server(
    network: Network, place: str, chain: str, expected: tuple[str, str]
) -> None:
    host = "h2" if place == "h2" else "h1"
    with network.net.containers(host, "other") as [other], run_in_background(network.net.lab, "other", *ECHO):
        network.addresses["other"] = other
        network.net.until(lambda: network.connects("other"), bool, "the server does not answer")
        dnat = f"{chain} -p tcp -d <db> -j DNAT --to-destination <other>"
        with network.changed(
            place, f"{BRIDGE_NF}=1; iptables -t nat -A {dnat}", f"iptables -t nat -D {dnat}; {BRIDGE_NF}=0"
        ):
            assert network.problems("web", "db", "tcp/80") == [expected]


def test_a_masquerade_rule_that_precedes_the_egress_ip_is_a_fault(network: Network) -> None:
    egress_ip = str(underlay_address(60))
    masquerade = "nft 'add table inet fw { chain c { type nat hook postrouting priority 0; oif eth0 masquerade; }; }'"
    network.net.weave("h1", "egress", "add", egress_ip, f"--from={network.addresses['web']}/32", "--exclude-host=h2")
    try:
        network.net.until(lambda: network.connects(SERVER), bool, "the egress IP does not work")
        assert network.problems("web", SERVER, "tcp/80") == []
        with network.changed("h1", masquerade, NO_TABLE):
            assert network.problems("web", SERVER, "tcp/80") == [("egress-foreign-snat", "broken")]
        with network.changed("h1", rule("forward", "meta mark set 0"), NO_TABLE):
            assert network.problems("web", SERVER, "tcp/80") == [("egress-ip-bypassed", "broken")]
    finally:
        network.net.weave("h1", "egress", "rm", egress_ip)


@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.code)
def test_the_printed_command_repairs_the_fault(shop: Network, fault: Fault) -> None:
    def has_traffic() -> bool:
        return shop.connects(fault.destination, fault.protocol)

    net = shop.net
    suspension = net.suspended(fault.place) if fault.suspends_router else nullcontext()
    with suspension, shop.changed(fault.place, fault.inject, fault.clean_up):
        if fault.stops_traffic:
            net.until(has_traffic, lambda passes: not passes, "the fault does not stop the traffic")
        finding, *_ = net.until(lambda: shop.findings_of(fault), bool, "the check does not report the fault")
        shop.shell(
            fault.place if fault.suspends_router else finding["Host"], f"{fault.prerequisite}; {finding['Command']}"
        )
        net.until(has_traffic, bool, f"`{finding['Command']}` does not help")
        if not fault.stops_traffic:
            net.until(lambda: shop.findings_of(fault), lambda findings: not findings, "the finding remains")


def test_the_printed_command_reclaims_the_addresses_of_a_dead_host(network: Network) -> None:
    """This test removes h2, so it comes last."""
    net, fault = network.net, Fault("ipam-owners-unreachable", "h1", "true", checks_path=False)
    subnet = ip_network(f"{network.addresses['db']}/16", strict=False)
    net.lab.kill("h2")
    net.lab.cut("h1", "h2")  # the containers of h2 answer without a router
    net.wait("h1", lambda seen: not peer(seen, "h2")["CarriesTraffic"], "still sees h2")
    with (
        net.box("h1", "late") as box,
        run_in_background(net.lab, "h1", "weave", "attach", f"net:{[*subnet.subnets(8)][-1]}", box.netns),
    ):
        [finding] = net.until(lambda: network.findings_of(fault), bool, "the check does not report the request")
        network.shell("h1", finding["Command"])
        net.until(lambda: box.run("ip", "address"), lambda listing: "ethwe" in listing, "the container gets no address")
