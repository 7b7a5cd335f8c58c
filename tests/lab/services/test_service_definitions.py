"""HTTPS checks, port ranges and drains with real routers."""

import sys
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.lab.world import LAB, TRUSTED, World, fresh
from tests.scripts import read_script
from tests.unit.kube.certificates import certificate
from weave.lab import probes

pytestmark = [*LAB, pytest.mark.exhaustive]
BACKENDS = {"web1": "h1", "web2": "h2"}
SERVE = read_script("http/tls_backend")
ASK = read_script("tcp/read_30_times")


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    folder = tmp_path_factory.mktemp("definitions")
    (folder / "server.pem").write_text("".join(certificate("shop.example")[:2]))
    with fresh("definitions") as made, ExitStack() as stack:
        made.lab.up(2, options=TRUSTED)
        made.connected("h1", "h2")
        for name, host in BACKENDS.items():
            made.container(host, name, "--label=app=web")
            server = stack.enter_context(
                probes.run_in_background(
                    made.lab, name, sys.executable, "-ISuc", SERVE, name, str(folder / "server.pem")
                )
            )
            assert server.stdout is not None
            assert server.stdout.readline() == "up\n"
        yield made


def add(net: World, name: str, *arguments: str) -> str:
    return net.weave("h1", "service", "add", name, "--of", "label:app=web", *arguments).strip()


def wait_for_states(net: World, name: str, expected: dict[str, str]) -> None:
    """Wait until h1 reports this state and reason for the backend on each host."""
    net.until(
        lambda: {
            item["NickName"]: f"{item['State']} {item['Reason']}".strip()
            for service in net.report("h1")["Services"]
            if service["Name"] == name
            for item in service["Backends"]
        },
        lambda seen: seen == expected,
        f"wrong states of {name}",
    )


def wait_for_answers(net: World, address: str, expected: set[str]) -> None:
    """Wait until exactly these backends answer the clients on both hosts."""
    for client in BACKENDS:
        net.until(
            lambda client=client: set(net.python(client, ASK, address).split()),
            lambda seen: seen == expected,
            f"{client} does not reach exactly {expected}",
        )


def test_an_https_check_sends_the_host_header(net: World) -> None:
    add(net, "tls", "443", "--check", "https:/")
    wait_for_states(net, "tls", dict.fromkeys(BACKENDS.values(), "starting HTTP status 404"))
    add(net, "tls", "443", "--check", "https:80/")
    wait_for_states(net, "tls", dict.fromkeys(BACKENDS.values(), "starting TLS handshake failed"))
    add(net, "tls", "443", "--check", "https:/slow", "--check-host", "shop.example", "--check-timeout", "9s")
    wait_for_states(net, "tls", {"h1": "up", "h2": "up"})
    done = net.lab.execute("h1", "weave", "service", "add", "tls", "443", "--of", "label:app=web")
    assert "repeat the command with --check https:443/slow" in done.stderr
    assert len(done.stdout.split()) == 1


def test_a_service_with_a_port_range_works_on_both_hosts(net: World) -> None:
    wait_for_answers(net, add(net, "range", "80-200"), {*BACKENDS})


def test_a_drain_applies_to_clients_on_both_hosts_and_survives_a_restart(net: World) -> None:
    address = add(net, "shop", "80")
    wait_for_answers(net, address, {*BACKENDS})
    net.weave("h1", "service", "drain", "shop", "web1")
    wait_for_answers(net, address, {"web2"})
    net.lab.kill("h1")
    net.lab.start("h1")
    wait_for_states(net, "shop", {"h1": "draining", "h2": "up"})
    net.weave("h1", "service", "drain", "--undo", "shop", "web1")
    wait_for_answers(net, address, {*BACKENDS})
    assert "malformed" not in str(net.report("h2"))
