"""`weave compose up --move-data` between two hosts with Docker."""

import json
import os
import re
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.deploy.operator import COMMAND_TIMEOUT_S, PROJECT, Operator, operator_with_hosts
from tests.lab.dockerd import IMAGE
from tests.lab.world import LAB
from tests.unit.deployer.file_trees import describe_tree, fill_tree
from weave.lab import probes

pytestmark = [*LAB, pytest.mark.needs("dockerd", "docker"), pytest.mark.timeout(600)]
HOSTS = ("h1", "h2")
MOVE = ("up", "--move-data", "db")
FAST_CHECK = {"interval": "1m", "start_period": "1m", "start_interval": "100ms"}
IDLE = {"image": IMAGE, "command": "sleep 1d", "stop_signal": "SIGKILL", "healthcheck": {"test": "true", **FAST_CHECK}}
STORE = IDLE | {"volumes": ["rows:/rows", "./files:/files", "/anonymous"], "restart": "always"}
SYSTEM = [f"{path}:{path}:ro" for path in ("/usr", "/lib", "/lib64", "/etc/passwd") if Path(path).exists()]
POSTGRES = """
PATH=$$(echo /usr/lib/postgresql/*/bin):$$PATH; as='setpriv --reuid=65534 --regid=65534 --clear-groups'
if [ ! -e /data/PG_VERSION ]; then
    chown 65534 /data; $$as initdb --no-sync --username=shop /data; echo 'host all all all trust' > /data/pg_hba.conf
fi
exec $$as postgres -D /data -h '*' -k /data
"""
STEPS = {
    "stop": ["stop db"],
    "copy": ["copy rows"],
    "verify": ["verify rows"],
    "rename": ["rename the copy", "rename the copy"],
    "remove": ["stop db", "stop db"],
    "record": ["stop db", "stop db"],
    "start": ["start db"],
}
"""The announcements that precede each step."""


@pytest.fixture(scope="module")
def lab() -> Iterator[Operator]:
    with operator_with_hosts("moves") as operator:
        yield operator


def place(lab: Operator, host: str, name: str, definition: dict, volume: str = "shop_rows", **others: dict) -> None:
    """List one service on a host, and the other services on h1."""
    placement = {"h1": list(others), "h2": []}
    placement[host].append(name)
    lab.write_project(placement, {name: definition, **others})
    file = lab.directory / "compose.yaml"
    file.write_text(json.dumps(json.loads(file.read_text()) | {"volumes": {"rows": {"name": volume}}}))


def list_hosts(lab: Operator, service: str, *options: str) -> list[str]:
    """Return the host of each container of a service."""
    command = ("ps", "-q", f"--filter=label=com.docker.compose.service={service}", *options)
    return [host for host in HOSTS for _ in lab.hosts.docker[host].run(*command).split()]


def locate_data(lab: Operator, host: str) -> dict[str, Path]:
    """Return the directory of each mount of `db`, as this machine sees it."""
    docker = lab.hosts.docker[host]
    mounts = json.loads(docker.run("inspect", "--format={{json .Mounts}}", f"{PROJECT}-db-1"))
    return {mount["Destination"]: Path(re.sub("^/srv", f"{docker.place}/srv", mount["Source"])) for mount in mounts}


def describe_data(lab: Operator, host: str) -> dict[str, dict]:
    return {target: describe_tree(path) for target, path in locate_data(lab, host).items()}


@pytest.fixture
def hosts(lab: Operator) -> tuple[str, str]:
    """Return the host on which `db` runs with new data, and the host on which the project now lists `db`."""
    if not list_hosts(lab, "db", "--all"):
        fill_tree(lab.directory / "files")
        place(lab, "h1", "db", STORE)
        assert "run `weave compose up --move-data db`" in lab.run("up", status=1)
        lab.run(*MOVE)
        data = locate_data(lab, "h1")
        assert describe_tree(data["/files"]) == describe_tree(lab.directory / "files")
        fill_tree(data["/anonymous"])
        (data["/rows"] / "large").write_bytes(os.urandom(20 << 20))
    (old,) = list_hosts(lab, "db")
    (new,) = set(HOSTS) - {old}
    for path in locate_data(lab, old).values():
        for file in path.glob("deleted later*"):
            file.unlink()
        (path / f"deleted later {time.monotonic()}").write_text(old)
    place(lab, new, "db", STORE)
    return old, new


@pytest.mark.needs("pg_ctlcluster")
def test_postgresql_moves_and_returns_with_all_its_rows_while_its_client_runs(lab: Operator) -> None:
    database = {
        "image": IMAGE,
        "command": ["sh", "-ec", POSTGRES],
        "stop_signal": "SIGINT",
        "volumes": [*SYSTEM, "/data"],
        "healthcheck": {"test": "/usr/lib/postgresql/*/bin/pg_isready -h /data -U shop -d postgres", **FAST_CHECK},
    }
    docker = lab.hosts.docker["h1"]

    def deploy(host: str, *options: str) -> None:
        place(lab, host, "postgres", database, client=IDLE | {"volumes": SYSTEM})
        print(lab.run("up", *options))

    def query(sql: str, server: str = "postgres") -> str:
        psql = '/usr/lib/postgresql/*/bin/psql -h "$1" -U shop -Atqc "$0" postgres'
        return docker.run("exec", f"{PROJECT}-client-1", "sh", "-c", psql, sql, server)

    summary = "SELECT count(*), md5(string_agg(text, '' ORDER BY id)) FROM orders"
    deploy("h1")
    client = docker.run("inspect", "--format={{.State.StartedAt}}", f"{PROJECT}-client-1")
    query("CREATE TABLE orders AS SELECT id, md5(random()::text) AS text FROM generate_series(1, 100000) id")
    cached_ip = query("SELECT host(inet_server_addr())")
    for host, count in (("h2", 90000), ("h1", 80000)):
        rows = query(f"DELETE FROM orders WHERE id > {count}; {summary}")
        assert rows.startswith(f"{count}|")
        deploy(host, "--move-data", "postgres")
        assert (list_hosts(lab, "postgres", "--all"), query(summary), query(summary, cached_ip)) == ([host], rows, rows)
    assert docker.run("inspect", "--format={{.State.StartedAt}}", f"{PROJECT}-client-1") == client


def test_a_writable_file_and_a_subpath_move_as_the_service_has_left_them(lab: Operator) -> None:
    subpath = {"type": "volume", "source": "rows", "target": "/part", "volume": {"subpath": "part"}}
    wiki = IDLE | {"volumes": ["./settings:/settings", subpath]}
    (lab.directory / "settings").write_text("of the operator")
    old, new = map(lab.hosts.docker.get, HOSTS)
    old.run("volume", "create", "wiki")
    old.run("run", "--rm", "--network=none", "--volume=wiki:/wiki", IMAGE, "mkdir", "/wiki/part")
    place(lab, "h1", "wiki", wiki, volume="wiki")
    lab.run("up")
    old.run("exec", f"{PROJECT}-wiki-1", "sh", "-c", "echo edited > /settings; echo page > /part/page")
    place(lab, "h2", "wiki", wiki, volume="wiki")
    print(lab.run("up", "--move-data", "wiki"))
    assert new.run("exec", f"{PROJECT}-wiki-1", "cat", "/settings", "/part/page") == "edited\npage"
    assert "h2: no change" in lab.run("up")


def test_a_move_keeps_all_attributes_and_both_retired_copies(lab: Operator, hosts: tuple[str, str]) -> None:
    old, new = hosts
    first, retired = describe_data(lab, old), locate_data(lab, old)
    assert "docker volume rm shop_rows" in lab.run(*MOVE)
    assert describe_data(lab, new) == first == {target: describe_tree(path) for target, path in retired.items()}
    assert "with a retired copy in shop_rows" in lab.run("rollback", status=1)
    for path in locate_data(lab, new).values():
        next(path.glob("deleted later*")).unlink()
    second = describe_data(lab, new)
    place(lab, old, "db", STORE)
    print(output := lab.run(*MOVE))
    volume = re.findall(r"shop_rows\.retired-\S+", output)[0]
    aside = Path(lab.hosts.docker[old].run("volume", "inspect", "--format={{.Mountpoint}}", volume))
    assert (describe_data(lab, old), describe_tree(aside)) == (second, first["/rows"])


def test_another_container_in_the_data_prevents_a_move(lab: Operator, hosts: tuple[str, str]) -> None:
    docker = lab.hosts.docker[hosts[0]]
    docker.run("run", "--detach", "--name=job", "--network=none", "--volume=shop_rows:/rows", IMAGE, "sleep", "1d")
    output = lab.run(*MOVE, status=1)
    docker.run("rm", "--force", "job")
    assert f"the container job on {hosts[0]} also mounts shop_rows" in output
    assert list_hosts(lab, "db") == [hosts[0]]


def kill_connections(command: subprocess.Popen[str]) -> None:
    """End the ssh commands, and the scripts that have not detached from them."""
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(ProcessLookupError):
            if os.getpgid(pid := int(process.name)) == command.pid != pid:
                os.kill(pid, signal.SIGKILL)


@pytest.mark.parametrize("step", STEPS)
@pytest.mark.parametrize("victim", ["command", "ssh", "router"])
def test_a_repetition_finishes_an_interrupted_move(
    lab: Operator, hosts: tuple[str, str], victim: str, step: str
) -> None:
    old, new = hosts
    data = describe_data(lab, old)
    with lab.start(*MOVE) as command:
        for announcement in STEPS[step]:
            while announcement not in (line := command.stdout.readline()).replace("shop_", ""):
                print(line, end="")
                assert line, f"the command has ended before the step {step}"
        if step == "record":
            probes.wait_for(lambda: not list_hosts(lab, "db", "--all"), bool, "db is not removed", 60)
        time.sleep(0.03)
        if victim == "command":
            os.killpg(command.pid, signal.SIGKILL)
        elif victim == "ssh":
            kill_connections(command)
        else:
            for host in HOSTS:
                lab.hosts.net.lab.kill(host)
            for host in HOSTS:
                lab.hosts.net.lab.start(host)
        print(command.communicate(timeout=COMMAND_TIMEOUT_S)[0])
    assert len(list_hosts(lab, "db")) <= 1
    for host in HOSTS:
        (lab.state_directory(host) / "lease").unlink(missing_ok=True)  # as after its expiry
    print(lab.run(*MOVE))
    assert (list_hosts(lab, "db"), list_hosts(lab, "db", "--all")) == ([new], [new])
    assert describe_data(lab, new) == data
    assert not [path for source in locate_data(lab, new).values() for path in source.parent.glob(".weave-incoming*")]
