"""`weave compose` through a real sshd and the real Compose, with a stand-in for Docker's daemon."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest

from tests.unit.deployer.conftest import COMPOSE_5, NEEDS_HOSTS, PASSWORD, World, install_compose, write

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
FIRST_PLAN = """\
record release 1 as the target
home: pin db:latest
vps: pin web:latest
home: close /srv/weave to other users
home: deploy to /srv/weave/shop
home: upload release 1
vps: close /srv/weave to other users
vps: deploy to /srv/weave/shop
vps: upload release 1
record release 1 as uploaded
home: create db
vps: create web
home: wait for db
vps: wait for web
record release 1 as current
home: run weave check
record release 1 as good
"""
ADOPTED = r"/home/anna's $shop\test"


def place(world: World, hosts: str, services: str = SERVICES) -> None:
    write(world.project / "compose.yaml", f"x-weave: {{hosts: {{{hosts}}}}}{services}")


def compose(world: World, *arguments: str, status: int = 0) -> str:
    return world.weave("compose", *arguments, stdin=PASSWORD, status=status)


def up(world: World, *options: str, status: int = 0) -> str:
    return compose(world, "up", *options, status=status)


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
            "Name": f"/{service}",
            "Image": f"id-of-{service}",
            "Config": {"Labels": {**labels, "com.docker.compose.service": service}, "Image": service},
            "HostConfig": {},
            "RestartCount": 0,
            "Created": "2020-01-01T00:00:00Z",
            "Mounts": [mount],
            "State": {"Status": "running", "ExitCode": 0, "StartedAt": "2020-01-01T00:00:00Z"},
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
    world.add_host("home", "anna", version="4.0.0")
    world.add_host("vps", version="4.0.0")
    files = {".env": "DB_TOKEN='hush-$1'", "db.key": "hush-2", CONFIGURATION: "first", "data/.gitkeep": "stale"}
    for name, text in files.items():
        write(world.project / name, text)
    place(world, "home: [db], vps: [web]")


def test_each_host_gets_only_its_own_services_and_secrets(world: World) -> None:
    assert up(world, "--dry-run") == FIRST_PLAN
    assert (world.take_events(), read_tree(world.directory / "home/srv")) == ([], {})
    up(world)
    assert world.take_events() == ["home: up db", "vps: up web", "home: weave check --wait 1s --json"]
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
    up(world)
    write(world.project / CONFIGURATION, "second")
    assert {"home: no change", "vps: recreate web (mount changed)"} <= set(up(world).splitlines())
    world.take_events()
    write(world.project / "db.key", "hush-3")
    assert {"home: recreate db (secret changed)", "vps: no change"} <= set(up(world).splitlines())
    assert world.take_events()[:-1] == ["home: up db"]
    assert "home: recreate db (secret changed)" in compose(world, "rollback")
    assert "hush-2" in read_tree(world.directory / "home/srv").values()


def test_an_unchanged_project_needs_two_commands_on_each_host(world: World, tmp_path: Path) -> None:
    place(world, "vps: [db, web]")
    up(world)
    ssh = tmp_path / "bin/ssh"
    write(ssh, ssh.read_text().replace("exec", f'echo "$1" >> {tmp_path}/calls; exec'), 0o755)
    assert up(world) == "vps: no change\nshop is up\n"
    assert (tmp_path / "calls").read_text().split() == ["-G", "-N", "-T", "-T"]


def test_the_number_of_commands_does_not_grow_with_the_copied_files(world: World, tmp_path: Path) -> None:
    ssh, counts = tmp_path / "bin/ssh", []
    write(ssh, ssh.read_text().replace("exec", f"echo >> {tmp_path}/calls; exec"), 0o755)
    for count in (1, 10):
        mounts = [f"./{write(world.project / str(number), '').name}:/{number}:ro" for number in range(count)]
        place(world, "vps: [web]", f"\nname: shop\nservices: {{web: {{image: web, volumes: {mounts}}}}}")
        calls = write(tmp_path / "calls", "")
        up(world, "--dry-run")
        counts.append(len(calls.read_text()))
    assert counts[0] == counts[1]


def test_an_interrupted_step_finishes_and_keeps_the_lock(world: World) -> None:
    place(world, "vps: [db, web]")
    slow = write(world.directory / "vps/slow", "")
    with world.start("compose", "up") as first:
        while "vps: up db" not in (world.directory / "events").read_text():
            assert first.poll() is None
            time.sleep(0.05)
        os.killpg(first.pid, signal.SIGINT)
        first.communicate()
    with world.start("compose", "up") as second:
        assert f"pid {first.pid}," in second.stdout.readline()
        slow.unlink()
        assert "vps: wait for db\nvps: create web" in second.communicate()[0]
    assert (second.returncode, sorted(containers(world, "vps"))) == (0, ["db", "web"])


def test_a_failed_container_shows_its_log_and_gives_way_to_the_previous_release(world: World) -> None:
    up(world)
    place(world, "home: [db], vps: [web]", with_state("web", Status="exited", ExitCode=3))
    output = up(world, status=1)
    assert "vps: shop-web-1 | the last words" in output
    assert "web has exited with status 3. vps runs the previous release of web again" in output
    assert containers(world, "vps")["web"]["State"]["Status"] == "running"


def test_history_names_the_author_the_commit_and_the_outcome(world: World) -> None:
    def git(*arguments: str) -> str:
        return subprocess.check_output(["git", "-c", "user.name=a", "-c", "user.email=a@b", *arguments], text=True)

    place(world, "vps: [db, web]")
    git("init", "-q"), git("add", "."), git("commit", "-qm", "First")
    up(world)
    write(world.project / "db.key", "changed")
    up(world)
    compose(world, "rollback")
    commit, stamp = git("rev-parse", "--short", "HEAD").strip(), r"\d{4}-\S+ \S+ \S+@\S+"
    assert [re.sub(stamp, "*", " ".join(row.split())) for row in compose(world, "history").splitlines()[1:]] == [
        f"1 * {commit} up db,web good yes",
        f"2 * {commit}-dirty up db rejected yes",
        f"3 * {commit} rollback to 1 db good yes",
    ]


def test_a_copy_that_a_power_cut_has_emptied_is_repaired_and_never_rolled_back_to(world: World) -> None:
    def empty_secret() -> Path:
        (path,) = (path for path in files.iterdir() if path.is_file() and path.read_text() == "hush-2")
        path.write_text("")
        return path

    files = world.directory / "vps/srv/weave/shop/.weave/files"
    place(world, "vps: [db, web]")
    up(world)
    secret = empty_secret()
    (files.with_name("releases") / "1/manifest.json").write_text("")
    up(world)
    assert secret.read_text() == "hush-2"
    write(world.project / "db.key", "changed")
    up(world)
    empty_secret()
    assert "vps has missing or damaged copies" in compose(world, "rollback", status=1)


def test_an_up_closes_an_open_project_and_a_vacated_host_keeps_no_secret(world: World) -> None:
    parent = world.directory / "vps/srv/weave"
    place(world, "vps: [db, web]")
    up(world)
    parent.chmod(0o755)
    world.update("vps", docker_root="/var/lib/docker/100000.100001")
    assert "no change" in up(world)
    assert (parent.stat().st_mode & 0o777, parent.stat().st_gid) == (0o710, 100001)
    assert (parent / "shop").stat().st_mode & 0o777 == 0o755
    place(world, "home: [db, web], vps: []")
    up(world, "--force")
    assert "hush" not in str(read_tree(parent))


def with_state(service: str, **state: object) -> str:
    return SERVICES.replace(f"image: {service}", f"image: {service}\n    labels: {{state: '{json.dumps(state)}'}}")


def test_ps_and_logs_show_all_hosts_that_are_on(world: World) -> None:
    up(world)
    lines = [(line.split()[0], line[-1]) for line in compose(world, "logs").splitlines()]
    assert lines == [("home:", "1"), ("vps:", "2"), ("home:", "3")]
    assert compose(world, "logs", "web") == "vps: web-1  | line 2\n"
    assert compose(world, "logs", "-t", "web") == "vps: web-1  | 2020-01-01T00:00:02Z line 2\n"
    write(world.directory / "home/off", "")
    *_, error, _, row = compose(world, "ps").splitlines()
    assert "home: cannot log in" in error
    assert re.fullmatch(r"vps +web +shop-web-1 +running +- +web:latest\.weave\.shop\.[0-9a-f]{16} +1", row)


def test_an_adopted_project_keeps_its_directory_and_its_unlisted_services_even_after_down(world: World) -> None:
    directory = start_by_hand(world, "home", "db", "backup", "removed")
    before = read_tree(directory)
    up(world)
    assert sorted(containers(world, "home")) == ["backup", "db"]
    assert containers(world, "home")["backup"]["Id"] == "backup"
    world.take_events()
    world.weave("compose", "down", stdin=PASSWORD)
    assert (world.take_events(), "hush" in str(read_tree(directory))) == (["vps: stop web", "home: stop db"], False)
    world.update("home", containers=[])
    up(world)
    assert containers(world, "home")["db"]["Mounts"][0]["Source"] == f"{ADOPTED}/data"
    assert {name: text for name, text in read_tree(directory).items() if not name.startswith(".weave/")} == before


def test_the_operator_remembers_the_data_of_a_rebuilt_host(world: World) -> None:
    place(world, "vps: [db, web]")
    up(world)
    world.update("vps", containers=[])
    (world.directory / "vps/srv/weave").rename(world.directory / "vps/srv/lost")
    assert "db has had data in /srv/weave/shop/data on vps, which is now missing" in up(world, status=1)
    up(world, "--force", "db")
    assert list(containers(world, "vps")) == ["db"]


def test_an_adopted_directory_stays_the_mount_and_gets_the_edits_of_the_operator(world: World) -> None:
    own, on_host = (root / CONFIGURATION for root in (world.project, start_by_hand(world, "vps", "web", data="/run/a")))
    place(world, "vps: [web]", SERVICES.partition("  db:")[0].replace("depends_on: [db]", ""))
    write(on_host, "edited on the host")
    assert "$conf/a b would not reach web" in up(world, status=1)
    write(on_host, "first")
    up(world)
    assert containers(world, "vps")["web"]["Mounts"][0]["Source"] == f"{ADOPTED}/{Path(CONFIGURATION).parent}"

    write(on_host, "renewed")
    write(on_host.with_name("photo"), "only on the host")
    write(own.parent / "new/page", "added")
    own.with_name("link").symlink_to("new/page")
    up(world)
    expected = {"a b": "renewed", "photo": "only on the host", "new/page": "added", "link": "added"}
    assert (read_tree(on_host.parent), on_host.with_name("link").is_symlink()) == (expected, True)
    own.unlink()
    assert "web would still have ./-it's" in up(world, status=1)


def test_a_failed_service_gets_its_adopted_file_back(world: World) -> None:
    services = "\nname: shop\nservices: {web: {image: web, volumes: ['./db.key:/key:ro'], labels: {state: '%s'}}}"
    on_host = write(world.directory / "vps/srv/weave/shop/db.key", "hush-2")
    place(world, "vps: [web]", services % "{}")
    up(world)
    write(world.project / "db.key", "wrong")
    place(world, "vps: [web]", services % '{"Status": "exited", "ExitCode": 1}')
    assert "vps runs the previous release of web again" in up(world, status=1)
    assert on_host.read_text() == "hush-2"


def test_the_data_of_a_removed_writer_stays_the_mount(world: World) -> None:
    services = "\nname: shop\nservices:\n  web: {image: web, volumes: ['./data:/www:ro']}\n"
    write(world.directory / "vps/srv/weave/shop/data/page", "of the writer")
    place(world, "vps: [web, db]", services + "  db: {image: db, volumes: ['./data:/data']}")
    up(world)
    place(world, "vps: [web]", services)
    up(world)
    assert containers(world, "vps")["web"]["Mounts"][0]["Source"] == "/srv/weave/shop/data"


def test_a_copy_gives_way_to_the_path_of_the_host_only_with_force(world: World) -> None:
    up(world)
    shutil.rmtree((world.project / CONFIGURATION).parent)
    assert "$conf, which is missing" in up(world, status=1)


def test_an_emptied_directory_counts_as_lost_until_the_start_is_forced(world: World) -> None:
    place(world, "vps: [db]", "\nname: shop\nservices: {db: {image: db, volumes: ['/srv/usb:/data']}}")
    up(world)
    rows = write(world.directory / "vps/srv/usb/rows", "")
    compose(world, "down")
    rows.unlink()
    assert "db has had data in /srv/usb on vps, which is now empty" in up(world, status=1)
    up(world, "--force")
    world.update("vps", containers=[])
    up(world)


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
    write(world.project / "db.key", "changed")
    assert "vps: cannot log in" in up(world, status=1)
    assert world.take_events() == []
    up(world, "--skip-host", "vps")
    assert world.take_events()[0] == "home: up db"


def test_an_unused_host_that_is_off_prevents_no_change(world: World) -> None:
    place(world, "vps: [db, web], home: []")
    up(world)
    write(world.directory / "home/off", "")
    write(world.project / "db.key", "changed")
    assert "vps: recreate db (secret changed)" in up(world)


def test_a_run_that_has_failed_halfway_is_repeated_without_force(world: World) -> None:
    place(world, "home: [db], vps: [db, web]")
    world.update("vps", missing_images=["web"])
    assert "weave: vps: cannot pull web:latest: no such image" in up(world, status=1)
    assert world.take_events() == ["vps: pull web:latest"]
    world.update("vps", missing_images=[], up_error="port is in use")
    assert "weave: vps: cannot start db: port is in use" in up(world, status=1)
    world.update("vps", up_error="")
    up(world)
    assert sorted(containers(world, "vps")) == ["db", "web"]


def test_an_edited_writable_file_is_sent_unless_the_host_has_changed_it(world: World) -> None:
    place(world, "vps: [web]", "\nname: shop\nservices: {web: {image: web, volumes: ['./db.key:/key']}}")
    on_host = world.directory / "vps/srv/weave/shop/db.key"
    up(world)
    write(world.project / "db.key", "edited")
    assert "recreate web (./db.key changed)" in up(world)
    assert on_host.read_text() == "edited"
    on_host.write_text("written by web")
    up(world)
    write(world.project / "db.key", "edited again")
    assert "your ./db.key would not reach web" in up(world, status=1)
    up(world, "--force")
    assert ("no change" in up(world), on_host.read_text()) == (True, "written by web")


def test_an_ignored_option_is_named(world: World) -> None:
    place(world, "vps: [web]", "\nname: shop\nservices: {web: {image: web, deploy: {update_config: {delay: 9s}}}}")
    assert "services.web.deploy.update_config.delay is ignored" in up(world, "--dry-run")


def test_a_writable_directory_with_files_starts_empty_only_with_force(world: World) -> None:
    write(world.project / "data/settings", "")
    assert "db would start with an empty /srv/weave/shop/data on home" in up(world, status=1)


def test_a_host_that_rejects_its_file_prevents_all_changes(world: World, tmp_path: Path) -> None:
    install_compose(tmp_path, COMPOSE_5)
    services = SERVICES.replace("image: web", "image: web\n    use_api_socket: true")
    place(world, "home: [db], vps: [web]", services)
    assert "vps: cannot load the Compose file" in up(world, status=1)
    assert (world.take_events(), read_tree(world.directory / "home/srv")) == ([], {})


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


def test_a_dependency_that_cannot_become_healthy_stops_the_later_hosts(world: World) -> None:
    place(world, "vps: [web], home: [db]", SERVICES.replace("[db]", "{db: {condition: service_healthy}}"))
    assert "home: db has no health check" in up(world, status=1)
    assert world.take_events() == ["home: up db"]


def test_the_restart_loop_of_another_project_delays_nothing(world: World) -> None:
    looping = {"State": "BROKEN", "Starting": True, "Container": {"ID": "other"}}
    world.update("home", findings=[looping])
    up(world)
    assert [event for event in world.take_events() if "weave check" in event] == ["home: weave check --wait 1s --json"]


def test_only_the_findings_of_this_project_fail_it(world: World) -> None:
    finding = {"State": "broken", "Code": "site-down", "Subject": "site", "Host": "vps", "Text": "502", "Seen": ""}
    world.update("home", findings=[finding, {**finding, "Container": {"ID": "other"}, "Affected": ["other"]}])
    assert "reports other problems" in up(world)
    web = containers(world, "vps")["web"]["Id"]
    own = [{**finding, "Container": {"ID": web}}, {**finding, "Text": "rejected", "Affected": ["other", web]}]
    world.update("home", findings=own)
    assert "BROKEN site on vps: 502 [site-down]\nhome: BROKEN site on vps: rejected" in up(world, status=1)
    world.update("home", quote="  log: FATAL")
    assert "home: rejected\nhome:   log: FATAL" in up(world, status=1)


def test_other_commands_reach_one_host_with_their_arguments_input_and_status(world: World) -> None:
    arguments = ["exec", "-T", "db", "sh", "-c", " echo 'a b' ", "--help"]
    assert "is not deployed here" in world.weave("compose", "--host", "vps", "ps", status=1)
    up(world)
    output = json.loads(world.weave("compose", "--host", "home", *arguments, stdin=f"{PASSWORD}\ndump", status=7))
    assert (output["arguments"][-len(arguments) :], output["stdin"]) == (arguments, "dump")
    assert json.loads(compose(world, *arguments, status=7))["arguments"][-len(arguments) :] == arguments
    for refused in (["down", "-v", "--skip-host", "vps"], ["--host", "vps", "down", "-v"], ["top"]):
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
