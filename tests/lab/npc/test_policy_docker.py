"""A policy governs every interface of a Docker container: the gateway bridge, published ports and other bridges.

    h1: router, weave-npc, dockerd, systemd-resolved ── lan: a client, the name server, and the internet (198.18.0.0/15)
      network `shop`, isolated like that of a Compose project
        db      only `web` may connect                  agent    may reach one domain
        orders  any client may send GET                 reader   may send GET to one domain
        web, job   no policy

No test runs `weave expose`.
"""

import re
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

import pytest

from tests.lab.dockerd import IMAGE, VERSIONS
from tests.lab.npc.docker_site import LAN, NAMES, POLICIES, Site, open_site, published, serving
from tests.lab.world import LAB
from tests.scripts import read_script
from weave.lab.names import namespace

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.needs("dockerd", "docker", "haproxy", "curl", "dig")]


@pytest.fixture(scope="module", params=VERSIONS)
def site(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with open_site("npcd", request.param, tmp_path_factory.mktemp("docker")) as made:
        yield made


def has_rules(site: Site, ip: str) -> bool:
    return ip in re.findall(r"[\d.]+", site.net.inside("h1", "nft", "list", "table", "inet", "weave-npc"))


def test_containers_without_a_policy_pass_as_before(site: Site) -> None:
    assert site.wget("job", "evil.example").returncode == 0
    assert [site.status(client, published("web")) for client in ("lan", "job")] == ["200", "200"]
    assert site.status("h1", published("web", "127.0.0.1")) == "200"


def test_a_container_reaches_its_domain_and_nothing_else(site: Site) -> None:
    assert site.wget("agent", "api.example").returncode == 0
    assert site.is_blocked("agent", NAMES["evil.example"])
    assert site.is_blocked("agent", published("web"))


def test_a_domain_rule_learns_from_a_resolver_that_the_container_queries_itself(site: Site) -> None:
    with site.running("second", f"--dns={LAN}", app="agent"):
        assert site.wget("second", "cdn.example").returncode == 0


def test_a_domain_rule_learns_from_the_queries_of_the_host(site: Site) -> None:
    """Docker 28 forwards queries from the host's network, also to a resolver that is not on loopback."""
    assert site.is_blocked("agent", NAMES["mirror.example"])
    assert NAMES["mirror.example"] in site.net.inside("h1", "dig", "+short", f"@{LAN}", "mirror.example")
    assert site.status("agent", NAMES["mirror.example"]) == "200"


def test_a_container_without_egress_resolves_only_the_names_of_weave(site: Site) -> None:
    def resolves(name: str) -> bool:
        return not site.docker.call(
            "exec", "offline", "busybox", "timeout", "3", "nslookup", "-type=a", name
        ).returncode

    with site.running("offline"):
        assert (resolves("web"), resolves("evil.example")) == (True, False)
        site.controllers.set(*(manifest for manifest in POLICIES if manifest["metadata"]["name"] != "offline"))
        site.net.until(lambda: resolves("evil.example"), bool, "Docker's resolver stays blocked")
        site.controllers.set(*POLICIES)
        site.net.until(lambda: not resolves("evil.example"), bool, "Docker's resolver stays open")


def test_the_first_packets_of_a_container_are_filtered(site: Site) -> None:
    script = f"busybox timeout 2 wget -qO- {NAMES['evil.example']}/first; wget -qO- api.example/second"
    site.docker.run("run", "--rm", "--network=shop", "--label=app=agent", IMAGE, "sh", "-c", script)
    assert [path for path in ("/first", "/second") if path in site.requests.read_text()] == ["/second"]


def test_a_container_cannot_escape_with_another_address(site: Site) -> None:
    with site.running("spoofer", "--cap-add=NET_ADMIN", app="agent"):
        route = site.docker.run("exec", "spoofer", "ip", "route", "get", NAMES["evil.example"]).split()
        device, source = route[route.index("dev") + 1], route[route.index("src") + 1]
        other = source.rpartition(".")[0] + ".200"
        site.docker.run("exec", "spoofer", "ip", "address", "add", f"{other}/16", "dev", device)
        assert site.is_blocked("spoofer", NAMES["evil.example"], "--interface", other)


def test_a_published_port_is_subject_to_ingress_rules(site: Site) -> None:
    assert site.wget("web", "db").stdout == "db"
    assert site.is_blocked("lan", published("db"))
    assert site.is_blocked("job", published("db"))


def test_an_address_rule_matches_the_real_client_but_never_docker_proxy(site: Site) -> None:
    assert site.status("lan", published("office")) == "200"
    assert site.is_blocked("job", published("office"))
    assert site.is_blocked("h1", published("office", "127.0.0.1"))
    assert site.status("h1", published("office")) == "200"  # the kernel forwards the host's own connection


@pytest.mark.parametrize("client", ["lan", "job"])
def test_http_rules_apply_to_a_published_port(site: Site, client: str) -> None:
    assert site.status(client, published("orders")) == "200"
    assert site.status(client, published("orders"), "-dx") == "403"


def test_http_rules_apply_within_an_isolated_network(site: Site) -> None:
    url = site.address("orders", "shop")
    assert (site.status("job", url), site.status("job", url, "-dx")) == ("200", "403")


def test_http_rules_apply_to_the_internet(site: Site) -> None:
    assert site.wget("reader", "files.example").returncode == 0
    assert "403" in site.wget("reader", "--post-data=x", "files.example").stderr
    assert "POST" not in site.requests.read_text()


def test_a_second_network_that_is_connected_later_is_governed(site: Site) -> None:
    with site.running("plain", network="backend"), ExitStack() as stack:
        for name in ("db", "web", "job", "orders"):
            site.docker.run("network", "connect", "backend", name)
            stack.callback(site.docker.run, "network", "disconnect", "backend", name)
        db, orders = site.address("db", "backend"), site.address("orders", "backend")
        assert site.is_blocked("plain", db)
        assert site.is_blocked("job", db)
        assert site.status("web", db) == "200"
        assert site.status("plain", site.address("web", "backend")) == "200"
        assert (site.status("plain", orders), site.status("plain", orders, "-dx")) == ("200", "403")


def test_a_container_that_joins_weave_later_is_governed_on_its_first_bridge(site: Site) -> None:
    with site.running("late", app="agent", network="backend"):
        assert site.status("late", NAMES["evil.example"]) == "200"
        site.docker.run("network", "connect", "shop", "late")
        assert site.is_blocked("late", NAMES["evil.example"])
        ip = site.address("late", "backend")
        site.net.until(lambda: has_rules(site, ip), bool, "the policy does not name the IP on the bridge")
    # Docker reuses the IP, and a stopped weave-npc would keep applying the policy to the next container.
    site.net.until(lambda: not has_rules(site, ip), bool, "the rules outlast the container")


def test_without_the_controller_only_weave_containers_stay_held(site: Site) -> None:
    site.controllers.kill("h1")
    with site.running("plain", network="backend"):
        site.docker.run("network", "connect", "backend", "db")
        assert site.status("plain", NAMES["evil.example"]) == "200"
        assert site.is_blocked("plain", site.address("db", "backend"))
        site.net.inside("h1", "nft", "delete", "table", "inet", "weave-npc")
        site.net.inside("h1", "nft", "delete", "table", "bridge", "weave-npc")
        site.net.until(lambda: site.is_blocked("lan", published("db")), bool, "a flush opens the published port")
        site.controllers.start("h1")
        assert site.status("lan", published("office")) == "200"
        site.docker.run("network", "disconnect", "backend", "db")


def test_datagrams_that_wait_for_a_held_port_are_not_delivered(site: Site) -> None:
    def count_rejections() -> int:
        """Return the number of ICMP errors for datagrams to closed ports."""
        names, values = site.docker.run("exec", "db", "busybox", "grep", "^Icmp:", "/proc/net/snmp").splitlines()
        return int(values.split()[names.split().index("OutDestUnreachs")])

    site.controllers.kill("h1")
    site.docker.run("network", "connect", "backend", "db")
    before, address = count_rejections(), site.address("db", "backend")
    bridge = "br-" + site.docker.run("network", "inspect", "-f", "{{.Id}}", "backend")[:12]
    site.net.inside("h1", "sysctl", f"net.ipv4.neigh.{bridge}.mcast_solicit=60")  # the queue outlasts the restart
    assert not has_rules(site, address), "a rule for the IP's previous container would drop the datagrams"
    script = f"ip route get {address}; ip neigh show {address} nud all"  # a failure prints both
    show_neighbour = partial(site.net.inside, "h1", "sh", "-c", script)
    host = namespace(site.net.lab.name, "h1")
    with serving(host, read_script("udp/send_forever"), address, "7001", ready="shouting"):
        site.net.until(show_neighbour, lambda entry: "INCOMPLETE" in entry, "the host queues no datagram")
        site.controllers.start("h1")
        site.net.until(show_neighbour, lambda entry: "INCOMPLETE" not in entry, "the queue remains")
    assert count_rejections() == before
    site.docker.run("network", "disconnect", "backend", "db")


def test_without_the_router_only_weave_containers_stay_held(site: Site) -> None:
    site.net.lab.kill("h1")
    with site.running("plain", network="backend"):
        site.docker.run("network", "connect", "backend", "db")
        assert site.status("plain", NAMES["evil.example"]) == "200"
        assert site.is_blocked("plain", site.address("db", "backend"))
        site.net.lab.start("h1")
        assert site.status("db", site.address("plain", "backend")) == "200"
        assert site.is_blocked("plain", site.address("db", "backend"))
        site.docker.run("network", "disconnect", "backend", "db")


# The label tests must follow the tests that need weave-npc to stay down. Until `LINGER_S` after the last container with
# a policy label, the router restarts a killed weave-npc.


def test_an_egress_label_allows_its_domain_and_nothing_else(site: Site) -> None:
    with site.running("labelled", "--label=weave.egress=api.example:80"):
        assert site.wget("labelled", "api.example").returncode == 0
        assert site.is_blocked("labelled", NAMES["evil.example"])


def test_a_label_and_a_policy_file_only_narrow_each_other(site: Site) -> None:
    """The file of `db` allows `web`, and that of `orders` allows GET to all clients."""
    web, job = (site.address(name, "shop") for name in ("web", "job"))
    with site.running("second", f"--label=weave.allow={job}:80", app="db"):
        assert all(site.is_blocked(client, site.address("second", "shop")) for client in ("web", "job"))
    with site.running("second", f"--label=weave.allow={web}:80, {LAN}", app="orders"):
        server = site.address("second", "shop")
        assert [site.status("web", server, f"-X{method}") for method in ("GET", "POST")] == ["200", "403"]
        assert site.is_blocked("job", server)


def test_wiping_the_rules_opens_all_ports_and_leaves_nothing(site: Site) -> None:
    site.controllers.kill("h1")
    sockets = (f"--socket={site.net.lab.socket('h1')}", f"--status-socket={site.controllers.socket('h1')}")
    site.net.inside("h1", "weave-npc", "--wipe", *sockets)
    assert site.status("lan", published("db")) == "200"
    assert "weave-npc" not in site.net.inside("h1", "nft", "list", "tables")
    assert "weave-h" not in site.net.inside("h1", "ip", "link")
