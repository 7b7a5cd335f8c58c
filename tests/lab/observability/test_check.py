"""`weave check` names the cause of what is broken, place and remedy, for each kind of cause; else it says ok.

h1: web        h2: db        h3: far        app labels are the names; a policy controller on each host
"""

import socket
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest

from tests.lab.policy import Controllers, controllers, from_app, policy
from tests.lab.world import LAB, SILENCE_S, TRUSTED, World
from tests.schedule import sample
from weave.lab.kernel import NETNS_DIR
from weave.lab.names import namespace, underlay_address
from weave.lab.probes import run_in_background
from weave.net.host.namespace import namespace as open_netns
from weave.net.host.namespace import run_in_netns

pytestmark = LAB
H1, H2 = underlay_address(1), underlay_address(2)
RECOVERY_S = 200.0
"""VXLAN is tried again 10 s after its first failure. The delay doubles with each further failure in this module."""
HUNG_SERVERS = 10
"""Each takes 2 s to confirm. In turn, they would take longer than the deadline of a collector."""
SERVE = "import socket; s = socket.create_server(('', 9999)); [s.accept()[0].close() for _ in iter(int, 1)]"
FILTER = """nft -f - <<'END'
table {family} userfw {{
chain c {{
type filter hook {hook} priority 0; policy accept;
{rule}
}}
}}
END"""


@dataclass(frozen=True, slots=True)
class Break:
    """A fault injected into a host or container, and the finding that the check must report."""

    title: str
    place: str
    does: str
    undoes: str
    arguments: str
    """The words after `weave check`, on h1."""
    expected: str
    """Part of the output; addresses of containers stand in braces."""


def filtered(
    title: str, place: str, hook: str, rule: str, arguments: str, expected: str, *, family: str = "inet"
) -> Break:
    """Return a rule of another firewall."""
    return Break(
        title,
        place,
        FILTER.format(family=family, hook=hook, rule=rule),
        f"nft delete table {family} userfw",
        arguments,
        expected,
    )


BREAKS = [
    # routes, rules and other interfaces
    Break(
        "a VPN in the container",
        "web",
        "ip link add tun0 type veth peer name tun1; ip link set tun0 up; "
        "ip link set tun1 up; ip route add {db} dev tun0",
        "ip link del tun0",
        "web db",
        "BROKEN route on h1: web routes packets for {db} via tun0 instead of ethwe; remove the conflicting route",
    ),
    Break(
        "no route in the container",
        "web",
        "ip route del 10.32.0.0/12",
        "ip route add 10.32.0.0/12 dev ethwe src {web}",
        "web db",
        "BROKEN route on h1: the routes or ip rules of web reject tcp/80 to {db} (Network is unreachable)",
    ),
    Break(
        "an ip rule for one port",
        "web",
        "ip rule add ipproto tcp dport 81 prohibit pref 50",
        "ip rule del pref 50",
        "web db tcp/81",
        "BROKEN route on h1: the routes or ip rules of web reject tcp/81 to {db} (Permission",
    ),
    Break(
        "no route to a host",
        "h1",
        f"ip route add blackhole {H2}",
        f"ip route del blackhole {H2}",
        "",
        f"route on h1: this host has no usable route to h2 at {H2}",
    ),
    Break(
        "a route to a host by a wrong device",
        "h1",
        f"ip route add {H2} dev lo",
        f"ip route del {H2} dev lo",
        "",
        f"route on h1: this host routes packets for h2 at {H2} via lo, although the peer is on-link on eth0",
    ),
    # other firewalls
    filtered(
        "a firewall in the container",
        "db",
        "input",
        "tcp dport 80 drop",
        "web db tcp/80",
        "BROKEN firewall on h2: in db, a rule in chain c (inet userfw) drops tcp/80 from web: `tcp dport 80 drop`",
    ),
    filtered(
        "a firewall on the bridge",
        "h1",
        "forward",
        "ip daddr {db} drop",
        "web db",
        "BROKEN firewall on h1: a rule in chain c (bridge userfw) drops tcp/80 between",
        family="bridge",
    ),
    filtered(
        "large TCP segments are dropped",
        "db",
        "input",
        "tcp dport 80 meta length > 1000 drop",
        "web db",
        "tcp/80: connections from web to db open, but large packets are lost",
    ),
    filtered(
        "DNS queries are dropped",
        "h1",
        "input",
        "udp dport 53 drop",
        "web db",
        "BROKEN names on h1: web cannot resolve db: its nameserver {bridge} does not respond",
    ),
    filtered(
        "routers are rejected",
        "h2",
        "input",
        "tcp dport 6783 reject",
        "",
        "firewall on h2: a rule in chain c (inet userfw) rejects mesh connections from h",
    ),
    filtered(
        "VXLAN is dropped",
        "h2",
        "input",
        "udp dport 6784 drop",
        "",
        "firewall on h2: a rule in chain c (inet userfw) drops UDP 6784 (vxlan) from h",
    ),
    # state of the kernel that others changed
    Break(
        "an interface is down",
        "db",
        "ip link set ethwe down",
        "ip link set ethwe up; ip address add {db6} dev ethwe",
        "web db",
        "BROKEN container on h2: ethwe is down in db; `nsenter --net=",
    ),
    Break(
        "an address is gone",
        "db",
        "ip address flush dev ethwe",
        "ip address add {db}/12 dev ethwe; ip address add {db6} dev ethwe",
        "web db",
        "BROKEN container on h2: ethwe in db is missing the address {db}",
    ),
    Break(
        "a small MTU",
        "db",
        "ip link set ethwe mtu 1300",
        "ip link set ethwe mtu {mtu}",
        "web db",
        "container on h2: ethwe has MTU 1300 instead of {mtu}, so larger incoming packets are lost",
    ),
    Break(
        "a wrong neighbour",
        "web",
        "ip neigh replace {db} lladdr 02:00:00:00:00:99 dev ethwe nud permanent",
        "ip neigh del {db} dev ethwe",
        "web db",
        "BROKEN neighbour on h1: web has a permanent neighbour entry that maps {db} to 02:00:00:00:00:99",
    ),
    # ports
    Break(
        "nothing listens",
        "db",
        "true",
        "true",
        "web db tcp/81",
        "BROKEN service on h2: nothing listens on tcp/81 in db; start the server",
    ),
]


@dataclass(frozen=True, slots=True)
class Place:
    """The hosts, their controllers, and how places are called in the words of a `Break`."""

    running: Controllers
    words: dict[str, str]

    @property
    def net(self) -> World:
        return self.running.world

    def check(self, *arguments: str, host: str = "h1") -> tuple[int, str]:
        """Return the status and the output of `weave check`."""
        done = self.net.lab.execute(host, "weave", "check", *arguments, timeout=60)
        return done.returncode, done.stdout + done.stderr

    def sees(self, line: str, *arguments: str) -> tuple[int, str]:
        """Wait until the check reports a finding, and return that run: updates from other hosts take a few seconds."""
        return self.net.until(
            lambda: self.check(*arguments),
            lambda found: line in found[1],
            f"`weave check {' '.join(arguments)}` does not say: {line}",
            SILENCE_S,
        )

    def shell(self, where: str, text: str) -> None:
        self.net.inside(where, "sh", "-ec", text)


@pytest.fixture(scope="module")
def place(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Place]:
    with controllers("check", 3, tmp_path_factory.mktemp("policies")) as running:
        net = running.world
        words = {
            name: net.container(host, name, "--label", f"app={name}")
            for host, name in (("h1", "web"), ("h2", "db"), ("h3", "far"))
        }
        net.agreed("h1", "h2", "h3")
        bridge = net.report("h1")["Bridge"]
        [db6] = [
            text for row in net.report("h2")["Endpoints"] if row["Local"] for text in row["Addresses"] if ":" in text
        ]
        words |= {"db6": db6, "bridge": bridge["Addresses"][0].partition("/")[0], "mtu": str(bridge["MTU"])}
        for host in ("h1", "h2", "h3"):
            running.until(host, lambda status: status["pods"] >= 3, "does not know the containers")
        yield Place(running, words)


@pytest.fixture(autouse=True)
def healthy(place: Place) -> Iterator[None]:
    """Before and after each test, everything is as it should be, and the check says so."""
    yield
    place.net.connected("h1", "h2", "h3")
    for arguments, summary in (((), "ok: 3 hosts, 3 containers"), (("web", "db"), "ok: web reaches db ({db})")):
        wanted = (0, _filled(summary, place))
        place.net.until(
            lambda arguments=arguments: place.check(*arguments),  # type: ignore[misc]
            lambda found, wanted=wanted: (found[0], found[1].splitlines()[0]) == wanted,  # type: ignore[misc]
            f"`weave check {' '.join(arguments)}` does not say that all is well again",
            RECOVERY_S,
        )


@contextmanager
def broken(place: Place, what: Break) -> Iterator[None]:
    place.shell(what.place, _filled(what.does, place))
    try:
        yield
    finally:
        place.shell(what.place, _filled(what.undoes, place))


def _filled(text: str, place: Place) -> str:
    """Return a text with the addresses that stand in braces; other braces are the shell's and nft's."""
    for name, address in place.words.items():
        text = text.replace(f"{{{name}}}", address)
    return text


@pytest.mark.parametrize("what", sample(BREAKS, every=4), ids=lambda what: what.title)
def test_check_reports_the_root_cause(place: Place, what: Break) -> None:
    with broken(place, what):
        status, _ = place.sees(_filled(what.expected, place), *what.arguments.split())
        if what.expected.startswith("BROKEN"):
            assert status == 1


# -- policy -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("rules", "other", "expected"),
    [
        (policy("shut", "db", ingress=[]), "db", "BROKEN policy on h2: tcp/80: ingress is denied: default/shut"),
        (
            policy("typo", "db", ingress=[from_app("wep")]),
            "db",
            "? selector on h1: ingress from pods app=wep in the policy's namespace in policy default/typo "
            "matches no container",
        ),
        (
            policy("nobody", "dp", ingress=[]),
            "",
            "? selector on h1, h2, h3: podSelector app=dp in policy default/nobody",
        ),
        (
            policy("names", "web", egress=[{"to": [{"podSelector": {"matchLabels": {"app": "db"}}}]}]),
            "db",
            "BROKEN names on h1: web cannot resolve db: network policy blocks DNS queries "
            "from {web} to {bridge}: udp/53: egress is denied: default/names",
        ),
    ],
    ids=["denied", "peer without pods", "policy without pods", "no names"],
)
def test_check_reports_a_denying_policy(place: Place, rules: object, other: str, expected: str) -> None:
    place.running.set(rules)
    try:
        place.sees(_filled(expected, place), *(["web", other] if other else []))
    finally:
        place.running.set()


@pytest.mark.exhaustive
def test_check_reports_a_missing_controller(place: Place) -> None:
    place.running.kill("h2")
    try:
        place.sees("BROKEN policy on h2: weave-npc is not running on h2")
    finally:
        place.running.start("h2")


# -- names ------------------------------------------------------------------------------------------------------------


def test_check_inspects_the_name_server_of_a_container(place: Place) -> None:
    conf = Path("/etc/netns") / namespace(place.net.lab.name, "h1", "web") / "resolv.conf"
    before = conf.read_text()
    conf.write_text("nameserver 192.0.2.53\n")
    try:
        line = "BROKEN names on h1: web cannot resolve db: its nameserver 192.0.2.53 does not respond"
        assert "and it is not weave DNS" in place.sees(line, "web", "db")[1]
    finally:
        conf.write_text(before)


# -- services and VIPs ------------------------------------------------------------------------------------------------


@pytest.mark.exhaustive
def test_check_probes_a_service_at_the_addresses_that_its_clients_use(place: Place) -> None:
    net, vip = place.net, str(underlay_address(50))
    for host in ("h1", "h2"):
        net.weave(host, "expose")
    net.weave(
        "h1", "service", "add", "shop", "80:9999", "--of=db", "--check=none", f"--external-ip={vip}", "--prefer-host=h1"
    )
    try:
        net.wait("h1", lambda seen: [row["Holder"] for row in seen["Outside"]] == ["h1"], "does not own the VIP")
        place.sees("BROKEN service on h2: nothing listens on tcp/9999 in db", "web", "shop")
        with run_in_background(net.lab, "db", sys.executable, "-ISc", SERVE):
            place.sees(f"ok: lan reaches shop ({vip})\ntried: lan ({underlay_address(3)})", "lan", "shop")
            with broken(place, filtered("", "h1", "forward", "tcp dport 9999 drop", "", "")):
                place.sees(f"BROKEN firewall on h1: the external IP {vip} of shop does not work: a rule in chain c")
            with broken(place, filtered("", "h1", "forward", f"ip saddr {underlay_address(90)} drop", "", "")):
                place.sees("BROKEN firewall on h1: a rule in chain c", str(underlay_address(90)), "shop")
            with broken(place, filtered("", "h1", "forward", "tcp dport 9999 meta length > 1000 drop", "", "")):
                place.sees("tcp/80: connections from h3 to shop open, but large packets are lost", "lan", "shop")
    finally:
        net.weave("h1", "service", "rm", "shop")
        for host in ("h1", "h2"):
            net.weave(host, "hide")


@pytest.mark.exhaustive
def test_an_unused_nic_and_a_smaller_mtu_are_no_faults(place: Place) -> None:
    spare = Break(
        "",
        "h1",
        f"ip link add aaa0 type veth peer name aaa1; ip address add {H1}/23 dev aaa0",
        "ip link del aaa0",
        "",
        "",
    )
    with broken(place, spare), place.net.box("h2", "small") as box:
        address = place.net.weave("h2", "attach", "--mtu=1280", box.netns).split()[0]
        place.sees("ok: web reaches", "web", address)
        place.sees("ok: 3 hosts, 4 containers")


def test_many_hung_servers_are_named_and_their_router_is_not_blamed(place: Place) -> None:
    with ExitStack() as stack:
        for number in range(HUNG_SERVERS):
            box = stack.enter_context(place.net.box("h2", f"hung{number}"))
            address = place.net.weave("h2", "attach", box.netns).split()[0]
            with open_netns(NETNS_DIR / box.netns) as descriptor:
                run_in_netns(descriptor, partial(_fill_accept_queue, stack, address))
        _, output = place.check()
    assert output.count("[server-not-accepting]") == HUNG_SERVERS, output
    assert "router" not in output


def _fill_accept_queue(stack: ExitStack, address: str) -> None:
    """Open a server that accepts no connection, and let some clients give up."""
    stack.enter_context(socket.create_server((address, 8080)))
    for _ in range(3):
        with socket.create_connection((address, 8080), timeout=5) as client:
            client.sendall(b"request")


# -- hosts ------------------------------------------------------------------------------------------------------------


@pytest.mark.exhaustive
def test_a_suspended_router_is_reported_locally_and_by_its_peers(place: Place) -> None:
    pid = place.net.pid("h2")
    with place.net.suspended("h2"):
        place.sees("? router on h2: the router of h2 is connected but does not respond")
        assert f"the router process {pid} is stopped (state T)" in place.check(host="h2")[1]


def test_a_connection_whose_client_has_no_router_is_not_reported_as_failed(place: Place) -> None:
    place.net.lab.kill("h3")
    try:
        with run_in_background(place.net.lab, "db", sys.executable, "-ISc", SERVE):
            status, output = place.sees("far may reach db", "far", "db", "tcp/9999")
    finally:
        place.net.lab.start("h3")
    assert (status, "BROKEN" in output, "no probe was sent" in output) == (0, False, True), output


def test_check_reports_a_password_mismatch(place: Place) -> None:
    place.net.lab.kill("h3")
    place.net.lab.start("h3", options=["--password", "another", "--ipalloc-range=10.32.0.0/12,fd00:77::/64"])
    try:
        place.sees(
            "BROKEN mesh on h1: the router of h3 cannot be reached: no connection to 198.51.100.3: the two ends "
            "have different passwords; give both the same"
        )
    finally:
        place.net.lab.kill("h3")
        place.net.lab.start("h3", options=[*TRUSTED, "--ipalloc-range=10.32.0.0/12,fd00:77::/64"])
