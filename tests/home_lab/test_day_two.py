"""Install examples/home-lab, and go through day two under traffic. The tests share the lab, and run in this order."""

import math
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.home_lab import ipv6
from tests.home_lab.day_two import STEPS, Step
from tests.home_lab.deployment import DOCKER_HOSTS, HOSTS, PROXY_HOSTS, USER, HomeLab, in_parallel
from tests.home_lab.operator import Operator
from tests.home_lab.public_dns import DOMAIN, FORBIDDEN_IP
from tests.home_lab.traffic import (
    CONNECTIONS,
    DENIED,
    EXTERNAL_IP,
    FAILED,
    INTRUDER,
    LOGIN,
    LOST,
    NAMESAKE,
    NOTES_URL,
    PASSED,
    PHOTOS_URL,
    REQUESTS,
    Traffic,
    bypass,
    start_test_containers,
)
from tests.lab.wan import acme
from tests.lab.world import LAB
from weave.api.diagnosis.findings import Basis
from weave.api.diagnosis.severity import BROKEN, WARNING
from weave.api.text.check import render_check

pytestmark = [*LAB, pytest.mark.needs("pivot_root", "dnsmasq", "knotd", "redis-server", *acme.PROGRAMS)]
LIST_TRACES = """
find /etc /opt /usr /var/lib /run -path /var/lib/docker -prune -o -path '*weave*' ! -path '*/systemd/*' -print
ip -oneline link | cut -d: -f2 | grep -vE '^ (lo|eth0|docker0|docker_gwbridge)' || true
ip -oneline address show dev eth0 | grep ' inet ' | tail -n +2
ip rule | grep -vE 'lookup (local|main|default)$' || true
nft list ruleset 2>/dev/null | grep -i weave || true
cat /proc/[0-9]*/comm 2>/dev/null | grep weave || true
"""
"""Docker creates `docker_gwbridge`, and keeps it."""
RESPONSES = (
    ("internet", f"{LOGIN} {PHOTOS_URL}", "200"),
    ("internet", PHOTOS_URL, "401"),
    ("internet", f"--user {USER}:wrong {PHOTOS_URL}", "401"),
    ("internet", NOTES_URL, "403"),
    ("internet", f"http://photos.{DOMAIN}/", f"301 {PHOTOS_URL}"),
    ("laptop", PHOTOS_URL, "401"),
    ("laptop", NOTES_URL, "200"),
    ("laptop", f"http://notes.{DOMAIN}/", f"301 {NOTES_URL}"),
)
"""The table in the README: the client, curl's arguments, and the status with the target of a redirect."""
STEP_CASES = [
    pytest.param(step, id=step.name.replace(" ", "_"), marks=() if step.is_in_short_form else pytest.mark.variant)
    for step in STEPS
]


@pytest.fixture(scope="module")
def lab() -> Iterator[HomeLab]:
    with TemporaryDirectory(prefix="home") as directory, ExitStack() as stack:
        home_lab = HomeLab(Path(directory), stack)
        stack.callback(lambda: print(home_lab.describe()))
        in_parallel(home_lab.provision, HOSTS)
        for heading in ("Connect the hosts", "Start the projects", "Configure the network"):
            home_lab.follow(heading)
        start_test_containers(home_lab)
        home_lab.underlay.succeed("laptop", f"timeout 5 busybox nc {FORBIDDEN_IP} 80 -e true")
        yield home_lab


@pytest.fixture(scope="class")
def traffic(lab: HomeLab) -> Iterator[Traffic]:
    lab.follow("Start the proxies", one_at_a_time=True)
    clients = Traffic(lab)
    with clients.running():
        wait_until_healthy(lab, clients)
        yield clients
    assert not [name for name in DENIED if clients.counts()[name, PASSED]], "a probe passed between two steps"


def wait_until_healthy(lab: HomeLab, traffic: Traffic) -> None:
    def list_unreachable_peers() -> list[str]:
        return [
            f"{peer['NickName']} from {host}"
            for host in HOSTS
            for peer in lab.query(host, "report")["Router"]["Peers"]
            if not peer["Reachable"]
        ]

    lab.underlay.until(list_unreachable_peers, [].__eq__, "the hosts do not reconnect")
    Operator(lab).wait_for_replicas()
    lab.underlay.until(traffic.list_unhealthy_clients, [].__eq__, "the traffic does not recover")


def list_violations(step: Step, downtime_s: float, counts: Counter[tuple[str, str]]) -> list[str]:
    """Print the step's row of the table, and return what exceeds its limits."""
    limits = {
        name: step.failures.get(name, 0) + (math.ceil(downtime_s) if name in step.needs_stopped_part else 0)
        for name in REQUESTS
    }
    lost = [name for name in CONNECTIONS if counts[name, LOST]]
    passed_denied = [name for name in DENIED if counts[name, PASSED]]
    failures = ", ".join(f"{name} {counts[name, FAILED]} (limit {limit})" for name, limit in limits.items())
    print(
        f"\n{step.name}: down {downtime_s:.0f} s; failed: {failures}; lost connections: {', '.join(lost) or 'none'}; "
        f"denied probes: {sum(counts[name, FAILED] for name in DENIED)} blocked, "
        f"{sum(counts[name, PASSED] for name in DENIED)} passed"
    )
    return [
        *(f"{name}: too many requests failed" for name, limit in limits.items() if counts[name, FAILED] > limit),
        *(f"the connection {name} was lost" for name in lost if name not in step.may_lose),
        *(f"the denied probe {name} passed" for name in passed_denied),
    ]


def assert_not_broken(lab: HomeLab, host: str) -> list[dict[str, str]]:
    """Print the result of a plain check with its duration, and return its warnings."""
    started_at = time.monotonic()
    report = lab.query(host, "check")
    print(f"\nweave check on {host}: {time.monotonic() - started_at:.1f} s\n{render_check(report)}")
    assert report["Verdict"]["State"] != BROKEN
    return [finding for finding in report["Findings"] if finding["State"] == WARNING]


def wait_for_responses(lab: HomeLab) -> None:
    def request(client: str, arguments: str) -> str:
        command = f"{acme.CURL} -m10 -o /dev/null -w '%{{http_code}} %{{redirect_url}}' {arguments} 2>&1"
        return lab.underlay.run(client, command).stdout.strip()

    for client, arguments, response in RESPONSES:
        lab.underlay.until(
            partial(request, client, arguments), response.__eq__, f"{client}: {arguments}: no {response}"
        )


def test_one_proxy_gets_its_certificates_by_the_http_challenge(lab: HomeLab) -> None:
    lab.follow("One proxy, without a DNS API")
    wait_for_responses(lab)
    lab.hosts["home1"].succeed("cd home-lab/edge-single; docker compose down")


class TestUnderTraffic:
    def test_both_proxies_get_a_certificate_by_the_dns_challenge(self, lab: HomeLab, traffic: Traffic) -> None:
        in_parallel(Operator(lab).wait_for_routes, PROXY_HOSTS)
        wait_for_responses(lab)

    def test_the_denied_probes_would_notice_an_open_site(self, lab: HomeLab, traffic: Traffic) -> None:
        pings = [("internet", f"ping -c1 -W5 {address}") for address in ipv6.HOST_IPS.values()]
        for control in (("laptop", bypass("notes", "visit", EXTERNAL_IP)), *pings):
            lab.underlay.until(
                partial(lab.underlay.run, *control), lambda done: not done.returncode, f"{control} fails"
            )

    def test_the_new_deployment_is_healthy(self, lab: HomeLab, traffic: Traffic) -> None:
        assert not [name for name in DENIED if traffic.counts()[name, PASSED]]
        warnings = [*assert_not_broken(lab, "home1"), *assert_not_broken(lab, "office1")]
        # The check sees the unanswered SYNs of the clients in `DENIED`, which a real deployment does not have. On a
        # busy machine, it also warns of the tests that have timed out.
        denied = tuple(f"{start}{name} " for name in (INTRUDER, "feeds/reader") for start in ("", "a process in "))
        tested = [warning for warning in warnings if warning["Basis"] != Basis.NOT_TESTED]
        assert [warning["Text"] for warning in tested if not warning["Cause"].startswith(denied)] == []

    @pytest.mark.parametrize("step", STEP_CASES)
    def test_step(self, lab: HomeLab, traffic: Traffic, step: Step) -> None:
        before = traffic.counts()
        operator = Operator(lab)
        step.perform(operator)
        wait_until_healthy(lab, traffic)
        assert not list_violations(step, operator.downtime_s, traffic.counts() - before), traffic.describe_errors()
        assert_not_broken(lab, HOSTS[STEPS.index(step) % len(HOSTS)])


def test_the_uninstallation_leaves_nothing(lab: HomeLab) -> None:
    lab.hosts["home1"].succeed(f"docker rm --force {INTRUDER} {NAMESAKE}")
    lab.follow("Remove everything", one_at_a_time=True)
    assert {name: host.succeed(LIST_TRACES) for name, host in lab.hosts.items()} == dict.fromkeys(HOSTS, "")
    for name in DOCKER_HOSTS:
        lab.hosts[name].succeed("docker run --rm busybox timeout 5 wget -qO- http://example.org/")
