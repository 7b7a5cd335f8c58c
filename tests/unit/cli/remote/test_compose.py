"""`weave compose` through a real sshd and the real Compose, with a stand-in for Docker's daemon."""

import json
import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.unit.cli.remote.conftest import NEEDS_HOSTS, PASSWORD, World, write

pytestmark = NEEDS_HOSTS
SERVICES = """
name: shop
x-shared: {password: "${DB_TOKEN}"}
services:
  web:
    image: web
    depends_on: [db]
    volumes: ["./-it's \\"my\\" $$conf:/conf:ro"]
  db:
    image: db
    environment: {TOKEN: "${DB_TOKEN}"}
    secrets: [key, token]
    volumes: ["./data:/data"]
  backup: {image: backup, profiles: [tools]}
secrets: {key: {file: db.key}, token: {environment: DB_TOKEN}}
"""
CONFIGURATION = '-it\'s "my" $conf/a b'
ADOPTED = r"/home/anna's $shop\test"


def place(world: World, hosts: str, services: str = SERVICES) -> None:
    write(world.project / "compose.yaml", f"x-weave: {{hosts: {{{hosts}}}}}{services}")


def up(world: World, *options: str, status: int = 0) -> str:
    return world.weave("compose", "up", *options, stdin=PASSWORD, status=status)


def read_tree(directory: Path) -> dict[str, str]:
    return {str(path.relative_to(directory)): path.read_text() for path in directory.rglob("*") if path.is_file()}


def containers(world: World, host: str) -> dict[str, dict]:
    return {row["Config"]["Labels"]["com.docker.compose.service"]: row for row in world.state(host)["containers"]}


def start_by_hand(world: World, host: str, *services: str, data: str = f"{ADOPTED}/data") -> Path:
    labels = {"com.docker.compose.project": "shop", "com.docker.compose.project.working_dir": ADOPTED}
    mount = {"Type": "bind", "Source": data, "Destination": "/data", "RW": True}
    rows = [
        {
            "Id": service,
            "Config": {"Labels": {**labels, "com.docker.compose.service": service}},
            "Mounts": [mount],
            "State": {"Status": "running", "ExitCode": 0},
        }
        for service in services
    ]
    world.update(host, containers=rows)
    directory = world.directory / host / ADOPTED.lstrip("/")
    for name, text in {"data/rows": "live", "compose.yaml": "invalid", ".env": "COMPOSE_PROFILES=unlisted"}.items():
        write(directory / name, text)
    return directory


@pytest.fixture(autouse=True)
def _shop(world: World) -> None:
    world.add_host("home", "anna", version="3.1.0")
    world.add_host("vps", version="3.1.0")
    files = {".env": "DB_TOKEN='hush-$1'", "db.key": "hush-2", CONFIGURATION: "first", "data/rows": "stale"}
    for name, text in files.items():
        write(world.project / name, text)
    place(world, "home: [db], vps: [web]")


def test_each_host_gets_only_its_own_services_and_secrets(world: World) -> None:
    assert "home: /srv/weave/shop/data starts empty" in up(world, "--dry-run")
    assert (world.take_events(), read_tree(world.directory / "home/srv")) == ([], {})
    up(world)
    assert world.take_events() == ["home: up db", "vps: up web", "home: weave check --wait 120s --json"]
    home, vps = (read_tree(world.directory / host / "srv") for host in ("home", "vps"))
    assert {"hush-$1", "hush-2"} <= set(home.values())
    assert ("hush" in str(vps), "stale" in str(home), "first" in vps.values()) == (False, False, True)
    assert (world.directory / "home/srv/weave/shop/.weave").stat().st_mode & 0o777 == 0o700


def test_a_restriction_that_would_not_hold_is_refused_before_any_change(world: World) -> None:
    services = "\nname: shop\nservices: {db: {image: db, privileged: true, labels: {weave.alow: web}}}"
    place(world, "vps: [db]", services)
    output = up(world, "--force", status=1)
    assert ("correct it to weave.allow" in output, "write `driver: weave`" in output) == (True, True)
    assert (world.take_events(), read_tree(world.directory / "vps/srv")) == ([], {})
    services = services.replace("alow", "allow")
    place(world, "vps: [db]", services + "\nnetworks: {default: {driver: weave}}")
    up(world)
    world.weave("compose", "down")
    place(world, "vps: [db]", services)
    up(world)


def test_a_changed_file_or_secret_recreates_only_its_service(world: World) -> None:
    def deploy() -> list[str]:
        up(world)
        return [containers(world, "home")["db"]["Id"], containers(world, "vps")["web"]["Id"]]

    db, web = deploy()
    write(world.project / CONFIGURATION, "second")
    same_db, new_web = deploy()
    write(world.project / "db.key", "hush-3")
    new_db, same_web = deploy()
    assert (db == same_db != new_db, web != new_web == same_web) == (True, True)
    assert "first" not in read_tree(world.directory / "vps/srv").values()


def test_an_adopted_project_keeps_its_directory_and_its_unlisted_services_even_after_down(world: World) -> None:
    directory = start_by_hand(world, "home", "db", "backup", "removed")
    before = read_tree(directory)
    up(world)
    assert sorted(containers(world, "home")) == ["backup", "db"]
    assert containers(world, "home")["backup"]["Id"] == "backup"
    world.take_events()
    world.weave("compose", "down", stdin=PASSWORD)
    assert (world.take_events(), "hush" in str(read_tree(directory))) == (["vps: down", "home: down db"], False)
    world.update("home", containers=[])
    up(world)
    assert containers(world, "home")["db"]["Mounts"][0]["Source"] == f"{ADOPTED}/data"
    assert {name: text for name, text in read_tree(directory).items() if not name.startswith(".weave/")} == before


def test_a_service_leaves_its_data_only_with_force(world: World) -> None:
    start_by_hand(world, "home", "db", data="/home/anna/data")
    assert f"would mount {ADOPTED}/data at /data, but its data is in /home/anna/data" in up(world, status=1)
    for hosts in ("home: [db], vps: [db, web]", "home: [], vps: [db, web]"):
        start_by_hand(world, "home", "db")
        place(world, hosts)
        assert f"db would start on vps without its data, which is on home in {ADOPTED}/data" in up(world, status=1)
    assert "may be on the skipped host home" in up(world, "--skip-host=home", status=1)
    assert world.take_events() == []
    up(world, "--force")
    assert world.take_events()[:2] == ["home: down", "vps: up db web"]
    up(world)


def test_a_changed_path_needs_force_also_after_down(world: World) -> None:
    start_by_hand(world, "home", "db", data="/home/anna/data")
    for _ in range(2):
        world.weave("compose", "down", stdin=PASSWORD)
    assert f"would mount {ADOPTED}/data at /data, but its data is in /home/anna/data" in up(world, status=1)
    up(world, "--force")
    world.weave("compose", "down", stdin=PASSWORD)
    up(world)


def with_database(name: str, source: str = "data") -> str:
    services = f"{{web: {{image: web}}, {name}: {{image: db, volumes: ['{source}:/data']}}}}"
    return f"\nname: shop\nservices: {services}\nvolumes: {{data: {{}}}}"


@pytest.mark.parametrize(
    ("source", "data"), [("data", "shop_data"), ("./data", "/srv/weave/shop/data"), ("/db", "/db")]
)
def test_a_renamed_service_leaves_its_data_only_with_force(world: World, source: str, data: str) -> None:
    place(world, "home: [db], vps: [web]", with_database("db", source))
    up(world)
    place(world, "home: [], vps: [web, database]", with_database("database", source))
    assert f"database would start on vps without its data, which is on home in {data}. " in up(world, status=1)
    up(world, "--force")
    place(world, "home: [], vps: [web, renamed]", with_database("renamed", source))
    up(world, "--dry-run")
    place(world, "home: [db], vps: [web]", with_database("db", source))
    assert f"db would start on home without its data, which is on vps in {data}. " in up(world, status=1)


def test_the_other_hosts_remember_a_host_with_data_that_is_no_longer_listed(world: World) -> None:
    place(world, "home: [db], vps: [web]", with_database("db"))
    up(world)
    world.weave("compose", "down", stdin=PASSWORD)
    place(world, "vps: [db, web]", with_database("db"))
    world.weave("compose", "down")
    assert "db would start on vps without its data, which may be on home, a host that" in up(world, status=1)
    up(world, "--force")
    place(world, "vps: [web, new]", with_database("new", "./new"))
    up(world, "--dry-run")


def test_a_host_without_services_forgets_an_unlisted_host_after_force(world: World) -> None:
    world.add_host("nas", version="3.1.0")
    for hosts in ("home: [db], vps: [web]", "home: [], nas: [db], vps: [web]", "home: [], vps: [db, web]"):
        place(world, hosts, with_database("db"))
        up(world, "--force")
        world.update("nas", containers=[])
    place(world, "home: [], vps: [web, new]", with_database("new", "./new"))
    assert "vps: run web, new" in up(world, "--dry-run")


def test_a_new_service_shares_a_file_server_without_force(world: World) -> None:
    services = with_database("db", "/mnt/nas")
    place(world, "home: [db], vps: [web]", services)
    up(world)
    place(world, "home: [db], vps: [new]", services.replace("web: {", "new: {volumes: ['/mnt/nas:/nas'], "))
    assert "vps: run new" in up(world, "--dry-run")


@pytest.mark.parametrize(("source", "name"), [("uploads", "shop_uploads"), ("./uploads", "./uploads")])
def test_services_that_share_a_volume_start_on_different_hosts_only_with_force(
    world: World, source: str, name: str
) -> None:
    services = f"""
name: shop
services:
  web: {{image: web, volumes: ["{source}:/uploads:ro", "nfs:/nfs", "/mnt/nas:/nas"]}}
  worker: {{image: worker, volumes: ["{source}:/uploads", "nfs:/nfs", "/mnt/nas:/nas"]}}
volumes: {{uploads: {{}}, nfs: {{driver_opts: {{type: nfs}}}}}}
"""
    place(world, "home: [web, worker], vps: [web, worker]", services)
    up(world, "--dry-run")
    place(world, "home: [web], vps: [worker]", services)
    risk = f"web on home and worker on vps would not share {name}, because each host has its own copy"
    assert f"weave: {risk}. Nothing was changed" in up(world, status=1)
    up(world, "--force")
    up(world)


def test_a_copy_hides_the_files_of_an_adopted_project_only_with_force(world: World) -> None:
    directory = start_by_hand(world, "vps", "web", data="/var/cache/web")
    write(directory / CONFIGURATION, "edited on the host")
    up(world, "--dry-run")
    write((directory / CONFIGURATION).with_name("photo.jpg"), "only on the host")
    assert "$conf/photo.jpg' (to keep the host's files, mount /home/anna's" in up(world, status=1)
    assert world.take_events() == []
    up(world, "--force")
    world.weave("compose", "down", stdin=PASSWORD)
    up(world)


@pytest.mark.parametrize(("mount", "is_down"), [("./data:/www:ro", True), ("./data/page:/www/page:ro", False)])
def test_a_copy_replaces_the_data_of_a_removed_writer_only_with_force(world: World, mount: str, is_down: bool) -> None:
    services = f"\nname: shop\nservices:\n  web: {{image: web, volumes: ['{mount}']}}\n"
    write(world.project / "data/page", "of the operator")
    write(world.directory / "vps/srv/weave/shop/data/page", "of the writer")
    place(world, "vps: [web, db]", services + "  db: {image: db, volumes: ['./data:/data']}")
    up(world)
    if is_down:
        world.weave("compose", "down")
    place(world, "vps: [web]", services)
    assert "hide the host's file '/srv/weave/shop/data/page'" in up(world, status=1)
    up(world, "--force")
    up(world)


def test_down_stops_a_service_that_no_host_lists_and_names_its_anonymous_volume(world: World) -> None:
    start_by_hand(world, "home", "db")
    volume = {"Type": "volume", "Name": "5e" * 32, "Destination": "/data", "RW": True}
    world.update("home", containers=[{**containers(world, "home")["db"], "Mounts": [volume]}])
    place(world, "home: []")
    assert f"/data of db stays in the anonymous volume {'5e' * 32}" in world.weave("compose", "down", stdin=PASSWORD)
    assert containers(world, "home") == {}


def test_a_service_whose_name_looks_like_an_option_keeps_its_record_after_down(world: World) -> None:
    services = "\nname: shop\nservices: {-n: {image: db, volumes: ['./-data:/data']}}"
    place(world, "home: [-n]", services)
    up(world)
    world.weave("compose", "down", stdin=PASSWORD)
    place(world, "home: [], vps: [-n]", services)
    assert "-n would start on vps without its data, which is on home in /srv/weave/shop/-data" in up(world, status=1)


def test_a_host_that_runs_the_project_must_be_listed(world: World) -> None:
    start_by_hand(world, "home", "web")
    place(world, "vps: [db, web]")
    assert "`home: []`" in up(world, status=1)
    assert world.take_events() == []


def test_an_unreachable_host_prevents_all_changes_unless_it_is_skipped(world: World) -> None:
    up(world)
    world.take_events()
    write(world.directory / "vps/off", "")
    assert "vps: cannot log in" in up(world, status=1)
    assert world.take_events() == []
    up(world, "--skip-host", "vps")
    assert world.take_events()[0] == "home: up db"


def test_a_run_that_has_failed_halfway_is_repeated_without_force(world: World) -> None:
    place(world, "home: [db], vps: [db, web]")
    world.update("vps", up_error="no such image")
    assert "weave: vps: cannot run docker compose up: no such image" in up(world, status=1)
    world.update("vps", up_error="")
    up(world)
    assert sorted(containers(world, "vps")) == ["db", "web"]


def test_a_writable_file_must_exist_on_the_host(world: World) -> None:
    place(world, "vps: [web]", "\nname: shop\nservices: {web: {image: web, volumes: ['./db.key:/key', './new:/new']}}")
    assert "add `:ro`" in up(world, status=1)
    write(world.directory / "vps/srv/weave/shop/db.key", "remote")
    up(world)
    assert (world.directory / "vps/srv/weave/shop/db.key").read_text() == "remote"


def test_only_an_external_network_that_weave_knows_is_created(world: World) -> None:
    place(world, "home: [db], vps: [web]", SERVICES + "networks: {default: {name: proxy, external: true}}")
    world.update("home", networks=[{"Name": "proxy", "Driver": "weave", "Internal": True}])
    assert "vps lacks the external network proxy" in up(world, status=1)
    world.update("home", weave_networks=[{"Name": "proxy", "Scope": "global", "Subnets": ["10.40.0.0/22"]}])
    up(world)
    assert "vps: network create --driver=weave --opt=subnet=own --internal -- proxy" in world.take_events()


def test_a_bridge_cannot_stand_in_for_a_network_of_several_hosts(world: World) -> None:
    world.update("home", networks=[{"Name": "shop_default", "Driver": "bridge", "Internal": False}])
    assert "shop_default on home is a bridge" in up(world, status=1)


@pytest.mark.parametrize("network", ["{driver: bridge}", "{external: true}"])
def test_services_of_different_hosts_need_more_than_a_common_bridge(world: World, network: str) -> None:
    def deploy(hosts: str, networks: str, status: int = 0) -> str:
        services = f"\nservices: {{web: &web {{image: i, networks: {networks}}}, db: *web}}"
        place(world, hosts, f"\nname: shop{services}\nnetworks: {{back: {network}}}")
        return up(world, "--dry-run", status=status)

    for host in ("home", "vps"):
        world.update(host, networks=[{"Name": "back", "Driver": "bridge", "Internal": False}])
    assert "db on home would not reach web on vps" in deploy("home: [db], vps: [web]", "[back]", status=1)
    deploy("home: [db], vps: [web]", "[back, default]")
    deploy("home: [db, web], vps: [db, web]", "[back]")


def test_an_unhealthy_dependency_stops_the_later_hosts(world: World) -> None:
    state = json.dumps({"Health": {"Status": "unhealthy"}})
    services = SERVICES.replace("[db]", "{db: {condition: service_healthy}}")
    place(
        world, "home: [db], vps: [web]", services.replace("image: db", f"image: db\n    labels: {{state: '{state}'}}")
    )
    assert "home: cannot wait for db (service_healthy): db is unhealthy" in up(world, status=1)
    assert world.take_events() == ["home: up db"]


def test_only_the_findings_of_this_project_fail_it(world: World) -> None:
    finding = {"State": "broken", "Code": "site-down", "Subject": "site", "Host": "vps", "Text": "502", "Seen": ""}
    world.update("home", findings=[finding, {**finding, "Container": {"ID": "other"}, "Affected": ["other"]}])
    assert "reports other problems" in up(world)
    web = containers(world, "vps")["web"]["Id"]
    own = [{**finding, "Container": {"ID": web}}, {**finding, "Text": "rejected", "Affected": ["other", web]}]
    world.update("home", findings=own)
    assert "BROKEN site on vps: 502 [site-down]\nhome: BROKEN site on vps: rejected" in up(world, status=1)


def test_a_container_that_is_still_starting_at_the_end_of_the_check_fails_the_project(world: World) -> None:
    state = json.dumps({"Health": {"Status": "starting"}})
    place(world, "vps: [web]", f"\nname: shop\nservices: {{web: {{image: web, labels: {{state: '{state}'}}}}}}")
    world.update("vps", findings=[{"State": "doubt", "Code": "still-starting", "Starting": True}])
    assert "does not work: vps: web is still starting" in up(world, status=1)


def test_other_commands_reach_one_host_with_their_arguments_input_and_status(world: World) -> None:
    arguments = ["exec", "-T", "db", "sh", "-c", " echo 'a b' ", "--help"]
    assert "is not deployed here" in world.weave("compose", "--host", "vps", "ps", status=1)
    up(world)
    output = json.loads(world.weave("compose", "--host", "home", *arguments, stdin=f"{PASSWORD}\ndump", status=7))
    assert (output["arguments"][-len(arguments) :], output["stdin"]) == (arguments, "dump")
    for refused in (["down", "-v"], ["--host", "vps", "down", "-v"], ["logs"]):
        world.weave("compose", *refused, status=2)


def test_a_terminal_gets_the_prompt_of_sudo_and_reaches_the_host(world: World) -> None:
    def type_password(prompt: bytes, *arguments: str) -> str:
        """Run weave on a terminal, and type the password at the prompt."""
        terminal, device = os.openpty()
        argv = ["setsid", "--ctty", sys.executable, "-m", "weave", "compose", *arguments]
        output = b""
        with subprocess.Popen(argv, stdin=device, stdout=device, stderr=device), open(terminal, "r+b", 0) as screen:
            os.close(device)
            while prompt not in output:
                output += screen.read(4096)
            screen.write(f"{PASSWORD}\n".encode())
            with suppress(OSError):  # EIO: the command has closed the terminal
                while chunk := screen.read(4096):
                    output += chunk
        assert PASSWORD not in output.decode()
        return output.decode()

    assert "shop is up" in type_password(b"Password of sudo on home: ", "up")
    assert '"stdin": "a terminal"' in type_password(b"password for anna: ", "--host", "home", "exec", "db", "sh")
