"""Faults give one message and one all-clear at an HTTPS receiver on the internet, and routine work gives none.

The hold time is real here, so CI runs only the first test. tests/sim/test_notify.py has the long outages.
"""

import json
import re
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any

import pytest

import weave
from tests.lab.wan.network import HOSTS, Wan, script
from tests.lab.wan.underlay import INTERNET_IP, SITE_PUBLIC_IPS, VPS_PUBLIC_IP
from tests.lab.world import LAB
from weave.api.diagnosis.severity import BROKEN, WARNING
from weave.features.notify.sender import HOLD_S
from weave.lab import probes

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.needs("dockerd", "openssl"), pytest.mark.timeout(900)]
RECEIVER = "hooks.example.com"
SECRET = "topic-5f2c9a01"
PROJECT_FILE = Path(__file__).with_name("store.yaml")
CREATE_CERTIFICATE = (
    "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout receiver.key -out receiver.pem "
    f"-subj /CN={RECEIVER} -addext subjectAltName=DNS:{RECEIVER}"
)
TRUST_CERTIFICATE = "cp receiver.pem /etc/ssl/certs/$(openssl x509 -hash -noout -in receiver.pem).0"
MESSAGE_GOAL_S = 120.0
ALL_CLEAR_S = 300.0
"""Includes the backoff with which the hosts dial each other after an outage."""
QUIET_S = HOLD_S + 30
BLOCK_HOME = f"""table ip cut {{ chain prerouting {{ type filter hook prerouting priority -300
    ip saddr {SITE_PUBLIC_IPS["home"]} drop
}}; }}"""
_receiver_numbers = count()


@dataclass(frozen=True, slots=True)
class Inbox:
    """The requests for one path of the receiver."""

    directory: Path
    path: str

    @property
    def url(self) -> str:
        return f"https://{RECEIVER}{self.path}"

    def read(self) -> list[dict[str, Any]]:
        requests = map(json.loads, (self.directory / "requests").read_text().splitlines())
        return [request for request in requests if request["path"] == self.path]

    def wait_for(self, total: int, deadline_s: float) -> list[dict[str, Any]]:
        return probes.wait_for(self.read, lambda requests: len(requests) >= total, "no request arrives", deadline_s)


@pytest.fixture(scope="module")
def receiver(wan: Wan, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Run the receiver, let all hosts trust its certificate, and provide its directory."""
    directory = tmp_path_factory.mktemp("receiver")
    wan.succeed("internet", f"cd {directory} && touch requests && {CREATE_CERTIFICATE}")
    for host in HOSTS:
        names = f"echo {INTERNET_IP} {RECEIVER} other.example.com >> /etc/hosts"
        wan.succeed(host, f"{names} && cd {directory} && {TRUST_CERTIFICATE}")
    with wan.running("internet", f"cd {directory} && exec {script('tcp/webhook_receiver')} 2> log") as server:
        assert server.stdout is not None
        assert server.stdout.readline() == "ready\n"
        yield directory


@pytest.fixture(scope="module")
def database(wan: Wan) -> Iterator[str]:
    docker = wan.docker["home1"]
    docker.start_project("shop", PROJECT_FILE)
    yield "shop-db-1"
    docker.compose("shop", PROJECT_FILE, "down", "--timeout=0")


@pytest.fixture
def inbox(wan: Wan, receiver: Path, database: str) -> Iterator[Inbox]:
    """Provide a new receiver, which has its own rate limit."""
    inbox = Inbox(receiver, f"/{SECRET}-{next(_receiver_numbers)}")
    wan.succeed("vps", "weave notify add phone", inbox.url)
    find_sender(wan)
    yield inbox
    print(*(f"{request['client']}: {request['body']}" for request in inbox.read()), sep="\n")
    wan.succeed("vps", "weave notify rm phone")
    wan.wait_for_link_modes()


def list_receivers(wan: Wan, host: str) -> list[dict[str, Any]]:
    return json.loads(wan.succeed(host, "weave notify ls --json"))["Receivers"]


def find_sender(wan: Wan) -> str:
    """Wait until all hosts have elected the host with the lowest peer name, and return that host."""
    peers = json.loads(wan.succeed("vps", "weave report"))["Router"]["Peers"]
    sender = min(peers, key=lambda peer: peer["Name"])["NickName"]
    wan.until(
        lambda: [row["Sender"] for host in HOSTS for row in list_receivers(wan, host)],
        ([sender] * len(HOSTS)).__eq__,
        f"{sender} is not the sender",
    )
    return sender


@contextmanager
def powered_off(wan: Wan, host: str) -> Iterator[None]:
    with wan.unplugged(host):
        wan.kill_router(host)
        yield
    wan.start_router(host)


def expect_messages(inbox: Inbox, total: int) -> list[dict[str, Any]]:
    """Wait for the messages about a fault that has just begun, and then for any duplicates."""
    began_at = time.time()
    delay_s = inbox.wait_for(total, MESSAGE_GOAL_S)[-1]["at"] - began_at
    print(f"message after {delay_s:.0f} s (goal: {MESSAGE_GOAL_S:g} s)")
    time.sleep(HOLD_S / 2)
    messages = inbox.read()
    assert len(messages) == total, messages
    return messages


def expect_all_clear(wan: Wan, inbox: Inbox, earlier_count: int) -> set[str]:
    """Wait for one message that ends all incidents, and return their subjects."""
    began_at = time.time()
    [all_clear] = inbox.wait_for(earlier_count + 1, ALL_CLEAR_S)[earlier_count:]
    print(f"all-clear after {all_clear['at'] - began_at:.0f} s")
    wan.until(lambda: list_receivers(wan, "vps")[0]["Incidents"], [].__eq__, "an incident stays open")
    assert inbox.read()[earlier_count:] == [all_clear]
    lines = all_clear["body"].splitlines()
    assert all(line.startswith("ok again after ") for line in lines), lines
    return {line.partition(": ")[2] for line in lines}


def reported_hosts(message: dict[str, Any]) -> list[str]:
    return sorted(re.sub("^(BROKEN|WARNING) on ", "", line).partition(":")[0] for line in message["body"].splitlines())


def test_one_host_sends_to_a_receiver_that_another_has_added(wan: Wan, receiver: Path) -> None:
    chat, monitor = Inbox(receiver, f"/{SECRET}-chat"), Inbox(receiver, f"/{SECRET}-monitor")
    wan.succeed("home1", "weave notify add monitor --heartbeat && weave notify ls", monitor.url)
    wan.succeed("home1", "weave notify add chat --format json", chat.url)
    assert monitor.wait_for(1, MESSAGE_GOAL_S)[0]["method"] == "GET", "the sender has checked all hosts"
    assert wan.succeed("office1", "weave notify test chat") == "delivered to chat\n"
    [message] = chat.read()
    assert message["client"] == SITE_PUBLIC_IPS["office"]
    assert json.loads(message["body"])["text"] == "test from office1: weave can send notifications to chat"
    assert SECRET not in wan.succeed("office1", "weave report; weave notify ls; cat $WEAVE_STATE_DIR/router.log")
    wan.succeed("vps", "weave notify rm chat && weave notify rm monitor")
    wan.until(lambda: list_receivers(wan, "office1"), [].__eq__, "the receivers stay")


def test_a_redirect_and_a_wrong_certificate_fail_without_revealing_the_url(wan: Wan, receiver: Path) -> None:
    reasons = {f"https://{RECEIVER}/moved": "redirect", f"https://other.example.com/{SECRET}": "for another host"}
    for url, reason in reasons.items():
        wan.succeed("vps", "weave notify add monitor --heartbeat", url)
        assert reason in wan.run("vps", "weave notify test monitor").stderr
    wan.until(lambda: list_receivers(wan, "vps")[0]["Failing"], sorted(HOSTS).__eq__, "not every host has had its turn")
    output = wan.run("vps", "weave check --json; weave status; weave report; cat $WEAVE_STATE_DIR/router.log").stdout
    assert "notification-failed" in output
    assert SECRET not in output
    assert "other.example.com" not in output
    assert Inbox(receiver, "/elsewhere").read() == Inbox(receiver, f"/{SECRET}").read() == []
    wan.succeed("vps", "weave notify rm monitor")


def test_a_crashed_database(wan: Wan, inbox: Inbox, database: str) -> None:
    wan.docker["home1"].run("exec", database, "sh", "-c", ": > /crash")
    [message] = expect_messages(inbox, 1)
    assert message["body"].startswith("BROKEN on home1: the container shop-db-1 has crashed: Exited (")
    assert reported_hosts(message) == ["home1"]
    print(wan.succeed("office1", "weave notify ls"))
    wan.docker["home1"].run("start", database)
    assert expect_all_clear(wan, inbox, 1) == {"shop-db-1 on home1"}


def test_a_power_cut(wan: Wan, inbox: Inbox) -> None:
    victim = "home1" if find_sender(wan) == "home2" else "home2"
    with powered_off(wan, victim):
        [message] = expect_messages(inbox, 1)
        verdict = json.loads(wan.run("vps", "weave check --json").stdout)["Verdict"]["State"]
    assert reported_hosts(message) == [victim]
    assert (message["body"].split()[0], verdict) in (("BROKEN", BROKEN), ("WARNING", WARNING))
    assert expect_all_clear(wan, inbox, 1) == {f"the host {victim}"}


def test_the_death_of_the_sender(wan: Wan, inbox: Inbox) -> None:
    sender = find_sender(wan)
    expected = [["home1", "home2", "vps"], ["office1", "vps"]] if sender == "vps" else [[sender]]  # the VPS relays
    with powered_off(wan, sender):
        assert sorted(map(reported_hosts, expect_messages(inbox, len(expected)))) == expected
    assert expect_all_clear(wan, inbox, len(expected)) == {f"the host {host}" for hosts in expected for host in hosts}


def test_a_cut_line(wan: Wan, inbox: Inbox) -> None:
    with wan.uplink_cut("home"):
        [message] = expect_messages(inbox, 1)
    assert reported_hosts(message) == ["home1", "home2"]
    assert expect_all_clear(wan, inbox, 1) == {"the host home1", "the host home2"}


def test_each_partition_that_reaches_the_receiver_sends(wan: Wan, inbox: Inbox) -> None:
    with ExitStack() as stack:
        wan.succeed("vps", "nft -f -", BLOCK_HOME)
        stack.callback(wan.succeed, "vps", "nft delete table ip cut")
        by_client = {message["client"]: reported_hosts(message) for message in expect_messages(inbox, 2)}
    assert by_client.pop(SITE_PUBLIC_IPS["home"]) == ["office1", "vps"]
    assert by_client in ({client: ["home1", "home2"]} for client in (VPS_PUBLIC_IP, SITE_PUBLIC_IPS["office"]))
    assert expect_all_clear(wan, inbox, 2) == {f"the host {host}" for host in HOSTS}


def test_routine_work_and_a_healthy_network_give_no_message(wan: Wan, inbox: Inbox, receiver: Path) -> None:
    monitor = Inbox(receiver, f"/{SECRET}-rounds")
    wan.succeed("vps", "weave notify add monitor --heartbeat", monitor.url)
    for host in HOSTS:  # an upgrade replaces the package, and then restarts the router
        wan.succeed(host, f"cp {weave.__file__} /run/upgraded.py && mount --bind /run/upgraded.py {weave.__file__}")
        wan.restart_router(host)
    wan.docker["home1"].compose("shop", PROJECT_FILE, "up", "-d", "--force-recreate", "--timeout=1")
    time.sleep(QUIET_S)
    monitor.wait_for(len(monitor.read()) + 1, ALL_CLEAR_S + HOLD_S)
    print("rounds at", [round(request["at"] - monitor.read()[0]["at"]) for request in monitor.read()])
    wan.succeed("vps", "weave notify rm monitor")
    assert inbox.read() == []
