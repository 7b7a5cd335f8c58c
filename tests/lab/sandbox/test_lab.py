"""`weave lab`: the sandbox that the README promises, command by command; and what a crashed run leaves."""

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.lab.world import LAB
from tests.scripts import read_script
from weave.lab import kernel
from weave.lab.lab import Lab, all_labs, temporary_lab
from weave.lab.names import UNDERLAY, namespace
from weave.lab.state import lab_directory

pytestmark = LAB
CRASH = read_script("router/crash_with_lab")


def weave_lab(name: str, *words: str, status: int = 0) -> str:
    """Run `weave lab` and return what it printed, on standard error where it must fail."""
    done = subprocess.run(
        [sys.executable, "-m", "weave", "lab", "--lab", name, *words],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == status, f"{words}: {done.stderr or done.stdout}"
    return done.stderr if status else done.stdout


def check_the_commands_of_the_readme_work(name: str) -> None:
    assert weave_lab(name, "up", "2", "--password", "secret", "--trusted-subnets", str(UNDERLAY)).strip() == "h1 h2 up"
    assert weave_lab(name, "up", "2").strip() == "2 hosts are up already"
    web = weave_lab(name, "run", "h1", "web").strip()
    weave_lab(name, "run", "h2", "client")
    assert "1 received" in weave_lab(name, "exec", "client", "--", "ping", "-c", "1", "web")
    assert "Service: router" in weave_lab(name, "exec", "h1", "--", "weave", "status")
    rows = json.loads(weave_lab(name, "ls", "--json"))
    assert [(row["name"], row["containers"]) for row in rows] == [("h1", ["web"]), ("h2", ["client"])]
    assert web in weave_lab(name, "exec", "h2", "--", "weave", "status", "dns")
    assert "secret" not in weave_lab(name, "logs", "h1")


def check_a_router_is_killed_and_started(name: str) -> None:
    weave_lab(name, "kill", "h2")
    assert "stopped" in weave_lab(name, "ls")
    assert f"weave lab --lab {name} start h2" in weave_lab(name, "kill", "h2", status=1)
    weave_lab(name, "start", "h2")
    assert "stopped" not in weave_lab(name, "ls")


def check_the_underlay_is_partitioned_and_heals(name: str) -> None:
    ping = ["exec", "h1", "--", "ping", "-c", "1", "-W", "1", str(UNDERLAY.network_address + 2)]
    weave_lab(name, "cut", "h1", "h2")
    weave_lab(name, *ping, status=1)
    weave_lab(name, "heal")
    assert "1 received" in weave_lab(name, *ping)


def check_unknown_and_invalid_names_are_reported_in_one_line(name: str) -> None:
    for words, complaint in (
        (("run", "h9", "web"), "no host h9"),
        (("run", "h1", "Web"), "not a valid container name"),
        (("exec", "absent", "--", "true"), "no host or container absent"),
        (("run", "h1", "web"), "in this lab already"),
    ):
        stderr = weave_lab(name, *words, status=1)
        assert complaint in stderr
        assert stderr.count("\n") == 1


def check_run_passes_options_to_weave_attach(name: str) -> None:
    options = ["--default-route", "--interface", "eth7", "--mtu", "1300", "--label", "app=db", "-h", "pool"]
    assert weave_lab(name, "run", "h1", "db", "10.32.0.77/12", *options).strip() == "10.32.0.77"
    assert "dev eth7" in weave_lab(name, "exec", "db", "--", "ip", "route", "show", "default")
    for dns_name in ("db", "pool"):
        assert weave_lab(name, "exec", "h1", "--", "weave", "dns-lookup", dns_name).strip() == "10.32.0.77"
    weave_lab(name, "rm", "db")


def check_a_reboot_loses_kernel_state_and_keeps_the_identity(name: str) -> None:
    peer = Lab(name).report("h1")["Router"]["Name"]
    weave_lab(name, "exec", "h1", "--", "nft", "add", "table", "inet", "marker")
    (Lab(name).socket("h1").parent / "marker").touch()
    weave_lab(name, "reboot", "h1")
    assert "marker" not in weave_lab(name, "exec", "h1", "--", "nft", "list", "tables")
    assert not (Lab(name).socket("h1").parent / "marker").exists()
    assert kernel.namespaces(namespace(name, "h1")) == [namespace(name, "h1")]
    assert [host.containers for host in Lab(name).hosts()] == [(), ("client",)]
    assert Lab(name).report("h1")["Router"]["Name"] == peer


def check_down_leaves_nothing(name: str) -> None:
    weave_lab(name, "rm", "client")
    assert namespace(name, "h2", "client") not in kernel.namespaces("")
    weave_lab(name, "down")
    assert name not in all_labs()
    assert not lab_directory(name).exists()


def test_a_lab_from_up_to_down() -> None:
    """Each step uses the hosts and containers that the earlier steps have left."""
    with temporary_lab("sandbox") as lab:
        check_the_commands_of_the_readme_work(lab.name)
        check_a_router_is_killed_and_started(lab.name)
        check_the_underlay_is_partitioned_and_heals(lab.name)
        check_unknown_and_invalid_names_are_reported_in_one_line(lab.name)
        check_run_passes_options_to_weave_attach(lab.name)
        check_a_reboot_loses_kernel_state_and_keeps_the_identity(lab.name)
        check_down_leaves_nothing(lab.name)


def test_labs_with_a_common_name_prefix_are_isolated() -> None:
    with temporary_lab("alike") as one, temporary_lab("alike") as two:
        assert one.name != two.name
        for lab in (one, two):
            lab.up(1, options=("--no-dns",))
        one.down()
        assert two.report("h1")["Ready"]


def test_the_next_run_removes_a_crashed_lab() -> None:
    done = subprocess.run([sys.executable, "-c", CRASH], capture_output=True, text=True, timeout=60, check=False)
    left = done.stdout.strip()
    assert left in all_labs()
    with temporary_lab("crash") as lab:
        assert lab.name == left
        assert lab.hosts() == []
        assert not [netns for netns in kernel.namespaces("") if netns.startswith(namespace(left, "h"))]
    assert left not in all_labs()


@pytest.mark.exhaustive
def test_a_failed_up_is_rolled_back() -> None:
    with temporary_lab("failing") as lab:
        stderr = weave_lab(lab.name, "up", "2", "--vxlan-port", "0", status=1)
        assert "the router of h1 exited: weave router: --vxlan-port 0 should be a port" in stderr
        assert lab.name not in all_labs()
        weave_lab(lab.name, "up", "1")
        weave_lab(lab.name, "up", "2", "--vxlan-port", "0", status=1)
        assert [host.name for host in lab.hosts()] == ["h1"]
        assert kernel.namespaces(namespace(lab.name, "h2")) == []


def test_devices_are_listed_while_the_kernel_removes_the_veths_of_deleted_containers() -> None:
    with temporary_lab("vanishing") as lab:
        host, containers = namespace(lab.name, "h1"), [namespace(lab.name, "h1", f"c{number}") for number in range(24)]
        for netns in (host, *containers):
            kernel.add_namespace(netns)
        veths = (f"link add veth{number} type veth peer eth0 netns {name}\n" for number, name in enumerate(containers))
        kernel.run("ip", "-n", host, "-batch", "-", stdin="".join(veths))
        with ThreadPoolExecutor(1) as pool:
            deletions = [pool.submit(kernel.run, "ip", "netns", "delete", netns) for netns in containers]
            while not deletions[-1].done():
                assert "lo" in kernel.list_interfaces(host)
