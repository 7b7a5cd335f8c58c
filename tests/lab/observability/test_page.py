"""The application of `weave lab up --example` on two hosts, as the web UI of a real router shows it."""

import json
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Iterator

import pytest

from tests.lab.browser import DEADLINE_S, Page, browser
from tests.lab.world import LAB, World, fresh
from weave.lab import kernel
from weave.lab.names import namespace

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.needs("chromium")]
MARKUP = "<img/src=x/onerror=document.title=666>"


def lab_command(net: World, *words: str) -> list[str]:
    return [sys.executable, "-m", "weave", "lab", "--lab", net.lab.name, *words]


@pytest.fixture(scope="module")
def net() -> Iterator[World]:
    with fresh("webui") as made:
        done = subprocess.run(lab_command(made, "up", "2", "--example"), capture_output=True, text=True, check=False)
        assert "example started: db-1 " in done.stdout, done.stderr
        yield made


@pytest.fixture(scope="module")
def page(net: World) -> Iterator[Page]:
    with browser(kernel.inside(namespace(net.lab.name, "h1"))) as opened:
        opened.open(net.weave("h1", "ui", "--no-browser").split()[0])
        opened.until("document.querySelectorAll('.host').length === 2")
        yield opened


def test_the_map_shows_the_example(page: Page) -> None:
    page.go(view="map")
    for edge in (
        "External clients → 198.51.100.250",
        "shop → web",
        "web → api",
        "api → db",
        "worker → cache",
        "report → db, tcp/5432 denied",
    ):
        page.until(f"[...document.querySelectorAll('.edge:not(.idle)')].some(e => e.textContent.startsWith('{edge}'))")


def test_the_details_list_policies_and_check_a_path(net: World, page: Page) -> None:
    def check() -> str:
        page.click("button", "Run check")
        page.until("document.querySelector('#check-result .badge')")
        return page.texts("#check-result")[0]

    page.go(select="workload:db")
    page.shows("default/db-clients", "#details [aria-label=Policies]")
    page.go(select="workload:report", to="workload:db")
    page.shows("Denied", "#details [aria-label=Ports]")
    # On an overloaded machine, weave-npc can miss the deadline of one check.
    net.until(check, lambda text: "ingress is denied" in text, "the check does not name the policy", 120)


def test_allow_adds_its_rule_beside_a_policy_file(net: World, page: Page) -> None:
    page.go(select="workload:report", to="workload:db")
    page.shows("Allow this connection")
    assert "added the policy default/db-ingress-5432-" in net.weave(
        "h1", *page.texts("[aria-label=Commands] code")[1].split()[1:]
    )
    for client in ("report-1", "api-1"):
        assert json.loads(net.weave("h1", "policy", "trace", client, "db-1", "tcp/5432", "--json"))["allowed"]


def test_the_tables_match_the_report(net: World, page: Page) -> None:
    with net.box("h1", "plain") as plain:
        net.lab.client("h1").request_json("PUT", "attachment", MARKUP, body={"netns": str(plain.path)})
        page.go(view="containers")
        page.shows(MARKUP[:12], "tbody")
        page.shows("9 containers")
        assert page.run("[document.images.length, document.title]") == [0, "weave on h1"]
    net.lab.client("h1").request_or_raise("DELETE", "attachment", MARKUP)
    page.go(view="names")
    net.until(
        lambda: ({tuple(row[:2]) for row in page.cells()}, net.report("h1")["DNS"]["Entries"]),
        lambda seen: seen[0] == {(row["Hostname"].rstrip("."), row["Address"]) for row in seen[1]},
        "the page does not list the report's names",
    )
    page.go()
    net.until(
        lambda: ([row[1:3] for row in page.cells()], net.report("h1")["IPAM"]["Owners"]),
        lambda seen: seen[0] == [[owner["Nickname"], f"{owner['IPs']:,}"] for owner in seen[1]],
        "the page does not list the report's IP allocation",
    )


def test_the_page_of_a_lab_host_is_served_on_this_machine(net: World) -> None:
    # A shell's background jobs ignore SIGINT, and their children inherit that.
    words = ["env", "--default-signal=INT", *lab_command(net, "ui", "h1")]
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            with direct.open(process.stdout.readline().strip(), timeout=DEADLINE_S) as page:
                assert page.read().startswith(b"<!doctype html>")
            process.send_signal(signal.SIGINT)
            assert "Traceback" not in process.communicate(timeout=DEADLINE_S)[1]
        finally:
            process.kill()
