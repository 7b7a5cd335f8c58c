"""Install, deploy, upgrade and update the home lab from the laptop. The tests share the lab, and run in this order.

The lab starts with the previous release. At the end, the README's commands run again with the current release.
"""

import shutil
import time
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.home_lab.deployment import ALBUM, EXAMPLE, HOSTS, PROXY_HOSTS, in_parallel
from tests.home_lab.operator import LIST_SLEEVES, Operator
from tests.home_lab.public_dns import DOMAIN
from tests.home_lab.remote import LAPTOP, SSH_CONFIG, SUDO_PASSWORD, SUDO_USER, RemoteLab, build_previous_release
from tests.home_lab.traffic import (
    CONNECTIONS,
    FAILED,
    LOGIN,
    LOST,
    NOTES_URL,
    PASSED,
    PHOTOS_URL,
    QUIET_S,
    REQUESTS,
    Traffic,
)
from tests.lab.documented_commands import wait_for_recreations
from tests.lab.wan import acme
from tests.lab.world import LAB
from tests.programs import PROJECT

PROGRAMS = ("pivot_root", "chroot", "ssh", "ssh-keygen", "docker", "dnsmasq", "knotd", "redis-server", *acme.PROGRAMS)
pytestmark = [*LAB, pytest.mark.variant, pytest.mark.needs(*PROGRAMS)]
DEPLOYMENT = ("Start the projects", "Configure the network", "Start the proxies")
CLIENTS = REQUESTS | CONNECTIONS
BY_HAND = f"/home/{SUDO_USER}/my notes"
SECRET = "only-for-the-database"
TOOL = "tool: {image: busybox, command: sleep 1d, init: true, profiles: [tools]}"
"""A service that the operator starts by hand on home2, and that no host lists."""
ROLL_BACK = "sh /srv/previous/install.sh; weave check --wait 60s"
NOTES_WITH_SECRET = """
services:
  web:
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
        remote_lab = RemoteLab(Path(directory), stack)
        stack.callback(lambda: print(remote_lab.describe()))
        yield remote_lab


@pytest.fixture(scope="class")
def traffic(lab: RemoteLab) -> Iterator[Traffic]:
    clients = Traffic(lab, CLIENTS)
    with clients.running():
        yield clients


def read_page(lab: RemoteLab, client: str, arguments: str) -> str:
    request = f"{acme.CURL} -f -m10 {arguments}"
    return lab.underlay.until(lambda: lab.underlay.run(client, request).stdout, bool, f"{request} fails")


def count_visits(lab: RemoteLab) -> int:
    return int(read_page(lab, LAPTOP, NOTES_URL).split()[1])


def list_on_all_hosts(lab: RemoteLab, script: str) -> dict[str, str]:
    return {name: host.run(script).stdout for name, host in lab.hosts.items()}


def compose(lab: RemoteLab, project: str, arguments: str, status: int = 0) -> str:
    return lab.operate(f"cd home-lab/{project}; weave compose {arguments}", status)


@contextmanager
def edited(path: Path, old: str, new: str) -> Iterator[None]:
    original = path.read_text()
    assert old in original
    path.write_text(original.replace(old, new))
    try:
        yield
    finally:
        path.write_text(original)


@contextmanager
def losing_nothing(lab: RemoteLab, traffic: Traffic, except_for: Collection[str] = ()) -> Iterator[None]:
    """Assert that no request fails and no connection ends while the block runs."""
    lab.underlay.until(traffic.list_unhealthy_clients, [].__eq__, "the traffic is not healthy")
    before = traffic.counts()
    yield
    time.sleep(QUIET_S)
    counts = traffic.counts() - before
    losses = {name: counts[name, FAILED] + counts[name, LOST] for name in CLIENTS}
    print(f"\npassed: { ({name: counts[name, PASSED] for name in CLIENTS}) }\nlost: {losses}")
    assert all(counts[name, PASSED] for name in CLIENTS)
    assert not any(losses[name] for name in CLIENTS if name not in except_for), traffic.describe_errors()


def test_one_command_installs_all_hosts_with_one_login_each(lab: RemoteLab) -> None:
    lab.download(build_previous_release())
    lab.deploy("Connect the hosts")
    assert all(host in lab.hosts["home2"].succeed("weave peers") for host in HOSTS)
    assert lab.count_logins() == dict.fromkeys(HOSTS, 1)


def test_the_deployment_adopts_the_database_and_ignores_a_stale_copy_of_its_data(lab: RemoteLab) -> None:
    home2 = lab.hosts["home2"]
    home2.succeed(f"mkdir '{BY_HAND}'; cat > '{BY_HAND}/compose.yaml'", (EXAMPLE / "notes/compose.yaml").read_text())
    home2.succeed(wait_for_recreations(f"cd '{BY_HAND}'; echo COMPOSE_PROFILES=db > .env; docker compose up -d"))
    store = r"printf 'SET visits 100000\r\nQUIT\r\n' | docker exec -i notes-db-1 nc 127.0.0.1 6379"
    lab.underlay.until(lambda: home2.run(store).stdout, lambda reply: "OK" in reply, "db does not start")
    (lab.projects / "notes/data").mkdir()
    (lab.projects / "notes/data/stale").touch()

    lab.deploy(*DEPLOYMENT)

    in_parallel(Operator(lab).wait_for_routes, PROXY_HOSTS)
    assert count_visits(lab) > 100000
    assert home2.succeed(f"cd '{BY_HAND}'; ls -A . data | xargs") == (
        ".: .env .weave compose.yaml data data: appendonlydir dump.rdb\n"
    )


class TestUnderTraffic:
    def test_the_upgrade_loses_nothing_and_its_repetition_changes_nothing(
        self, lab: RemoteLab, traffic: Traffic
    ) -> None:
        lab.download(PROJECT / "dist")
        upgrade = f"weave provision {' '.join(HOSTS)}"
        sleeves = list_on_all_hosts(lab, LIST_SLEEVES)
        with losing_nothing(lab, traffic):
            assert lab.operate(upgrade).count("upgrade weave 4.0.0") == len(HOSTS)
        assert list_on_all_hosts(lab, LIST_SLEEVES) == sleeves
        routers = list_on_all_hosts(lab, "systemctl show --property=MainPID weave")
        assert lab.operate(upgrade).count("already") == len(HOSTS)
        assert list_on_all_hosts(lab, "systemctl show --property=MainPID weave") == routers

    def test_the_documented_rollback_and_a_second_upgrade_lose_nothing(self, lab: RemoteLab, traffic: Traffic) -> None:
        shutil.copytree(build_previous_release(), lab.shared / "previous")
        with losing_nothing(lab, traffic):
            for host in lab.hosts.values():
                host.succeed(ROLL_BACK)
                assert host.succeed("weave report -f Version").startswith("4.0.0")
            assert lab.operate(f"weave provision {' '.join(HOSTS)}").count("upgrade weave 4.0.0") == len(HOSTS)

    def test_the_rotation_loses_nothing_and_rewrites_the_password_files(self, lab: RemoteLab, traffic: Traffic) -> None:
        old = lab.hosts["vps"].succeed("weave password")
        with losing_nothing(lab, traffic):
            lab.operate("ssh vps weave password --rotate --yes")
        new = lab.hosts["vps"].succeed("weave password")
        assert new != old
        assert list_on_all_hosts(lab, "head -n 1 /etc/weave/password") == dict.fromkeys(HOSTS, new)
        assert "password-outdated" not in [finding["Code"] for finding in lab.query("vps", "check")["Findings"]]

    def test_a_changed_file_recreates_only_its_service(self, lab: RemoteLab, traffic: Traffic) -> None:
        list_containers = "docker ps --format '{{.Names}} {{.ID}}'"
        before = list_on_all_hosts(lab, list_containers)
        with (
            edited(lab.projects / "notes/cgi-bin/index.cgi", "visit %s", "visits %s"),
            losing_nothing(lab, traffic, except_for=("LAN notes", "database")),
        ):
            compose(lab, "notes", "up")
        assert read_page(lab, LAPTOP, NOTES_URL).startswith("visits")
        after = list_on_all_hosts(lab, list_containers)
        changed = [(host, row) for host in HOSTS for row in after[host].splitlines() if row not in before[host]]
        assert [(host, row.split()[0]) for host, row in changed] == [("home1", "notes-web-1")]


def test_a_rejected_site_fails_only_its_own_project(lab: RemoteLab) -> None:
    with edited(lab.projects / "notes/compose.yaml", "server.port: 8080", "server.port: http"):
        output = compose(lab, "notes", "up", status=1)
    assert f"no container serves notes.{DOMAIN}" in output
    assert "notes is deployed, but does not work" in output
    assert "`weave check` reports other problems" in compose(lab, "photos", "up")


def test_a_host_behind_nat_is_deployed_through_the_vps_alone(lab: RemoteLab) -> None:
    lab.operate("ssh vps weave expose")
    address = lab.hosts["office1"].succeed("weave expose").split()[0].partition("/")[0]
    config = f"Host office1\n HostName {address}\n Port 22\n ProxyJump vps\n{SSH_CONFIG}"
    lab.underlay.succeed(LAPTOP, "cat > /etc/ssh/ssh_config", config)
    try:
        compose(lab, "feeds", "down")
        assert "office1: create reader" in compose(lab, "feeds", "up")
    finally:
        lab.underlay.succeed(LAPTOP, "cat > /etc/ssh/ssh_config", SSH_CONFIG)
        for name in ("vps", "office1"):
            lab.hosts[name].succeed("weave hide")


def test_a_secret_reaches_only_the_host_of_its_service(lab: RemoteLab) -> None:
    start_tool = f"cd '{BY_HAND}'; docker compose -f compose.yaml -f - up -d tool"
    lab.hosts["home2"].succeed(start_tool, f"services: {{{TOOL}}}")
    (lab.projects / "notes/compose.override.yaml").write_text(NOTES_WITH_SECRET)
    (lab.projects / "notes/-db's password").write_text(SECRET)
    assert "other problems" not in compose(lab, "notes", "up")
    assert SECRET in compose(lab, "notes", "--host home2 exec -T db cat /run/secrets/password")
    copies = list_on_all_hosts(lab, f"grep -Rl {SECRET} /srv/weave")
    assert [host for host in HOSTS if copies[host]] == ["home2"]
    assert SUDO_PASSWORD not in lab.hosts["home2"].succeed("journalctl")


def test_the_data_survives_down_and_up_and_does_not_move_without_force(lab: RemoteLab) -> None:
    visits = count_visits(lab)
    compose(lab, "notes", "down")
    remaining = list_on_all_hosts(lab, "docker ps -a --filter name=notes --format {{.Names}}:{{.State}}")
    assert "".join(remaining.values()) == "notes-tool-1:running\n"
    with edited(lab.projects / "notes/compose.yaml", "home2: [db]", "home2: [], office1: [db]"):
        assert f"is on home2 in {BY_HAND}/data" in compose(lab, "notes", "up", status=1)
    compose(lab, "notes", "up")
    assert count_visits(lab) > visits


def test_the_current_release_deploys_the_example_from_scratch(lab: RemoteLab) -> None:
    lab.hosts["home2"].succeed("docker rm --force notes-tool-1")
    lab.deploy("Remove everything")
    for host in lab.hosts.values():
        host.succeed("rm -rf /srv/weave/*")
    lab.operate("rm -r .local/state/weave")
    lab.restore_projects()
    lab.deploy("Connect the hosts", *DEPLOYMENT)
    assert ALBUM in read_page(lab, "internet", f"{LOGIN} {PHOTOS_URL}")
    assert count_visits(lab) < 100000


def test_one_proxy_replaces_the_two(lab: RemoteLab) -> None:
    compose(lab, "edge", "down")
    for name in PROXY_HOSTS:
        lab.hosts[name].succeed("rm -r /srv/weave/edge")
    lab.operate("rm .local/state/weave/compose/edge-*")
    lab.deploy("One proxy, without a DNS API")
    assert ALBUM in read_page(lab, "internet", f"{LOGIN} {PHOTOS_URL}")
