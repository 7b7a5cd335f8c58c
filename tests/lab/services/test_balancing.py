"""Services: each connection reaches a living container, whatever happens to the others. The servers count.

h1             h2           h3
client  web1   web2  late   web3      one address in front of all containers with the label app=web
"""

import json
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import pytest

from tests.lab.policy import Controllers, from_app, policy
from tests.lab.world import LAB, TRUSTED, World, peer, world
from tests.scripts import read_script
from weave.lab import probes
from weave.lab.names import namespace

pytestmark = LAB
CURL_TIMED_OUT = 28
RANGES = "10.78.0.0/16,fd00:78::/64"
WEBS = {"web1": "h1", "web2": "h2", "web3": "h3"}
SERVE = read_script("tcp/counting_backend")
CONNECT = read_script("tcp/count_backends")
KEEP = read_script("tcp/keep_backend")
TALK = read_script("udp/query_backend")
COUNT = read_script("tcp/read_backend_counts")


@contextmanager
def serving(net: World, *names: str) -> Iterator[None]:
    """Have servers in these containers."""
    with ExitStack() as stack:
        for name in names:
            server = stack.enter_context(probes.run_in_background(net.lab, name, sys.executable, "-ISuc", SERVE, name))
            assert server.stdout is not None
            assert server.stdout.readline() == "up\n"
        yield


def up(net: World, host: str) -> set[str]:
    """Return the containers that are up at all their addresses, as a host knows them."""
    states: dict[str, set[str]] = {}
    for service in net.report(host)["Services"]:
        for item in service["Backends"]:
            states.setdefault(item["ContainerID"].rpartition(".")[2], set()).add(item["State"])
    return {name for name, seen in states.items() if seen == {"up"}}


def all_up(net: World, names: Sequence[str]) -> None:
    for host in ("h1", "h2", "h3"):
        net.until(partial(up, net, host), lambda seen: seen == set(names), f"{host}: not just {names} are up")


def connect(net: World, place: str, address: str, number: int) -> Mapping[str, int]:
    return dict(json.loads(net.python(place, CONNECT, address, str(number))))


def served(net: World, name: str, protocol: str = "tcp") -> int:
    return int(json.loads(net.python(name, COUNT))[protocol])


@pytest.fixture(scope="module")
def net() -> Iterator[World]:
    with world("balancing", 3, (*TRUSTED, f"--ipalloc-range={RANGES}")) as made:
        made.container("h1", "client", "--label=app=client")
        for name, host in WEBS.items():
            made.container(host, name, "--label=app=web")
        with serving(made, *WEBS):
            made.weave("h2", "service", "add", "shop", "80:8080", "53:8080/udp", "--of", "label:app=web")
            all_up(made, list(WEBS))
            yield made


@pytest.fixture(scope="module")
def shop(net: World) -> tuple[str, str]:
    [service] = [row for row in net.report("h1")["Services"] if row["Name"] == "shop"]
    v4, v6 = service["Addresses"]
    assert net.inside("client", "getent", "ahostsv4", "shop").split()[0] == v4
    return v4, v6


def test_clients_of_both_families_and_protocols_reach_all_backends(net: World, shop: tuple[str, str]) -> None:
    before = {name: served(net, name) for name in WEBS}
    answers = [connect(net, place, address, 60) for place in ("client", "web2") for address in shop]
    assert [set(each) for each in answers] == [set(WEBS)] * 4, "a container calls itself, too"
    for name in WEBS:
        assert served(net, name) - before[name] == sum(each[name] for each in answers)
    for address in shop:
        assert net.python("client", TALK, address).strip() in WEBS
    assert set(connect(net, "h3", shop[0], 60)) == set(WEBS), "a program of the host"
    for host in set(WEBS.values()) - {"h3"}:
        assert not net.inside(host, "conntrack", "-L", "--dst-nat"), "only clients know the service's address"


def test_datagrams_stop_when_their_service_is_removed(net: World, shop: tuple[str, str]) -> None:
    address = net.weave("h1", "service", "add", "names", "53:8080/udp", "--of", "label:app=web").split()[0]
    assert address not in shop
    net.until(
        lambda: net.lab.execute("client", sys.executable, "-ISc", TALK, address).returncode,
        lambda status: status == 0,
        "the service does not answer",
    )
    tracked = partial(net.inside, "client", "conntrack", "-L", "-p", "udp", "--orig-dst", address)
    assert "dport=53" in tracked()
    net.weave("h2", "service", "rm", "names")
    net.until(tracked, lambda seen: not seen, "the kernel still knows where the datagrams went")


def test_no_connection_fails_while_backends_are_added_and_removed(
    net: World, shop: tuple[str, str], tmp_path: Path
) -> None:
    end, before = tmp_path / "end", {name: served(net, name) for name in WEBS}
    with ExitStack() as stack:
        keeping = stack.enter_context(
            probes.run_in_background(net.lab, "client", sys.executable, "-ISc", KEEP, shop[0], str(end))
        )
        client = stack.enter_context(
            probes.run_in_background(net.lab, "client", sys.executable, "-ISc", CONNECT, shop[0], "1000", str(end))
        )
        net.container("h2", "late", "--label=app=web")
        stack.callback(net.lab.remove, "late")
        stack.enter_context(serving(net, "late"))
        all_up(net, [*WEBS, "late"])
        with serving_briefly(net):
            net.until(partial(served, net, "brief"), bool, "a new container gets no connections")
        all_up(net, [*WEBS, "late"])
        end.touch()
        answers = answered(client)
        assert answers.pop("cut", 0) <= 2, "the server that was killed may have had one"
        assert answers.pop("brief") > 0
        assert answers.pop("late") == served(net, "late")
        assert answers == {name: served(net, name) - before[name] for name in WEBS}
        output, errors = keeping.communicate(timeout=30)
        assert len(output.split()) == 1, f"a connection to another container broke: {errors[-300:]}"


def answered(client: subprocess.Popen[str]) -> dict[str, int]:
    """Return the number of connections per backend, from a client that has been asked to stop."""
    output, errors = client.communicate(timeout=30)
    assert client.returncode == 0, f"a connection failed: {errors[-300:]}"
    return dict(json.loads(output))


@contextmanager
def serving_briefly(net: World) -> Iterator[None]:
    """Have one more server, which is killed without notice; its container goes later."""
    net.container("h3", "brief", "--label=app=web")
    try:
        with serving(net, "brief"):
            yield
    finally:
        net.lab.remove("brief")


def test_a_connection_to_a_removed_backend_ends_with_an_error(net: World, tmp_path: Path) -> None:
    address = net.weave("h1", "service", "add", "solo", "80:8080").split()[0]
    net.container("h3", "solo")
    with serving(net, "solo"):
        net.until(
            lambda: net.lab.execute("client", sys.executable, "-ISc", CONNECT, address, "1").returncode,
            lambda status: status == 0,
            "the service does not answer",
        )
        words = (sys.executable, "-ISc", KEEP, address, str(tmp_path / "end"))
        with probes.run_in_background(net.lab, "client", *words) as client:
            net.until(
                lambda: net.inside("client", "ss", "-Htn", "state", "established", "dst", address),
                bool,
                "there is no connection",
            )
            net.lab.client("h3").request_or_raise("DELETE", "attachment", namespace(net.lab.name, "h3", "solo"))
            assert "ConnectionAbortedError" in client.communicate(timeout=20)[1]
    net.lab.remove("solo")
    net.weave("h2", "service", "rm", "solo")


def test_a_router_may_restart_at_any_time(net: World, shop: tuple[str, str], tmp_path: Path) -> None:
    end = tmp_path / "end"
    with (
        probes.run_in_background(
            net.lab, "client", sys.executable, "-ISc", CONNECT, shop[0], "100", str(end)
        ) as client,
        ExitStack() as stack,
    ):
        keeping = [
            stack.enter_context(
                probes.run_in_background(net.lab, "client", sys.executable, "-ISc", KEEP, shop[0], str(end))
            )
            for _ in range(4)
        ]
        for host in ("h1", "h2", "h3"):
            net.lab.kill(host, signal.SIGKILL)
            net.lab.start(host)
            net.connected("h1", "h2", "h3")
        end.touch()
        assert set(answered(client)) == set(WEBS)
        for connection in keeping:
            output, errors = connection.communicate(timeout=30)
            assert output.strip() in WEBS, f"an open connection broke: {errors[-300:]}"
    net.lab.kill("h1", signal.SIGKILL)
    net.lab.remove("web1")
    net.lab.start("h1")
    net.container("h1", "fresh")
    for client in ("client", "fresh"):
        net.until(
            lambda client=client: set(
                json.loads(  # type: ignore[misc]
                    net.lab.execute(client, sys.executable, "-ISc", CONNECT, shop[0], "60").stdout or "[]"
                )
            ),
            lambda seen: seen == {"web2", "web3"},
            f"{client} does not call just the containers that are up",
        )


def test_connections_are_refused_immediately_if_no_backend_is_ready(net: World, shop: tuple[str, str]) -> None:
    net.weave("h1", "service", "add", "shop", "80:8080", "--of", "nobody")
    for host in ("h1", "h2", "h3"):
        net.until(partial(up, net, host), lambda seen: not seen, f"{host} still has containers")
    for address in shop:
        net.until(
            lambda address=address: (
                net.lab.execute(  # type: ignore[misc]
                    "client", sys.executable, "-ISc", CONNECT, address, "1"
                ).stderr
            ),
            lambda errors: "ConnectionRefusedError" in errors,
            "connections are not refused",
        )
    net.weave("h3", "service", "rm", "shop")
    for host in ("h1", "h2", "h3"):
        net.wait(host, lambda seen: not seen["Services"], "still has the service")
    assert "there is no service shop" in net.refused("h1", "service", "rm", "shop")


def test_policy_decides_by_the_real_client_and_server(net: World, tmp_path: Path) -> None:
    address = net.weave("h1", "service", "add", "shop", "80:8080", "--of", "label:app=web").split()[0]
    governing = Controllers(net, tmp_path)
    with net.containers("h1", "stranger"):
        try:
            for host in ("h2", "h3"):
                governing.start(host)
            governing.set(policy("web", "web", ingress=[from_app("client")]))
            net.until(partial(up, net, "h1"), lambda seen: seen >= {"web2", "web3"}, "policy keeps hosts from checking")
            assert connect(net, "client", address, 60).keys() >= {"web2", "web3"}
            assert net.lab.execute("stranger", "curl", "-sm1", f"http://{address}").returncode == CURL_TIMED_OUT
        finally:
            governing.stop()


def test_of_two_services_that_were_created_during_a_partition_one_wins_everywhere(net: World) -> None:
    for other in ("h2", "h3"):
        net.lab.cut("h1", other)
    net.wait("h1", lambda seen: not any(peer(seen, other)["Reachable"] for other in ("h2", "h3")), "is not cut off", 60)
    made = [net.weave(host, "service", "add", "twin", "80:8080", "--of", "web1").split()[0] for host in ("h1", "h2")]
    net.lab.heal()
    seen = {
        net.until(partial(twin, net, host), lambda found: {*found} == {*made}, f"{host} does not know both", 60)
        for host in ("h1", "h2", "h3")
    }
    assert len(seen) == 1, "they disagree which one answers"
    net.weave("h3", "service", "rm", "twin")
    for host in ("h1", "h2", "h3"):
        net.until(partial(twin, net, host), lambda found: not found, f"{host} still has one")


def twin(net: World, host: str) -> tuple[str, ...]:
    """Return the address of the service that counts, and that of the other one."""
    return next(
        ((row["Addresses"][0], *row["Conflicts"][:1]) for row in net.report(host)["Services"] if row["Name"] == "twin"),
        (),
    )


def test_reset_removes_the_table_of_a_running_container(net: World) -> None:
    assert "inet weave_services" in net.inside("web3", "nft", "list", "tables")
    net.weave("h3", "reset")
    assert not net.inside("web3", "nft", "list", "tables")
