"""Debian's ufw and firewalld on a host of the lab, started before and after its router, reloaded and flushed.

    h1   router, the firewall; a, a2          h2   router; b, mail, and the host itself as an external client

Each firewall runs in the network namespace of h1 with its own copy of the configuration, and so does firewalld's bus.
`podman` is one that does nothing: the machine's own has nothing to do with this lab.
"""

import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.services.egress_probes import OUTSIDE as MACHINE
from tests.lab.services.egress_probes import Probe, probing
from tests.lab.traffic import OUTSIDE, talking
from tests.lab.world import LAB, TRUSTED, World, fresh
from tests.programs import package_file
from tests.scripts import read_script
from weave.defaults import RESET_ERROR_NAME
from weave.lab import kernel, probes
from weave.lab.lab import ETC_NETNS
from weave.lab.names import SWITCH, namespace, underlay_address
from weave.lab.state import load

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.needs("ufw", "firewalld", "firewall-cmd", "dbus-daemon")]
BUS = """<busconfig><type>system</type><listen>unix:path={path}</listen><auth>EXTERNAL</auth><policy context="default">
<allow user="*"/><allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/>
<allow eavesdrop="true"/></policy></busconfig>"""
STARTED_S = 60.0
H1 = str(underlay_address(1))
ETC_FIREWALLD = Path("/etc/firewalld")


class Ufw:
    """ufw as Debian ships it: it drops what comes in and what is forwarded."""

    def __init__(self, net: World, _place: Path) -> None:
        self._net = net

    def start(self) -> None:
        self._net.inside("h1", "ufw", "--force", "enable")

    def reload(self) -> None:
        self._net.inside("h1", "ufw", "reload")

    def restore(self) -> None:
        self.reload()

    def close(self) -> None:
        """Nothing of it runs."""

    def rules(self) -> str:
        return self._net.inside("h1", "nft", "list", "ruleset")


class RejectingUfw(Ufw):
    """ufw configured to reject, which it does in a chain of its own."""

    def start(self) -> None:
        self._net.inside("h1", "ufw", "--force", "enable")
        for direction in ("incoming", "routed"):
            self._net.inside("h1", "ufw", "default", "reject", direction)


class Firewalld:
    """firewalld as Debian ships it, with a bus of its own."""

    def __init__(self, net: World, place: Path) -> None:
        self._net = net
        config = place / "bus.conf"
        config.write_text(BUS.format(path=place / "bus"))
        self._processes = [subprocess.Popen(["dbus-daemon", f"--config-file={config}", "--nofork", "--nopidfile"])]

    def start(self) -> None:
        netns = namespace(self._net.lab.name, "h1")
        self._processes.append(
            subprocess.Popen(
                kernel.inside(
                    netns, "firewalld", "--nofork", "--nopid", f"--default-config={package_file('/usr/lib/firewalld')}"
                )
            )
        )
        self._net.until(
            lambda: self._net.lab.execute("h1", "firewall-cmd", "--state").stdout,
            bool,
            "firewalld does not answer",
            STARTED_S,
        )

    def reload(self) -> None:
        self._net.inside("h1", "firewall-cmd", "--reload")

    def restore(self) -> None:
        """Restart the firewall: a reload does not restore deleted rules."""
        self._end(self._processes.pop())
        self.start()

    def close(self) -> None:
        for process in reversed(self._processes):
            self._end(process)

    def _end(self, process: subprocess.Popen[bytes]) -> None:
        process.terminate()
        process.wait(STARTED_S)

    def rules(self) -> str:
        files = (ETC_NETNS / namespace(self._net.lab.name, "h1") / "firewalld").rglob("*.xml")
        table = self._net.inside("h1", "nft", "list", "table", "inet", "firewalld")
        return table + "".join(file.name for file in files)


Firewall = Ufw | Firewalld


@pytest.fixture(scope="module", autouse=True)
def mount_point() -> Iterator[None]:
    """Provide /etc/firewalld, which `ip netns exec` mounts over. A machine with an unpacked firewalld has none."""
    if ETC_FIREWALLD.exists():
        yield
        return
    ETC_FIREWALLD.mkdir()
    yield
    ETC_FIREWALLD.rmdir()


@pytest.fixture
def net(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    """Two hosts; containers' frames pass the firewall of h1."""
    monkeypatch.setenv("DBUS_SYSTEM_BUS_ADDRESS", f"unix:path={tmp_path}/bus")
    (tmp_path / "podman").write_text("#!/bin/sh\n")
    (tmp_path / "podman").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    with fresh("firewalls") as made:
        etc = ETC_NETNS / namespace(made.lab.name, "h1")
        for name in ("ufw", "default"):
            shutil.copytree(Path("/etc") / name, etc / name, symlinks=True)
        shutil.copytree(package_file(str(ETC_FIREWALLD)), etc / "firewalld", symlinks=True)
        made.lab.up(2, options=TRUSTED)
        for host, name in (("h1", "a"), ("h1", "a2"), ("h2", "b")):
            made.container(host, name)
        made.inside("h1", "sysctl", "-qw", "net.bridge.bridge-nf-call-iptables=1")
        made.agreed("h1", "h2")
        yield made


@pytest.fixture(params=[Ufw, RejectingUfw, Firewalld])
def firewall(request: pytest.FixtureRequest, net: World, tmp_path: Path) -> Iterator[Firewall]:
    made = request.param(net, tmp_path)
    try:
        yield made
    finally:
        made.close()


def resolves(net: World) -> bool:
    """Say whether `a` gets an answer from the name server on its host."""
    return bool(net.lab.execute("a", "dig", "+short", "+tries=1", "+time=1", "b.weave.local.").stdout.strip())


@pytest.fixture
def outside(net: World) -> Iterator[Probe]:
    """Let h1 publish a port of `b`, which has no default route, and masquerade `mail`."""
    net.container("h2", "mail", "--default-route", "--label=app=mail")
    server = (sys.executable, "-ISc", read_script("tcp/client_address_server"))
    with probing(net) as machine, probes.run_in_background(net.lab, "b", *server):
        net.weave("h1", "service", "add", "published", "25:7000", "--of=b", "--publish=h1")
        net.weave("h1", "egress", "add", "--via=h1", "--from=label:app=mail")
        yield machine


def is_published(net: World) -> bool:
    """Return whether a machine without weave reaches `b` at the address of h1, and `b` sees that machine's IP."""
    client = (sys.executable, "-ISc", read_script("tcp/read_once"), H1, "25")
    command = kernel.inside(namespace(net.lab.name, SWITCH), *client)
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip() == str(MACHINE)


def works(net: World, outside: Probe) -> bool:
    """Return whether traffic that a firewall blocks by default passes: containers, DNS, egress, a published port."""
    uses_h1 = is_published(net) and outside.sees("mail") == H1
    return net.reaches("a", "a2") and net.reaches("b", "a") and resolves(net) and net.reaches("a", OUTSIDE) and uses_h1


def reset(net: World) -> None:
    """Run `weave reset` on h1, and wait for the router's exit.

    The command waits for 15 s. On a busy machine, the router needs longer to remove weave from firewalld.
    """
    router = load(net.lab.name).hosts["h1"].router
    assert router is not None
    done = net.lab.execute("h1", "weave", "reset", "--force", timeout=STARTED_S)
    assert done.returncode == 0 or "the router is still running" in done.stderr, done.stderr
    net.until(lambda: router.has_exited, bool, "the router does not exit", STARTED_S)
    assert not net.lab.socket("h1").with_name(RESET_ERROR_NAME).exists()


@pytest.mark.timeout(360)  # firewalld starts twice and reloads several times, each for seconds of CPU time
def test_containers_have_connectivity_with_every_host_firewall(net: World, outside: Probe, firewall: Firewall) -> None:
    net.inside("a", "ip", "route", "add", "default", "via", net.weave("h1", "expose").strip())
    with talking(net, "a2", "b"):
        with talking(net, OUTSIDE):
            firewall.start()
            net.until(
                lambda: works(net, outside), bool, "the firewall started after the router blocks containers", STARTED_S
            )
            firewall.reload()
            net.until(lambda: works(net, outside), bool, "the firewall was reloaded and blocks containers", STARTED_S)
        net.inside("h1", "nft", "flush", "ruleset")  # address translation too, which connections to the outside need
        firewall.restore()
        net.until(lambda: works(net, outside), bool, "the firewall was flushed and blocks containers", STARTED_S)
    net.lab.kill("h1")
    net.lab.kill("h2")
    net.lab.start("h2")
    net.lab.start("h1")
    net.connected("h1", "h2")
    net.until(lambda: works(net, outside), bool, "the firewall started before the router blocks containers", STARTED_S)
    assert "weave" in firewall.rules().lower()
    reset(net)
    assert "weave" not in firewall.rules().lower()
