"""Install, deploy, update and upgrade the home lab from the laptop. The tests share the lab, and run in this order.

The project is the example's `notes`: a request to the VPS reaches `web`, which counts a visit in `db` at home.
"""

import json
import shutil
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.home_lab.deployment import EXAMPLE
from tests.home_lab.remote import HOSTS, SUDO_PASSWORD, SUDO_USER, RemoteLab, build_previous_release
from tests.home_lab.traffic import FAILED, PASSED, REQUEST_TIMEOUT_S, requests
from tests.lab.documented_commands import wait_for_recreations
from tests.lab.wan.underlay import VPS_PUBLIC_IP
from tests.lab.world import LAB
from tests.programs import PROJECT

pytestmark = [
    *LAB,
    pytest.mark.variant,
    pytest.mark.needs("pivot_root", "chroot", "ssh", "ssh-keygen", "docker", "redis-server", "curl"),
]
REQUEST = f"curl -fsS --noproxy '*' -m{REQUEST_TIMEOUT_S} http://{VPS_PUBLIC_IP}:8080/"
BY_HAND = f"/home/{SUDO_USER}/my notes"
SECRET = "only-for-the-database"
TOOL = "tool: {image: busybox, command: sleep 1d, init: true, profiles: [tools]}"
"""A service that the operator starts by hand on home2, and that no host lists."""
OVERRIDE = """
x-weave:
  hosts: {home2: [db], home1: [web], vps: [web]}
services:
  web:
    ports: ["8080:8080"]
    depends_on: {db: {condition: service_healthy}}
  db:
    secrets: [password]
    healthcheck: {test: nc 127.0.0.1 6379 -e true, interval: 2s}
  TOOL
secrets:
  password: {file: "-db's password"}
""".replace("TOOL", TOOL)


@pytest.fixture(scope="module")
def lab() -> Iterator[RemoteLab]:
    with TemporaryDirectory(prefix="remote") as directory, ExitStack() as stack:
        yield RemoteLab(Path(directory), stack)


def read_page(lab: RemoteLab) -> str:
    return lab.underlay.until(lambda: lab.underlay.run("internet", REQUEST).stdout, bool, "notes does not answer")


def list_on_all_hosts(lab: RemoteLab, script: str) -> list[str]:
    return [host.succeed(script) for host in lab.hosts.values()]


@contextmanager
def losing_no_request(lab: RemoteLab) -> Iterator[None]:
    read_page(lab)
    with TemporaryDirectory() as directory:
        log = Path(directory, "log")
        with lab.underlay.running("internet", f"exec >> {log}; {requests('internet', '', REQUEST).script}"):
            yield
            time.sleep(REQUEST_TIMEOUT_S + 2)  # a request that fails last has then timed out
        results = log.read_text().splitlines()
    print(f"{results.count(PASSED)} of {len(results)} requests passed")
    assert PASSED in results
    assert [line for line in results if line.startswith(FAILED)] == []


def test_one_command_installs_all_hosts(lab: RemoteLab) -> None:
    arguments = ("provision", "--release", build_previous_release(), "--ipalloc-range", "10.32.0.0/12", *HOSTS)
    lab.operate(*arguments)
    assert all(host in lab.hosts["home2"].succeed("weave peers") for host in HOSTS)


def test_up_adopts_the_database_and_ignores_a_stale_copy_of_its_data(lab: RemoteLab) -> None:
    home2 = lab.hosts["home2"]
    home2.succeed(f"mkdir '{BY_HAND}'; cat > '{BY_HAND}/compose.yaml'", (EXAMPLE / "notes/compose.yaml").read_text())
    home2.succeed(wait_for_recreations("docker network create -d weave --opt subnet=own proxy"))
    home2.succeed(wait_for_recreations(f"cd '{BY_HAND}'; echo COMPOSE_PROFILES=db > .env; docker compose up -d"))
    home2.succeed(f"cd '{BY_HAND}'; docker compose -f compose.yaml -f - up -d tool", f"services: {{{TOOL}}}")
    store = r"printf 'SET visits 1000\r\nQUIT\r\n' | docker exec -i notes-db-1 nc 127.0.0.1 6379"
    lab.underlay.until(lambda: home2.run(store).stdout, lambda reply: "OK" in reply, "db does not start")
    shutil.copytree(EXAMPLE / "notes", lab.project, dirs_exist_ok=True)
    (lab.project / "compose.override.yaml").write_text(OVERRIDE)
    (lab.project / "-db's password").write_text(SECRET)
    (lab.project / "data").mkdir()
    (lab.project / "data" / "stale").touch()

    lab.operate("compose", "up")

    assert int(read_page(lab).split()[1]) > 1000
    assert home2.succeed(f"cd '{BY_HAND}'; ls -A . data | xargs") == (
        ".: .env .weave compose.yaml data data: appendonlydir dump.rdb\n"
    )
    assert SECRET in lab.operate("compose", "--host", "home2", "exec", "-T", "db", "cat", "/run/secrets/password")
    assert lab.hosts["vps"].run(f"grep -r {SECRET} /srv/weave").returncode == 1


def test_a_changed_file_recreates_only_its_service(lab: RemoteLab) -> None:
    before = list_on_all_hosts(lab, "docker ps -q")
    script = lab.project / "cgi-bin" / "index.cgi"
    script.write_text(script.read_text().replace("visit %s", "updated %s"))
    lab.operate("compose", "up")
    assert read_page(lab).startswith("updated")
    assert [old == new for old, new in zip(before, list_on_all_hosts(lab, "docker ps -q"), strict=True)] == [
        host == "home2" for host in HOSTS
    ]


def test_the_upgrade_loses_no_request_and_its_repetition_changes_nothing(lab: RemoteLab) -> None:
    arguments = ("provision", "--release", PROJECT / "dist", *HOSTS)
    with losing_no_request(lab):
        assert lab.operate(*arguments).count("upgrade weave 3.0.0") == len(HOSTS)
    routers = list_on_all_hosts(lab, "systemctl show --property=MainPID weave")
    assert lab.operate(*arguments).count("already") == len(HOSTS)
    assert list_on_all_hosts(lab, "systemctl show --property=MainPID weave") == routers


def test_the_rotation_loses_no_request_and_rewrites_the_password_files(lab: RemoteLab) -> None:
    old = lab.hosts["vps"].succeed("weave password")
    with losing_no_request(lab):
        print(lab.hosts["home1"].succeed("weave password --rotate --yes"))
    new = lab.hosts["vps"].succeed("weave password")
    assert list_on_all_hosts(lab, "head -n 1 /etc/weave/password") == [new] * len(HOSTS) != [old] * len(HOSTS)
    findings = json.loads(lab.hosts["vps"].run("weave check --json").stdout)["Findings"]
    assert "password-outdated" not in [finding["Code"] for finding in findings]


def test_the_data_survives_down_and_up_and_does_not_move_without_force(lab: RemoteLab) -> None:
    visits = int(read_page(lab).split()[1])
    lab.operate("compose", "down")
    assert list_on_all_hosts(lab, "docker ps -a --format {{.Names}}:{{.State}}") == ["", "", "notes-tool-1:running\n"]
    override = lab.project / "compose.override.yaml"
    override.write_text(OVERRIDE.replace("home2: [db], home1: [web]", "home2: [], home1: [db]"))
    assert f"is on home2 in {BY_HAND}/data" in lab.operate("compose", "up", status=1)
    override.write_text(OVERRIDE)
    lab.operate("compose", "up")
    assert int(read_page(lab).split()[1]) > visits
    assert SUDO_PASSWORD not in lab.hosts["home2"].succeed("journalctl")
