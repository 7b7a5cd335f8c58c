"""`weave provision` through a real sshd, with a stand-in for the release."""

import hashlib
import os
import signal

from tests.unit.deployer.conftest import NEEDS_HOSTS, PASSWORD, PROGRAMS, World, write
from weave.deployer.provision.plan import DEBIAN_ARCHITECTURES
from weave.lab.probes import wait_for

pytestmark = NEEDS_HOSTS
RANGE = ("--ipalloc-range", "10.32.0.0/12")


def write_release(world: World, version: str = "4.1.0") -> None:
    files = {
        "install.sh": f"#!/bin/sh\ncat > install <<'END'\n{PROGRAMS}END\nexec /usr/bin/python3 -IS install \"$@\"\n",
        f"weave_{version}_{os.uname().machine}.tar.gz": "archive",
        f"weave_{version}_{DEBIAN_ARCHITECTURES[os.uname().machine]}.deb": "package",
    }
    for name, text in files.items():
        write(world.project / "dist" / name, text)
    lines = (f"{hashlib.sha256(text.encode()).hexdigest()}  {name}\n" for name, text in files.items())
    write(world.project / "dist/SHA256SUMS", "".join(lines))


def test_new_hosts_join_the_first_and_a_second_run_changes_nothing(world: World) -> None:
    write_release(world)
    roots = [world.add_host("vps"), world.add_host("home", "anna")]
    assert "home: install weave 4.1.0 with --join vps.example" in world.weave(
        "provision", "--dry-run", *RANGE, "vps", "home", stdin=PASSWORD
    )
    assert world.take_events() == []
    output = world.weave("provision", *RANGE, "vps", "home", stdin=PASSWORD)
    assert sorted(world.take_events()) == [
        "home: install.sh --join vps.example",
        "vps: install.sh --ipalloc-range 10.32.0.0/12",
        "vps: weave check",
    ]
    assert (world.state("home")["network"], "token-of" in output) == ("vps", False)
    assert [list((root / "var/tmp").iterdir()) for root in roots] == [[], []]
    world.weave("provision", *RANGE, "vps", "home", stdin=PASSWORD)
    assert world.take_events() == ["vps: weave check"]


def test_new_hosts_install_their_packages_while_the_first_founds_the_network(world: World) -> None:
    write_release(world)
    slow = write(world.add_host("a") / "slow", "")
    roots = [world.add_host(name) for name in "bc"]
    with world.start("provision", *RANGE, *"abc") as process:
        wait_for(lambda: [(root / "opt/weave/bin/weave").exists() for root in roots], all, "b and c wait for a", 60)
        slow.unlink()
        output = process.communicate()[0]
    assert (process.returncode, [world.state(name)["network"] for name in "abc"]) == (0, ["a"] * 3), output


def test_no_host_joins_if_the_first_fails(world: World) -> None:
    write_release(world)
    for name in "ab":
        world.add_host(name)
    world.update("a", install_error="disk full")
    assert "weave: a: cannot upload and run install.sh: disk full" in world.weave("provision", *RANGE, *"ab", status=1)
    assert not world.state("b")["network"]
    world.update("a", install_error="")
    world.weave("provision", *RANGE, *"ab")
    assert world.state("b")["network"] == "a"


def test_members_are_upgraded_before_a_new_host_joins_them(world: World) -> None:
    write_release(world)
    world.add_host("new")
    world.add_host("old", version="4.0.0")
    world.weave("provision", "--join", "192.0.2.1:7000", "new", "old")
    assert world.take_events() == ["old: install.sh", "new: install.sh --join 192.0.2.1:7000", "old: weave check"]


def test_an_upgrade_stops_at_a_host_that_loses_its_peers_and_so_does_its_repetition(world: World) -> None:
    write_release(world)
    for name in "abc":
        world.add_host(name, version="4.0.0")
    world.update("b", failing_versions=["4.1.0"])
    assert "weave: b: cannot reach a, c within" in world.weave("provision", *"abc", status=1)
    assert "weave: a: cannot reach b within" in world.weave("provision", *"abc", status=1)
    assert world.take_events() == ["a: install.sh", "b: install.sh"]


def test_an_interrupted_run_finishes_its_host_and_the_repetition_does_the_rest(world: World) -> None:
    write_release(world)
    slow = write(world.add_host("a") / "slow", "")
    world.add_host("b")
    with world.start("provision", *RANGE, "a", "b") as process:
        wait_for((world.directory / "events").read_text, lambda text: text.count("\n") == 2, "no install.sh", 60)
        os.killpg(process.pid, signal.SIGINT)
        assert process.wait() == 1
    slow.unlink()
    wait_for(lambda: world.state("a")["network"], bool, "install.sh does not finish", 60)
    world.take_events()
    world.weave("provision", *RANGE, "a", "b")
    assert world.take_events() == ["b: install.sh --join a.example", "a: weave check"]


def test_a_failure_of_the_script_or_of_the_check_fails_the_command(world: World) -> None:
    write_release(world)
    world.add_host("a", version="4.0.0")
    world.update("a", install_error="disk full", findings=["broken"])
    assert "weave: a: cannot upload and run install.sh: disk full" in world.weave("provision", "a", status=1)
    world.update("a", install_error="")
    assert "`weave check` fails" in world.weave("provision", "a", status=1)


def test_nothing_changes_if_a_later_host_is_refused(world: World) -> None:
    write_release(world)
    world.add_host("a", version="4.0.0")
    world.add_host("other", version="4.0.0", network="second")
    world.add_host("newer", version="4.2.0rc1")
    world.add_host("older", version="3.1.0")
    world.add_host("container")
    world.update("container", has_router_container=True)
    write(world.add_host("off") / "off", "")
    refusals = {
        "other": "a and other belong to different networks",
        "newer": "the release 4.1.0 is lower",
        "older": "older runs weave 3.1.0",
        "container": "the router of container runs in a container",
        "off": "off: cannot log in",
    }
    for host, message in refusals.items():
        assert message in world.weave("provision", "a", host, status=1)
    write(world.project / "dist/install.sh", "damaged")
    assert "differs from SHA256SUMS" in world.weave("provision", "a", status=1)
    assert world.take_events() == []
