"""Updates of a single server on h2 that must stop first, while a client on h1 sends requests without retries."""

import json
import signal
import time
from collections.abc import Iterator
from itertools import count
from pathlib import Path

import pytest

from tests.deploy.app import SITE
from tests.deploy.operator import PROJECT, Operator, operator_with_hosts
from tests.deploy.shop import CLIENT, PYTHON, SERVICE_NAME, SETTLE_S, count_lost, send_load, server, traefik
from tests.deploy.test_moves import FAST_CHECK, POSTGRES, SYSTEM
from tests.lab.dockerd import IMAGE
from tests.lab.world import LAB
from tests.programs import package_file
from tests.sites.proxies import TRAEFIK, mount_program
from weave.api.replacements import MAX_HOLD_S, Phase

pytestmark = [*LAB, pytest.mark.needs("dockerd", "docker"), pytest.mark.timeout(600)]
PATHS = ("web", SERVICE_NAME, "cached:web")
LABELS = {"weave.service": f"{SERVICE_NAME} 80", "weave.allow": "client:80, traefik:80"}
VERSIONS = (f"v{number}" for number in count(1))
WRITER = """
for id in $(seq 100000); do
    [ ! -e /stop ] || break
    /usr/lib/postgresql/*/bin/psql -h postgres -U shop -qc "INSERT INTO orders VALUES ($id)" postgres && echo "ok $id"
done > /writes 2>&1; touch /stopped
"""


@pytest.fixture(scope="module")
def operator() -> Iterator[Operator]:
    with operator_with_hosts("holds") as made:
        yield made


def write_release(operator: Operator, *, has_proxy: bool = False, **keys: object) -> str:
    version = next(VERSIONS)
    labels = LABELS | ({"weave.site": f"{SITE} 80"} if has_proxy else {})
    web = server(version, 2, labels=labels, restart="always", **keys)
    services = {"web": web | {"volumes": [*web["volumes"], "rows:/rows"]}, "client": CLIENT}
    services |= {"traefik": traefik()} if has_proxy else {}
    operator.write_project({"h2": ["web"], "h1": [*services.keys() - {"web"}]}, services, ["rows"])
    return version


def deploy(operator: Operator, **keys: object) -> str:
    version = write_release(operator, **keys)
    print(operator.run("up"))
    return version


def list_running(operator: Operator) -> list[str]:
    return operator.hosts.docker["h2"].run("ps", "--format={{.Names}}").split()


def list_phases(operator: Operator) -> list[str]:
    rows = operator.hosts.net.lab.client("h2").request_json("GET", "replacements")
    return [row["Phase"] for row in rows if row["Phase"] != Phase.ENDED]


def assert_no_hold(operator: Operator) -> None:
    assert list_phases(operator) == []
    assert "weave_syn_hold" not in operator.hosts.net.inside("h2", "nft", "list", "tables")
    assert "hold:" not in operator.hosts.net.weave("h2", "report")


def test_connections_wait_while_a_server_with_a_volume_restarts(operator: Operator) -> None:
    first = deploy(operator)
    with send_load(operator.hosts.docker["h1"], *PATHS) as load:
        load.wait_for_version(first)
        second = write_release(operator)
        assert "h2: web: connections wait while it restarts" in operator.run("up")
        assert not count_lost(load.wait_for_version(second))
    assert list_running(operator) == ["shop-web-1"]
    assert_no_hold(operator)


def test_connections_wait_while_compose_recreates_a_server(operator: Operator) -> None:
    first = deploy(operator)
    with send_load(operator.hosts.docker["h1"], *PATHS) as load:
        load.wait_for_version(first)
        hook = [{"command": ["touch", "/hooked"]}]
        for keys, name in (({"post_start": hook}, "shop-web-1"), ({"container_name": "store"}, "store")):
            assert not count_lost(load.wait_for_version(deploy(operator, **keys)))
            assert list_running(operator) == [name]
            assert ("hooked" in operator.hosts.docker["h2"].run("exec", name, "ls", "/")) == ("post_start" in keys)
        assert not count_lost(load.wait_for_version(deploy(operator)))
    assert_no_hold(operator)


@pytest.mark.skipif(not TRAEFIK.exists(), reason="Traefik is not installed; run `make proxies`")
def test_a_site_with_a_volume_loses_no_request_of_a_proxy(operator: Operator) -> None:
    operator.hosts.net.weave("h1", "sites", "proxy", "add", f"{PROJECT}/traefik")
    first = deploy(operator, has_proxy=True)
    with send_load(operator.hosts.docker["h1"], *PATHS, "traefik") as load:
        load.wait_for_version(first)
        for _ in range(3):
            assert not count_lost(load.wait_for_version(deploy(operator, has_proxy=True)))
    assert_no_hold(operator)


def test_the_hold_ends_when_the_successor_exits(operator: Operator) -> None:
    deploy(operator)
    write_release(operator, command=[PYTHON[0], "-c", "raise SystemExit('no schema')"])
    started_at = time.monotonic()
    assert "web | no schema" in operator.run("up", status=1)
    assert time.monotonic() - started_at < MAX_HOLD_S
    assert_no_hold(operator)
    version = deploy(operator)
    assert operator.hosts.docker["h1"].run("exec", "shop-client-1", "wget", "-qO-", "http://web") == version


@pytest.mark.parametrize("phase", [Phase.DRAINING, Phase.STOPPING, Phase.HOLDING])
def test_the_router_finishes_an_update_after_a_reboot(operator: Operator, phase: Phase) -> None:
    net, docker = operator.hosts.net, operator.hosts.docker["h2"]
    first = deploy(operator, stop_signal="SIGCONT", stop_grace_period="4s")  # the server ignores this signal
    docker.run("run", "--detach", "--rm", "--network=none", "--name=bystander", IMAGE, "sleep", "1d")
    with send_load(operator.hosts.docker["h1"], "cached:web") as load:
        load.wait_for_version(first)
        second = write_release(operator)
        with operator.start("up") as command:
            deadline = time.monotonic() + SETTLE_S
            while list_phases(operator) != [phase]:
                assert time.monotonic() < deadline, f"the update does not reach the phase {phase}"
            net.lab.kill("h2", signal.SIGKILL)
            docker.cut_power()
            net.lab.start("h2")
            docker.start()
            load.wait_for_version(second)
            print(command.communicate()[0])
    assert list_running(operator) == ["shop-web-1"]
    assert_no_hold(operator)
    print(operator.run("up"))


@pytest.mark.needs("pg_ctlcluster")
def test_postgresql_loses_no_write_of_a_client_that_never_retries(operator: Operator) -> None:
    database = {
        "image": IMAGE,
        "command": ["sh", "-ec", POSTGRES],
        "stop_signal": "SIGINT",
        "volumes": [*SYSTEM, "orders:/data"],
        "healthcheck": {"test": "/usr/lib/postgresql/*/bin/pg_isready -h /data -U shop -d postgres", **FAST_CHECK},
    }
    docker = operator.hosts.docker["h1"]

    def deploy_database(version: int) -> None:
        services = {
            "postgres": database | {"environment": {"VERSION": str(version)}},
            "writer": CLIENT | {"volumes": SYSTEM},
        }
        operator.write_project({"h2": ["postgres"], "h1": ["writer"]}, services, ["orders"])
        print(operator.run("up"))

    def execute(script: str, *options: str) -> str:
        return docker.run("exec", *options, "shop-writer-1", "sh", "-c", script)

    def query(sql: str) -> str:
        return execute(f"/usr/lib/postgresql/*/bin/psql -h postgres -U shop -Atqc '{sql}' postgres")

    deploy_database(0)
    query("CREATE TABLE orders (id int)")
    execute(WRITER, "--detach")
    for version in (1, 2, 3):
        deploy_database(version)
    execute("touch /stop; until [ -e /stopped ]; do sleep 0.1; done")
    writes = execute("cat /writes").splitlines()
    print(f"{len(writes)} writes")
    assert writes == [f"ok {number}" for number in range(1, len(writes) + 1)]
    assert query("SELECT count(DISTINCT id) FROM orders") == str(len(writes))


@pytest.mark.needs("/usr/bin/etcd")
def test_the_members_of_etcd_update_although_they_need_each_other(operator: Operator) -> None:
    members, program = ("etcd1", "etcd2", "etcd3"), package_file("/usr/bin/etcd")
    peers = ",".join(f"{name}=http://{name}:2380" for name in members)
    mounts = [option.removeprefix("--volume=") for option in mount_program(Path(program))]

    def member(name: str, version: int) -> dict[str, object]:
        urls = f"--listen-peer-urls=http://0.0.0.0:2380 --initial-advertise-peer-urls=http://{name}:2380"
        urls += f" --listen-client-urls=http://0.0.0.0:2379 --advertise-client-urls=http://{name}:2379"
        return {
            "image": IMAGE,
            "command": f"etcd --name={name} --data-dir=/data --initial-cluster={peers} {urls}",
            "environment": {"VERSION": str(version)},
            "volumes": [*mounts, f"{name}:/data"],
            "healthcheck": {
                "test": "timeout 2 wget -qO- http://127.0.0.1:2379/health",
                **FAST_CHECK,
                "start_interval": "1s",
            },
        }

    def deploy_cluster(version: int) -> str:
        services = {name: member(name, version) for name in members}
        operator.write_project({"h1": ["etcd1"], "h2": ["etcd2", "etcd3"]}, services, members)
        print(output := operator.run("up"))
        return output

    def call(name: str, path: str, body: object) -> str:
        wget = ("wget", "-qO-", f"--post-data={json.dumps(body)}", f"http://{name}:2379/v3/kv/{path}")
        return operator.hosts.docker["h1"].run("exec", "shop-etcd1-1", *wget)

    deploy_cluster(1)
    call("etcd1", "put", {"key": "a2V5", "value": "a2VwdA=="})
    assert deploy_cluster(2).count("connections wait while it restarts") == len(members)
    assert all("a2VwdA==" in call(name, "range", {"key": "a2V5"}) for name in members)
    assert "the hold has expired" not in operator.hosts.logs()
