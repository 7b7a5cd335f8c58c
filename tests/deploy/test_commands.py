"""Compose's everyday commands, on two hosts with Docker."""

import json
from collections.abc import Iterator

import pytest

from tests.deploy.operator import Operator, operator_with_hosts
from tests.lab.dockerd import IMAGE
from tests.lab.world import LAB

pytestmark = [*LAB, pytest.mark.needs("dockerd", "docker"), pytest.mark.timeout(600)]
SERVICE = {"image": IMAGE, "command": ["sh", "-c", "echo hello; exec sleep 1d"], "stop_signal": "SIGKILL"}


@pytest.fixture(scope="module")
def operator() -> Iterator[Operator]:
    with operator_with_hosts("commands") as made:
        made.hosts.docker["h2"].run("volume", "create", "archive")
        project = {
            "name": "shop",
            "x-weave": {"hosts": {"h1": ["web"], "h2": ["web", "db"]}},
            "services": {
                "web": SERVICE,
                "db": SERVICE | {"volumes": ["rows:/rows", "archive:/archive", "./logs:/logs"]},
            },
            "volumes": {"rows": {}, "archive": {"external": True}},
        }
        (made.directory / "compose.yaml").write_text(json.dumps(project))
        made.run("up", "-d")
        yield made


def list_running(operator: Operator) -> list[list[str]]:
    return [sorted(daemon.run("ps", "--format={{.Names}}").split()) for daemon in operator.hosts.docker.values()]


def test_commands_find_the_hosts_of_a_service(operator: Operator) -> None:
    operator.run("stop", "-t", "1", "web")
    assert list_running(operator) == [[], ["shop-db-1"]]
    operator.run("start")
    operator.run("restart", "db")
    assert list_running(operator) == [["shop-web-1"], ["shop-db-1", "shop-web-1"]]
    assert operator.run("logs", "--since", "1h", "db").splitlines() == ["h2: db-1  | hello"] * 2
    assert "rows" in operator.run("run", "--rm", "-e", "A=b", "db", "sh", "-c", "ls /; exit 3", status=3)
    assert [row.split() for row in operator.run("ls", "h1").splitlines()[1:]] == [
        ["shop", "h1", "running(1)"],
        ["shop", "h2", "running(2)"],
    ]


def test_cp_copies_between_the_operator_and_the_containers(operator: Operator) -> None:
    (operator.directory / "pages").mkdir()
    (operator.directory / "pages/index").write_text("text")
    operator.run("cp", "pages", "web:/first")
    operator.run("cp", "pages", "web:/first")
    for daemon in operator.hosts.docker.values():
        assert daemon.run("exec", "shop-web-1", "cat", "/first/index", "/first/pages/index") == "texttext"
    for source, destination, path in (
        ("web:/first/index", ".", "index"),
        ("web:/first", "new", "new/pages/index"),
        ("web:/first", "new", "new/first/index"),
        ("web:/first/.", "pages", "pages/pages/index"),
    ):
        operator.run("cp", source, destination)
        assert (operator.directory / path).read_text() == "text"


def test_down_deletes_volumes_only_after_a_confirmation(operator: Operator) -> None:
    operator.run("exec", "db", "sh", "-c", ": > /rows/a; : > /logs/a")
    assert "h2: volume shop_rows\n" in operator.run("down", "--volumes", status=1)
    assert list_running(operator) != [[], []]
    assert "h2: the volume archive stays" in operator.run("down", "--volumes", "--yes")
    assert operator.hosts.docker["h2"].run("volume", "ls", "-q") == "archive"
    operator.run("up")
    assert operator.run("exec", "db", "sh", "-c", "echo /rows/* /logs/*") == "/rows/* /logs/a\n"
