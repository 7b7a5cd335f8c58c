"""External IPs of services, as a client on the hosts' LAN sees them."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from random import Random

import pytest

from tests.lab.outside import ASK, CLIENT, HOSTS, MAC, SEND, SERVE, Outside, machine_outside
from tests.lab.world import LAB, TRUSTED, Box, world
from tests.scripts import read_script
from weave.lab import kernel, probes
from weave.lab.names import SWITCH, namespace
from weave.traffic.vip.kernel.lan import LEASE_ADDRESS
from weave.traffic.vip.limits import LEASE_S

pytestmark = LAB
ADDRESSES = {4: "198.51.100.201", 6: "fd00:51::201"}
INSIDE = {4: "10.32.0.0/12", 6: "fd00:77::/64"}
ENDS = ("stop", "power cut", "crash")
ROUNDS = int(os.environ.get("WEAVE_OUTSIDE_ROUNDS", "2"))
"""The number of failovers; 20 take some minutes."""
ADD_SHOP = ("service", "add", "shop", "80", "81", "--of", "label:app=web", "--external-ip", "any")
PORT_RANGE = "net.ipv4.ip_local_port_range"
ROUTED_VIPS = {4: "198.18.0.50", 6: "fd00:18::50"}
BRIDGE_FILTER = "net.bridge.bridge-nf-call-iptables"
SECOND_NIC_VIP = "203.0.113.50"
SECOND_NIC_EGRESS_IP = "203.0.113.60"
FIREWALLD_RPFILTER = """table inet firewalld { chain filter_PREROUTING { type filter hook prerouting priority 10
    icmpv6 type { nd-router-advert, nd-neighbor-solicit } accept
    meta nfproto ipv6 fib saddr . mark . iif oif missing drop; }; }"""
NIXOS_RPFILTER = """table ip nixos { chain rpfilter { type filter hook prerouting priority mangle + 10; policy drop
    fib saddr . mark . iif oif exists accept; }; }"""
IPTABLES_RPFILTER = "PREROUTING -t mangle -m rpfilter --validmark --invert -j DROP"
ANSWER_WITH_NAME = read_script("tcp/counting_backend")
KEEP_CONNECTION = read_script("tcp/echo_on_input")
WAIT_FOR_RESET = read_script("tcp/wait_for_reset")
ASK_FROM = read_script("tcp/repeat_read_from")
SETTLED = [["holds", "next", "ready"]] * len(HOSTS)
CLOSED_PORTS = read_script("udp/expect_port_unreachable")
TOO_BIG = read_script("packets/packet_too_big")


@pytest.fixture(scope="module")
def lan() -> Iterator[Outside]:
    """Have a server on each host, behind one service with an address of each family outside."""
    with (
        world(
            "outside",
            len(HOSTS),
            (
                *TRUSTED,
                f"--ipalloc-range={INSIDE[4]},{INSIDE[6]}",
                f"--external-range={ADDRESSES[4]}-198.51.100.210,{ADDRESSES[6]}",
            ),
        ) as net,
        machine_outside(net) as outside,
        ExitStack() as stack,
    ):
        for host in HOSTS:
            name = f"web-{host}"
            net.weave(host, "expose", "net:default", f"net:{INSIDE[6]}")
            net.container(host, name, "--label=app=web", "--default-route")
            for program in (SERVE, SEND):
                server = stack.enter_context(
                    probes.run_in_background(net.lab, name, sys.executable, "-ISuc", program, name)
                )
                assert server.stdout is not None
                assert server.stdout.readline() == "up\n"
        made = net.weave("h1", *ADD_SHOP)
        assert set(ADDRESSES.values()) <= set(made.split())
        yield outside


@pytest.mark.parametrize("family", [4, 6])
def test_backends_on_all_hosts_see_the_external_client_ip(lan: Outside, family: int) -> None:
    lan.net.until(lambda: lan.holder(ADDRESSES[family], "h1"), bool, "the VIP has no owner")
    expected = {f"web-{host} {CLIENT[family]}" for host in HOSTS}
    lan.net.until(lambda: lan.ask(ADDRESSES[family], 40), lambda seen: seen == expected, f"not {expected}")


@pytest.mark.parametrize("family", [4, 6])
def test_only_established_connections_are_tracked_for_long(lan: Outside, family: int) -> None:
    def lasting() -> set[bool]:
        return {left > 180 for host in HOSTS for left in lan.net.expiries(host, next_hops)}

    next_hops = f"map bridge weave_outside next_hops{family}"
    lan.net.until(lambda: lan.ask(ADDRESSES[family], 40), lambda seen: len(seen) == len(HOSTS), "a server is not used")
    for host in HOSTS:
        lan.net.inside(host, "nft", f"flush {next_hops}")
    lan.ask(ADDRESSES[family], 40)
    lan.net.until(lasting, lambda seen: seen == {False}, "closed connections would fill the map")
    with lan.hearing(ADDRESSES[family], ""):
        assert True in lasting()
    lan.net.until(lasting, lambda seen: seen == {False}, "connections that were reset would fill the map")


def forget_ingress_hosts(lan: Outside, family: int) -> None:
    """Make orphans of the next replies of all open connections."""
    table = "bridge weave_outside"
    for host in HOSTS:
        lan.net.inside(host, "nft", f"flush set {table} learned{family}; flush map {table} next_hops{family}")


def test_the_return_path_is_found_again_after_it_was_lost(lan: Outside) -> None:
    lan.net.until(lambda: lan.ask(ADDRESSES[4], 40), lambda seen: len(seen) == len(HOSTS), "a server is not used")
    with lan.hearing(ADDRESSES[4], ""):
        forget_ingress_hosts(lan, 4)


@contextmanager
def few_client_ports(lan: Outside) -> Iterator[None]:
    """Make the client reuse the source ports of its streams, as a busy proxy does."""
    sysctl = kernel.inside(lan.netns, "sysctl")
    original = kernel.run(*sysctl, "-n", PORT_RANGE).strip()
    kernel.run(*sysctl, f"{PORT_RANGE}=20000 20039")
    try:
        yield
    finally:
        kernel.run(*sysctl, f"{PORT_RANGE}={original}")


@pytest.mark.parametrize("family", [4, 6])
def test_the_next_owner_accepts_connections_from_the_ports_of_former_orphans(lan: Outside, family: int) -> None:
    vip = ADDRESSES[family]
    lan.net.until(lambda: lan.ask(vip, 40), lambda seen: len(seen) == len(HOSTS), "a server is not used")
    successor = next(host for host in HOSTS if host != lan.holder(vip, "h1"))
    with few_client_ports(lan), ExitStack() as undo:
        with lan.hearing(vip, ""):
            forget_ingress_hosts(lan, family)
        lan.net.weave("h1", *ADD_SHOP, "--prefer-host", successor)
        undo.callback(lan.net.weave, "h1", *ADD_SHOP)
        lan.net.until(lambda: owners(lan), {successor}.__eq__, "the preferred host does not own the VIPs")
        with lan.hearing(vip, ""):
            assert lan.holder(vip, successor) == successor


@contextmanager
def service(lan: Outside, *words: str) -> Iterator[None]:
    """Add a second service with the same backends while the block runs."""
    lan.net.weave("h1", "service", "add", "second", "--of=label:app=web", *words)
    try:
        yield
    finally:
        lan.net.weave("h1", "service", "rm", "second")


def attempt(lan: Outside, script: str, *words: str) -> str:
    """Run a script on the external client, and return its output and errors."""
    return subprocess.run(
        kernel.inside(lan.netns, sys.executable, "-ISc", script, *words),
        text=True,
        check=False,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    ).stdout


def test_the_entry_of_a_udp_flow_that_began_before_its_service_is_deleted(lan: Outside) -> None:
    vip = "198.51.100.209"
    lan.net.weave("h1", "service", "add", "first", "99", "--of=label:app=web", "--external-ip", vip, "--prefer-host=h1")
    try:
        lan.net.until(lambda: lan.holder(vip, "h1"), lambda owner: owner == "h1", "h1 does not own the VIP")
        flow = ("-p", "udp", "-s", CLIENT[4], "-d", vip, "--sport", "40000", "--dport", "5000")
        lan.net.inside("h1", "conntrack", "-I", *flow, "--timeout", "100")
        with service(lan, "5000/udp", "--external-ip", vip):
            lan.net.until(lambda: lan.net.inside("h1", "conntrack", "-L", *flow), lambda seen: not seen, "it stays")
    finally:
        lan.net.weave("h1", "service", "rm", "first")


def test_icmp_errors_of_all_backends_of_a_port_range_reach_the_client(lan: Outside) -> None:
    for host in HOSTS:
        lan.net.inside(f"web-{host}", "sysctl", "-qw", "net.ipv4.icmp_ratemask=0")
    with service(lan, "10000-20000/udp", f"--external-ip={ADDRESSES[4]}"):
        lan.net.until(
            lambda: lan.net.inside("h2", "nft", "list", "set", "bridge", "weave_outside", "range_backends4"),
            lambda seen: seen.count(". udp") == len(HOSTS),
            "the backends are not in the return path",
        )
        lan.net.until(
            lambda: attempt(lan, CLOSED_PORTS, ADDRESSES[4]), lambda seen: seen == "refused\n", "an ICMP error is lost"
        )


@pytest.mark.parametrize(
    ("family", "subnet", "icmp", "counter"),
    [(4, "198.51.100.", "1", "IcmpInDestUnreachs"), (6, "fd00:51::", "58", "Icmp6InPktTooBigs")],
)
def test_an_icmp_error_reaches_the_backend_through_another_ecmp_host(
    lan: Outside, family: int, subnet: str, icmp: str, counter: str
) -> None:
    """All TCP packets enter at h1, and the ICMP error at h2, which has no conntrack entry for the connection."""

    def errors() -> list[int]:
        return [int(lan.net.inside(f"web-{host}", "nstat", "-asz", counter).split()[2]) for host in HOSTS]

    def route(verb: str) -> None:
        kernel.run(
            "ip",
            f"-{family}",
            "-n",
            lan.netns,
            "-batch",
            "-",
            stdin=(
                f"route {verb} {vip} via {subnet}1\nroute {verb} {vip} via {subnet}2 table 100\n"
                f"rule {verb} to {vip} ipproto {icmp} table 100\n"
            ),
        )

    vip, before = ROUTED_VIPS[family], errors()
    with service(lan, "90:81", f"--external-ip={vip}"):
        route("add")
        try:
            lan.net.until(
                lambda: (attempt(lan, TOO_BIG, vip), errors()),
                lambda seen: all(map(int.__gt__, seen[1], before, strict=True)),
                "a backend does not get the ICMP error",
            )
        finally:
            route("delete")


@contextmanager
def client_behind_second_nic(lan: Outside) -> Iterator[None]:
    """Put the client 192.0.2.91 behind a router on the second NIC of h1, whose default route leads nowhere."""
    h1 = namespace(lan.net.lab.name, "h1")
    run_ip(
        h1,
        f"link add eth1 up type veth peer name eth1 netns {lan.netns}",
        "address add 203.0.113.1/24 dev eth1",
        "route add default via 198.51.100.254",
    )
    run_ip(
        lan.netns,
        "link set eth1 up",
        "address add 203.0.113.254/24 dev eth1",
        "address replace 192.0.2.91/32 dev lo",
        f"route add {SECOND_NIC_VIP} dev eth1 src 192.0.2.91",
    )
    kernel.run(*kernel.inside(lan.netns, "sysctl", "-qw", "net.ipv4.conf.eth1.arp_announce=2"))
    try:
        yield
    finally:
        run_ip(h1, "link delete eth1", "route delete default")


def run_ip(netns: str, *commands: str) -> None:
    kernel.run("ip", "-n", netns, "-batch", "-", stdin="".join(f"{command}\n" for command in commands))


def wait_for_all_backends(lan: Outside, vip: str, client: str) -> None:
    lan.net.until(
        lambda: set(attempt(lan, ASK, vip, "40").splitlines()),
        lambda seen: seen == {f"web-{host} {client}" for host in HOSTS},
        "a backend does not reply",
        60,
    )


def has_nic_rule(rules: str) -> bool:
    """Return whether the output of `ip rule` has an fwmark rule other than those that every VIP needs."""
    return any("fwmark" in rule and "lookup 6790" not in rule for rule in rules.splitlines())


def test_replies_leave_by_the_nic_of_arrival_with_strict_rp_filter(lan: Outside) -> None:
    with client_behind_second_nic(lan):
        lan.net.inside("h1", "sysctl", "-qw", "net.ipv4.conf.eth1.rp_filter=1")
        with service(lan, "80", f"--external-ip={SECOND_NIC_VIP}"):
            wait_for_all_backends(lan, SECOND_NIC_VIP, "192.0.2.91")
        lan.net.until(lambda: lan.net.inside("h1", "ip", "rule"), lambda seen: not has_nic_rule(seen), "a rule stays")


@contextmanager
def egress_ip_to_outside_server(lan: Outside, egress_ip: str) -> Iterator[None]:
    """Give all backends an egress IP, and run a server on the external machine, while the block runs."""
    with Box(lan.netns).running(sys.executable, "-ISuc", SERVE, "outside"):
        lan.net.weave("h1", "egress", "add", egress_ip, "--from=label:app=web")
        try:
            yield
        finally:
            lan.net.weave("h1", "egress", "rm", egress_ip)


def wait_for_egress(lan: Outside, egress_ip: str, server: str) -> None:
    lan.net.until(
        lambda: {lan.net.lab.execute(f"web-{host}", sys.executable, "-ISc", ASK, server, "1").stdout for host in HOSTS},
        lambda seen: seen == {f"outside {egress_ip}\n"},
        f"a container gets no reply from {server}",
        60,
    )


@pytest.mark.exhaustive
def test_vips_work_on_a_nic_with_source_routing(lan: Outside) -> None:
    h1 = namespace(lan.net.lab.name, "h1")
    with client_behind_second_nic(lan), ExitStack() as stack:
        run_ip(
            h1,
            "route add 203.0.113.0/24 dev eth1 table 102",
            "route add default via 203.0.113.254 table 102",
            "rule add from 203.0.113.0/24 table 102 priority 100",
        )
        stack.callback(run_ip, h1, "rule delete priority 100")
        with service(lan, "80", f"--external-ip={SECOND_NIC_VIP}"):
            wait_for_all_backends(lan, SECOND_NIC_VIP, "192.0.2.91")
            run_ip(lan.netns, "neighbour flush all")  # the gratuitous ARP would hide a missing ARP reply
            wait_for_all_backends(lan, SECOND_NIC_VIP, "192.0.2.91")
        lan.net.inside("h1", "sysctl", "-qw", "net.ipv4.conf.eth1.rp_filter=1", "net.ipv4.conf.eth1.src_valid_mark=0")
        with egress_ip_to_outside_server(lan, SECOND_NIC_EGRESS_IP):
            wait_for_egress(lan, SECOND_NIC_EGRESS_IP, "192.0.2.91")
            run_ip(h1, "rule flush priority 6790")  # as systemd-networkd does
            lan.net.until(
                lambda: lan.net.inside("h1", "ip", "rule"),
                lambda seen: "lo lookup 102" in seen,
                "the rule is not restored",
            )
        lan.net.until(
            lambda: lan.net.inside("h1", "ip", "rule"),
            lambda seen: SECOND_NIC_VIP not in seen and not has_nic_rule(seen),
            "a rule stays",
        )


@contextmanager
def firewalld_and_source_routing(lan: Outside, host: str) -> Iterator[None]:
    """Give a host br_netfilter, firewalld's reverse path filter, and an IPv6 default route for LAN sources only."""
    net, setting = lan.net, "net.bridge.bridge-nf-call-ip6tables"
    with ExitStack() as stack:
        stack.callback(
            net.inside, host, "sysctl", "-qw", f"{setting}={net.inside(host, 'sysctl', '-n', setting).strip()}"
        )
        net.inside(host, "sysctl", "-qw", f"{setting}=1")
        for added in (
            "route add fd00:51::/64 dev eth0 table 102",
            f"route add default via {CLIENT[6]} table 102",
            "rule add from fd00:51::/64 table 102 priority 100",
        ):
            net.inside(host, "ip", "-6", *added.split())
            stack.callback(net.inside, host, "ip", "-6", *added.replace("add", "delete").split())
        net.inside(host, "nft", FIREWALLD_RPFILTER)
        stack.callback(net.inside, host, "nft", "delete table inet firewalld")
        yield


@pytest.mark.exhaustive
def test_ipv6_vips_pass_the_reverse_path_filter_of_firewalld(lan: Outside) -> None:
    egress_ip, off_link = "fd00:51::211", "fd00:91::91"
    with ExitStack() as stack:
        run_ip(lan.netns, f"address add {off_link}/128 dev lo")
        stack.callback(run_ip, lan.netns, f"address delete {off_link}/128 dev lo")
        for host in HOSTS:
            stack.enter_context(firewalld_and_source_routing(lan, host))
        wait_for_all_backends(lan, ADDRESSES[6], CLIENT[6])
        with egress_ip_to_outside_server(lan, egress_ip):
            wait_for_egress(lan, egress_ip, CLIENT[6])
            wait_for_egress(lan, egress_ip, off_link)
        move_vip_of_masqueraded_connection(lan, "fd00:51::212")


@pytest.mark.exhaustive
def test_ipv4_vips_pass_the_reverse_path_filters_of_nixos(lan: Outside) -> None:
    net, egress_ip = lan.net, "198.51.100.211"
    with ExitStack() as stack:
        for host in HOSTS:
            before = net.inside(host, "sysctl", "-n", BRIDGE_FILTER).strip()
            stack.callback(net.inside, host, "sysctl", "-qw", f"{BRIDGE_FILTER}={before}")
            net.inside(host, "sysctl", "-qw", f"{BRIDGE_FILTER}=1")
            net.inside(host, "nft", NIXOS_RPFILTER)
            stack.callback(net.inside, host, "nft", "delete table ip nixos")
            net.inside(host, "iptables", "-A", *IPTABLES_RPFILTER.split())
            stack.callback(net.inside, host, "iptables", "-D", *IPTABLES_RPFILTER.split())
        wait_for_all_backends(lan, ADDRESSES[4], CLIENT[4])
        with egress_ip_to_outside_server(lan, egress_ip):
            wait_for_egress(lan, egress_ip, CLIENT[4])
            for host in HOSTS:  # the fix that `weave check` prints for a filter that ignores the mark
                net.inside(host, "nft", "flush chain ip nixos rpfilter")
                net.inside(host, "nft", "add rule ip nixos rpfilter fib saddr . iif oif exists accept")
                net.inside(
                    host, "nft", "insert rule ip nixos rpfilter iifname weave meta mark and 0x40000400 != 0 accept"
                )
            wait_for_egress(lan, egress_ip, CLIENT[4])
        wait_for_all_backends(lan, ADDRESSES[4], CLIENT[4])


def move_vip_of_masqueraded_connection(lan: Outside, vip: str) -> None:
    """Check that a connection to a SNAT backend on h1 continues after its VIP has moved from h1 to h2."""

    def move_to(host: str) -> None:
        net.weave("h1", "service", "add", "snat", "8080", "--of=snat", f"--external-ip={vip}", f"--prefer-host={host}")
        net.until(lambda: lan.holder(vip, host), lambda owner: owner == host, f"{host} does not own the VIP")

    net = lan.net
    with net.containers("h1", "snat"), ExitStack() as stack:
        stack.enter_context(probes.run_in_background(net.lab, "snat", sys.executable, "-ISuc", ANSWER_WITH_NAME, "s"))
        move_to("h1")
        stack.callback(net.weave, "h1", "service", "rm", "snat")
        command = kernel.inside(lan.netns, sys.executable, "-ISuc", KEEP_CONNECTION, vip)
        net.until(
            lambda: subprocess.run(command, input="\n", capture_output=True, text=True, check=False).stdout,
            lambda seen: seen == "connected\nb's'\n",
            "the backend does not reply",
        )
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
            assert client.stdout is not None
            assert client.stdout.readline() == "connected\n"
            move_to("h2")
            kernel.run("ip", "-n", lan.netns, "neighbour", "flush", "dev", "eth0")
            assert client.communicate("\n", timeout=20)[0] == "b's'\n"


@pytest.mark.exhaustive
def test_a_masqueraded_connection_to_a_backend_on_an_unexposed_owner_survives_a_move() -> None:
    with world("unexposed", len(HOSTS), TRUSTED) as net, machine_outside(net) as outside:
        for host in HOSTS:
            net.inside(host, "sysctl", "-qw", f"{BRIDGE_FILTER}=1")
        move_vip_of_masqueraded_connection(outside, ADDRESSES[4])
        assert "weave_inbound" not in net.inside("h1", "nft", "list", "tables")


def test_clients_behind_a_forwarding_container_reach_a_service_ip(lan: Outside) -> None:
    net = lan.net
    [shop] = net.report("h1")["Services"]
    service_ip = next(address for address in shop["Addresses"] if ":" not in address)
    with net.containers("h1", "vpn"), net.box("h1", "laptop") as laptop:
        run_ip(
            namespace(net.lab.name, "h1", "vpn"),
            f"link add tun0 up type veth peer name tun0 netns {laptop.netns}",
            "address add 172.30.0.1/24 dev tun0",
        )
        run_ip(
            laptop.netns, "link set tun0 up", "address add 172.30.0.2/24 dev tun0", "route add default via 172.30.0.1"
        )
        net.inside("vpn", "sysctl", "-qw", "net.ipv4.ip_forward=1")
        net.inside("vpn", "nft", "table ip vpn { chain out { type nat hook postrouting priority 100; masquerade; }; }")
        replies = Outside(net, laptop.netns).ask(service_ip, 40)
        assert {reply.split()[0] for reply in replies} == {f"web-{host}" for host in HOSTS}


def update(lan: Outside, **message: object) -> None:
    """Send an update of the LoadBalancer services to all routers, as the Kubernetes agents do."""
    for host in HOSTS:
        lan.net.lab.client(host).request_json("POST", "load-balancers", body=message)


def test_a_load_balancer_admits_only_its_source_ranges_and_keeps_the_address_of_pods(lan: Outside) -> None:
    def document(name: str, vip: str, sources: list[str]) -> dict[str, object]:
        backends = [{"node": "h2", "port": 80, "addresses": [pods["h2"]]}]
        return {
            "service": name,
            "addresses": [vip],
            "nodes": ["h2"],
            "sources": sources,
            "extended_ports": [{"port": 80, "protocol": "tcp", "backends": backends}],
        }

    def ask_as_pod(host: str) -> str:
        return lan.net.python(f"web-{host}", ASK, allowed, "1").strip()

    pods = {
        host: lan.net.inside(f"web-{host}", "ip", "-4", "-o", "address", "show", "ethwe").split()[3].split("/")[0]
        for host in HOSTS
    }
    allowed, denied = "198.51.100.220", "198.51.100.221"
    update(
        lan,
        changed=[
            document("a/allowed", allowed, [f"{CLIENT[4]}/32", INSIDE[4]]),
            document("a/denied", denied, ["192.0.2.0/24"]),
        ],
    )
    filtered = {host: lan.net.inside(host, "sysctl", "-n", BRIDGE_FILTER).strip() for host in HOSTS}
    try:
        lan.net.until(lambda: attempt(lan, ASK, allowed, "1"), lambda seen: seen == f"web-h2 {CLIENT[4]}\n", "no reply")
        assert "web-h2" not in attempt(lan, ASK.replace(", 5)", ", 0.5)"), denied, "1")
        for is_filtered in (0, 1):  # Kubernetes needs br_netfilter; without it, the pod is masqueraded
            for host in HOSTS:
                lan.net.inside(host, "sysctl", "-qw", f"{BRIDGE_FILTER}={is_filtered}")
            assert (ask_as_pod("h1") == f"web-h2 {pods['h1']}") == is_filtered
            assert ask_as_pod("h2").startswith("web-h2")
    finally:
        update(lan, gone=["a/allowed", "a/denied"])
        for host, value in filtered.items():
            lan.net.inside(host, "sysctl", "-qw", f"{BRIDGE_FILTER}={value}")


def test_a_restart_keeps_the_vips_of_load_balancers_and_their_masqueraded_connections(lan: Outside) -> None:
    """The backend is a server in the network namespace of h2, like a pod with `hostNetwork`. h1 owns the VIPs."""

    def answers() -> list[str]:
        kernel.run("ip", "-n", lan.netns, "neighbour", "flush", "dev", "eth0")
        return [attempt(lan, ASK, vip, "1").strip() for vip in vips]

    vips, masqueraded = ["198.51.100.222", "fd00:51::222"], ["node 198.51.100.1", "node fd00:51::1"]
    backends = [{"node": "h2", "port": 80, "addresses": ["198.51.100.2", "fd00:51::2"], "host": True}]
    document = {
        "service": "a/on-host",
        "addresses": vips,
        "nodes": ["h2"],
        "extended_ports": [{"port": 80, "protocol": "tcp", "backends": backends}],
    }
    with probes.run_in_background(lan.net.lab, "h2", sys.executable, "-ISuc", SERVE, "node"):
        try:
            update(lan, changed=[{**document, "excluded": ["h2", "h3"]}])
            lan.net.until(answers, lambda seen: seen == masqueraded, "h1 does not forward to the backend")
            update(lan, changed=[document])
            lan.net.lab.kill("h1", signal.SIGTERM)
            try:
                assert answers() == masqueraded
                for vip in vips:
                    assert " dev weave " in lan.net.inside("h1", "ip", "route", "get", vip), "the VIP is local"
                lease = lan.net.inside("h1", "ip", "address", "show", "to", str(LEASE_ADDRESS))
                assert int(lease.partition("valid_lft ")[2].partition("sec")[0]) > LEASE_S
            finally:
                lan.net.lab.start("h1")
            lan.net.connected(*HOSTS)
            lan.net.until(
                lambda: {
                    item["Holder"]
                    for host in HOSTS
                    for item in lan.net.report(host)["Outside"]
                    if item["Address"] in vips
                },
                lambda seen: seen == {"h1"},
                "h1 has lost the VIPs",
            )
            assert answers() == masqueraded
            assert vips[1] not in lan.net.inside("h1", "ip", "address")
        finally:
            update(lan, gone=["a/on-host"])


def test_service_keeps_its_address_when_it_is_added_again(lan: Outside) -> None:
    again = lan.net.weave("h2", "service", "add", "shop", "80", "81", "--of", "label:app=web", "--outside", "any")
    assert set(ADDRESSES.values()) <= set(again.split())


def test_address_of_another_machine_is_rejected_with_its_mac(lan: Outside) -> None:
    assert MAC in lan.net.refused("h1", "service", "add", "other", "80", "--outside", CLIENT[4])
    assert "the host h2" in lan.net.refused("h1", "service", "add", "other", "80", "--outside", "198.51.100.2")


@pytest.mark.exhaustive
def test_a_host_that_takes_a_vip_as_its_address_stays_reachable(lan: Outside) -> None:
    net = lan.net
    external_ip, egress_ip = taken = "198.51.100.230", "198.51.100.231"
    with service(lan, "80", "--external-ip", external_ip, "--prefer-host=h1"), ExitStack() as undo:
        net.weave("h1", "egress", "add", egress_ip, "--from=label:app=web", "--prefer-host=h1")
        undo.callback(net.weave, "h1", "egress", "rm", egress_ip)
        for address in taken:
            net.inside("h2", "ip", "address", "add", f"{address}/24", "dev", "eth0")
            undo.callback(net.inside, "h2", "ip", "address", "del", f"{address}/24", "dev", "eth0")
        net.until(
            lambda: [(place, ip) for place in (*HOSTS, "web-h1") for ip in taken if not net.reaches(place, ip)],
            lambda failed: not failed,
            "h2 is unreachable",
        )
        assert "reserved for the host h2" in net.weave("h1", "service", "ls")
        assert "the host h2" in net.refused("h1", "service", "add", "other", "81", "--external-ip", external_ip)


def test_a_load_balancer_on_a_host_ip_or_gateway_gets_no_rules(lan: Outside) -> None:
    def vips() -> str:
        return net.inside("h2", "nft", "list set inet weave_outside vips4")

    net = lan.net
    free = "198.51.100.232"
    protected = ("198.51.100.1", "198.51.100.2", CLIENT[4])
    ports = [{"port": 80, "protocol": "tcp", "backends": []}]
    services = [{"service": f"a/{ip}", "addresses": [ip], "nodes": [], "ports": ports} for ip in (*protected, free)]
    with ExitStack() as undo:
        net.inside("h2", "ip", "route", "add", "default", "via", CLIENT[4], "table", "77")
        undo.callback(net.inside, "h2", "ip", "route", "flush", "table", "77")
        update(lan, changed=services)
        undo.callback(update, lan, gone=[document["service"] for document in services])
        net.until(vips, lambda seen: free in seen and CLIENT[4] not in seen, "the gateway is a VIP")
        assert not {*protected} & {*vips().replace(",", " ").split()}
        assert net.reaches("h1", "198.51.100.2")
        assert net.reaches("h2", CLIENT[4])


def test_replies_and_cluster_ip_traffic_reach_a_machine_that_uses_a_vip(lan: Outside) -> None:
    net = lan.net
    vip, cluster_ip = "198.51.100.233", "198.51.100.234"
    proxy = f"chain out {{ type nat hook output priority -100; ip daddr {cluster_ip} dnat to {vip}; }}"
    with service(lan, "80", "--external-ip", vip, f"--exclude-host={','.join(HOSTS)}"), ExitStack() as undo:
        run_ip(lan.netns, f"address add {vip}/32 dev eth0")
        undo.callback(run_ip, lan.netns, f"address del {vip}/32 dev eth0")
        net.inside("h1", "nft", f"table ip proxy {{ {proxy}; }}")
        undo.callback(net.inside, "h1", "nft", "delete table ip proxy")
        net.until(lambda: net.reaches("h1", vip), lambda is_reached: not is_reached, "h1 has no rules for the VIP")
        assert net.reaches("h1", cluster_ip)
        kernel.run(*kernel.inside(lan.netns, "ping", "-c1", "-w3", "-I", vip, "198.51.100.1"))


def test_network_and_broadcast_addresses_are_rejected(lan: Outside) -> None:
    assert "network address" in lan.net.refused("h1", "service", "add", "other", "80", "--outside", "198.51.100.0")
    assert "broadcast address" in lan.net.refused("h1", "egress", "add", "198.51.100.255", "--from", "label:a=b")


def test_commands_warn_if_no_host_can_own_the_address(lan: Outside) -> None:
    for add, name in (
        (("service", "add", "far", "80", "--outside", "203.0.113.1"), "far"),
        (("egress", "add", "203.0.113.2", "--from", "label:a=b"), "203.0.113.2"),
    ):
        warning = lan.net.lab.execute("h1", "weave", *add).stderr
        lan.net.weave("h1", add[0], "rm", name)
        assert "no host is eligible" in warning
        assert "h1: no interface in its subnet" in warning


@pytest.mark.parametrize("family", [4, 6])
def test_a_vip_is_not_a_local_address_of_its_owner(lan: Outside, family: int) -> None:
    address = ADDRESSES[family]
    owner = lan.net.until(lambda: lan.holder(address, "h1"), bool, "the VIP has no owner")
    assert " dev weave " in lan.net.inside(owner, "ip", "route", "get", address)
    assert address not in lan.net.inside(owner, "ip", "address")
    assert Outside(lan.net, namespace(lan.net.lab.name, owner)).ask(address)


def owners(lan: Outside) -> set[str]:
    return {lan.holder(address, host) for address in ADDRESSES.values() for host in HOSTS}


def test_the_operator_chooses_the_owner_and_drains_it(lan: Outside) -> None:
    def backends() -> set[str]:
        return {answer.split()[0] for address in ADDRESSES.values() for answer in lan.ask(address, 40)}

    lan.net.weave("h1", *ADD_SHOP, "--prefer-host", "h3", "--exclude-host", "h1")
    lan.net.until(lambda: owners(lan), lambda seen: seen == {"h3"}, "the preferred host does not own the VIPs")
    with lan.judging(ADDRESSES[4]):
        lan.net.weave("h3", "drain")
        lan.net.until(lambda: owners(lan), lambda seen: seen == {"h2"}, "the VIPs do not move to the remaining host")
        lan.net.until(backends, lambda seen: seen == {"web-h1", "web-h2"}, "the drained host gets new connections")
        lan.net.lab.kill("h3")
        lan.net.lab.start("h3")
        assert lan.net.report("h3")["Drained"] == ["h3"]
        assert "Drained: h3" in lan.net.weave("h1", "status")
        lan.net.weave("h3", "drain", "--undo")
        lan.net.until(lambda: owners(lan), lambda seen: seen == {"h3"}, "the VIPs do not return", 30)
    lan.net.weave("h1", *ADD_SHOP)
    lan.net.until(backends, lambda seen: len(seen) == len(HOSTS), "the backend is still draining")


@contextmanager
def second_lan(lan: Outside) -> Iterator[None]:
    """Connect eth1 of each host to a bridge of the client, whose ports are named after the hosts."""
    run_ip(lan.netns, "link add lan2 up type bridge", "address add 203.0.113.254/24 dev lan2")
    try:
        for number, host in enumerate(HOSTS, 1):
            run_ip(
                namespace(lan.net.lab.name, host),
                f"link add eth1 up type veth peer name {host} netns {lan.netns}",
                f"address add 203.0.113.{number}/24 dev eth1",
            )
            run_ip(lan.netns, f"link set {host} master lan2 up")
        yield
    finally:
        run_ip(lan.netns, "link delete lan2", *(f"link delete {host}" for host in HOSTS))


def test_a_vip_leaves_a_second_nic_that_loses_the_lan_but_keeps_its_carrier(lan: Outside) -> None:
    def wait_for_owner(hosts: set[str]) -> None:
        lan.net.until(lambda: lan.holder(SECOND_NIC_VIP, "h1"), hosts.__contains__, f"the owner is not in {hosts}")

    with second_lan(lan):
        options = ("--of", "label:app=web", "--external-ip", SECOND_NIC_VIP, "--prefer-host", "h3")
        lan.net.weave("h1", "service", "add", "second", "80", *options)
        try:
            wait_for_owner({"h3"})
            run_ip(lan.netns, "link set h3 nomaster")
            wait_for_owner({"h1", "h2"})
            assert lan.ask(SECOND_NIC_VIP)
            assert "eth1 has a carrier, but no neighbour answers" in lan.net.weave("h1", "service", "ls")
            run_ip(lan.netns, "link set h3 master lan2")
            wait_for_owner({"h3"})
        finally:
            lan.net.weave("h1", "service", "rm", "second")


def candidate_states(lan: Outside, vip: str) -> list[list[str]]:
    """Return the sorted election states of all hosts, as each host reports them."""
    return [
        sorted(candidate["State"] for candidate in report["Hosts"])
        for host in HOSTS
        for report in lan.net.report(host)["Outside"]
        if report["Address"] == vip
    ]


def test_a_sticky_client_keeps_its_backend_when_the_vip_moves(lan: Outside) -> None:
    """Each client gets its backend while that backend is the only one, so the hash would choose another for some."""

    def add(host: str, selector: str) -> None:
        lan.net.weave(host, "service", "add", "sticky", "80", "--sticky", *options, selector, f"--prefer-host={host}")
        lan.net.until(lambda: lan.holder(vip, host), lambda owner: owner == host, f"{host} does not own the VIP")

    def backends(sources: range) -> set[str]:
        return {attempt(lan, ASK_FROM, f"198.51.100.{source}", vip, "1").partition(" ")[0] for source in sources}

    vip, old_clients, new_clients = "198.51.100.240", range(180, 186), range(186, 200)
    options = (f"--external-ip={vip}", "--of")
    addresses = [f"198.51.100.{source}/24 dev eth0" for source in (*old_clients, *new_clients)]
    with ExitStack() as undo:
        run_ip(lan.netns, *(f"address add {address}" for address in addresses))
        undo.callback(run_ip, lan.netns, *(f"address del {address}" for address in addresses))
        add("h1", "web-h3")
        undo.callback(lan.net.weave, "h1", "service", "rm", "sticky")
        lan.net.until(lambda: backends(old_clients), lambda seen: seen == {"web-h3"}, "the backend does not reply")
        add("h1", "label:app=web")
        add("h2", "label:app=web")
        assert len(backends(new_clients)) > 1
        assert backends(old_clients) == {"web-h3"}


@pytest.mark.exhaustive
def test_a_vip_leaves_an_owner_that_cannot_reach_its_gateway(lan: Outside) -> None:
    owner = lan.net.until(lambda: lan.holder(ADDRESSES[4], "h1"), bool, "the VIP has no owner")
    with ExitStack() as undo:
        for host in sorted(HOSTS, key=lambda host: host != owner):
            gateway = "198.51.100.253" if host == owner else CLIENT[4]
            lan.net.inside(host, "ip", "route", "add", "default", "via", gateway)
            undo.callback(lan.net.inside, host, "ip", "route", "delete", "default")
        lan.net.until(lambda: lan.holder(ADDRESSES[4], "h1"), lambda seen: seen not in ("", owner), "it stays", 60)
        assert "default gateway does not answer" in lan.net.weave("h1", "service", "ls")


@pytest.mark.exhaustive
def test_a_standby_that_returns_from_isolation_takes_nothing(lan: Outside) -> None:
    def set_port_state(state: str) -> None:
        kernel.run("bridge", "-n", namespace(lan.net.lab.name, SWITCH), "link", "set", "dev", standby, "state", state)

    vip = ADDRESSES[4]
    lan.net.until(lambda: candidate_states(lan, vip), lambda seen: seen == SETTLED, "a host is not ready")
    [report] = (report for report in lan.net.report("h1")["Outside"] if report["Address"] == vip)
    hosts = {candidate["State"]: candidate["NickName"] for candidate in report["Hosts"]}
    owner, standby = hosts["holds"], hosts["next"]
    log_length = len(lan.net.log(owner))
    set_port_state("0")  # as with spanning tree, the carrier stays
    try:
        lan.net.until(lambda: lan.holder(vip, standby), lambda seen: seen == standby, "no takeover", 60)
    finally:
        set_port_state("3")
    lan.net.until(lambda: candidate_states(lan, vip), lambda seen: seen == SETTLED, "a host is not ready", 90)
    # Until the standby has withdrawn, the reports show its claim, which has the higher term.
    lan.net.until(lambda: {lan.holder(vip, host) for host in HOSTS}, {owner}.__eq__, "the standby keeps the VIP")
    assert f"released a VIP address={vip}" not in lan.net.log(owner)[log_length:]


@pytest.mark.exhaustive
def test_a_silent_client_is_reset_when_its_snat_host_has_lost_the_connection(lan: Outside) -> None:
    def move_to(host: str) -> None:
        net.weave("h1", "service", "add", "snat", "8080", "--of=snat", f"--external-ip={vip}", f"--prefer-host={host}")
        net.until(lambda: lan.holder(vip, host), lambda owner: owner == host, f"{host} does not own the VIP")

    net, vip = lan.net, "198.51.100.241"
    with net.containers("h3", "snat"), ExitStack() as stack:
        stack.enter_context(probes.run_in_background(net.lab, "snat", sys.executable, "-ISuc", ANSWER_WITH_NAME, "s"))
        move_to("h1")
        stack.callback(net.weave, "h2", "service", "rm", "snat")
        net.until(
            lambda: net.inside("h1", "nft", "list set inet weave_outside_nat masqueraded4"),
            lambda seen: "elements" in seen,
            "no SNAT",
        )
        net.until(
            lambda: net.inside("h1", "nft", "list map inet weave_outside slots4"),
            lambda seen: vip in seen,
            "no backend",
        )
        command = kernel.inside(lan.netns, sys.executable, "-ISuc", WAIT_FOR_RESET, vip)
        client = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        stack.callback(client.kill)
        assert client.stdout is not None
        assert client.stdout.readline() == "connected\n"
        move_to("h2")
        net.lab.kill("h1")
        net.inside("h1", "conntrack", "-F")  # as a reboot does
        net.lab.start("h1")
        assert client.communicate(timeout=60)[0] == "reset\n"


def test_vip_fails_over_and_never_has_two_owners(lan: Outside) -> None:
    address, rng, returns = ADDRESSES[4], Random(ROUNDS), list[Callable[[], None]]()
    owner = lan.net.until(lambda: lan.holder(address, "h1"), bool, "the VIP has no owner")
    with lan.judging(address):
        for number in range(ROUNDS):
            for bring_back in returns:
                bring_back()
                lan.net.connected(*HOSTS, deadline_s=90)
            # A router connects before it has synced. Until then, it neither monitors the owner nor redirects replies.
            lan.net.until(lambda: candidate_states(lan, address), lambda seen: seen == SETTLED, "a host is not ready")
            lan.net.until(lambda: lan.ask(address, 40), lambda seen: len(seen) == len(HOSTS), "a server is not used")
            how, former = ENDS[number] if number < len(ENDS) else rng.choice(ENDS), owner
            with lan.hearing(address, f"web-{former}"):
                returns = [end(lan, former, how)]
                for witness in HOSTS:
                    if witness != former:
                        owner = lan.net.until(
                            lambda by=witness: lan.holder(address, by),
                            lambda seen, old=former: seen not in {"", old},
                            f"no host takes over from {former} after its {how}",
                            30,
                        )
            assert lan.ask(address)


def end(lan: Outside, host: str, how: str) -> Callable[[], None]:
    """End the router of a host, or the whole host; return what brings it back."""
    if how == "power cut":
        lan.cut_power(host)
        return lambda: lan.return_power(host)
    if how == "stop":
        lan.net.weave(host, "stop")
    else:
        lan.net.lab.kill(host)
    return lambda: lan.net.lab.start(host)
