"""`weave lab` without CAP_SYS_ADMIN: separate commands share one lab in a user namespace."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.world import LAB
from tests.scripts import read_script
from weave.lab.lab import all_labs, temporary_lab
from weave.lab.names import UNDERLAY
from weave.lab.probes import wait_for
from weave.net.sleeve.io.tap import has_tap

pytestmark = LAB
UNPRIVILEGED = ("setpriv", "--bounding-set=-sys_admin,-net_admin", "--inh-caps=-all")
START_PROXY = read_script("router/start_http_proxy")


def weave(*words: str, prefix: tuple[str, ...] = ()) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [*prefix, *UNPRIVILEGED, sys.executable, "-m", "weave", *words],
        capture_output=True,
        text=True,
        timeout=90,
        check=False,
    )


@pytest.fixture
def name() -> Iterator[str]:
    probe = subprocess.run([*UNPRIVILEGED, "unshare", "-Ur", "true"], capture_output=True, text=True, check=False)
    if probe.returncode:
        pytest.skip(f"the system forbids user namespaces: {probe.stderr.strip()}")
    with temporary_lab("rootless") as reserved:
        yield reserved.name
        weave("lab", "--lab", reserved.name, "down")


def test_separate_commands_share_a_rootless_lab(name: str) -> None:
    def lab(*words: str) -> str:
        done = weave("lab", "--lab", name, *words)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def until_ok(*ends: str) -> None:
        wait_for(
            lambda: weave("lab", "--lab", name, "exec", "h1", "--", "weave", "check", *ends).returncode,
            lambda status: status == 0,
            "weave check reports a fault",
            60,
        )

    lab("up", "2", "--password=secret", *([] if has_tap() else [f"--trusted-subnets={UNDERLAY}"]))
    lab("run", "h1", "web")
    lab("run", "h2", "client")
    assert "1 received" in lab("exec", "client", "--", "ping", "-c1", "-w10", "web")
    assert weave("lab", "--lab", name, "exec", "h1", "--", "sh", "-c", "exit 7").returncode == 7
    until_ok("web", "client")  # h1 may not know the client yet
    lab("exec", "web", "--", "sh", "-c", '"$0" -IS -m http.server 80 </dev/null >/dev/null 2>&1 &', sys.executable)
    lab("exec", "h1", "--", "weave", "service", "add", "shop", "80", "--of=web", "--check=none")
    until_ok()
    added = weave(
        "lab",
        "--lab",
        name,
        "exec",
        "h1",
        "--",
        "weave",
        "service",
        "add",
        "web",
        "80",
        f"--external-ip={UNDERLAY[201]}",
    )
    assert added.returncode == 0 or "start the lab with sudo" in added.stderr  # depends on the kernel version
    assert name not in all_labs(), "the lab is visible outside of its namespaces"
    lab("down")
    assert lab("ls") == ""


@pytest.mark.needs("haproxy")
@pytest.mark.usefixtures("name")
def test_haproxy_is_confined_with_a_single_uid(tmp_path: Path) -> None:
    done = subprocess.run(
        [
            *UNPRIVILEGED,
            "unshare",
            "-Urnpf",
            "--mount-proc",
            "--kill-child",
            sys.executable,
            "-c",
            START_PROXY,
            str(tmp_path),
        ],
        capture_output=True,
        text=True,
        timeout=90,
        check=False,
    )
    assert done.stdout.startswith("[] "), done.stderr
    assert "CapPrm:\t0000000000042000" in done.stdout, "CAP_NET_RAW and CAP_SYS_CHROOT"


def test_a_failed_up_leaves_no_process(name: str) -> None:
    assert weave("lab", "--lab", name, "up", "1", "--vxlan-port", "0").returncode == 1
    script = f"from weave.lab import userns; assert not userns.remove_rootless_labs({name!r})"
    subprocess.run([sys.executable, "-c", script], check=True)


@pytest.mark.parametrize("words", [("demo",), ("lab", "--lab", "forbidden", "up")])
@pytest.mark.usefixtures("name")
def test_forbidden_user_namespaces_are_reported_with_the_fix(words: tuple[str, ...]) -> None:
    # the limit is set in a user namespace of the test, so the machine's own limit does not change
    forbid = ("unshare", "-Ur", "sh", "-c", 'echo 0 > /proc/sys/user/max_user_namespaces && exec "$@"', "sh")
    done = weave(*words, prefix=forbid)
    assert done.returncode == 1
    assert "`sudo sysctl -w user.max_user_namespaces=15000`" in done.stderr
    assert done.stderr.count("\n") == 1
