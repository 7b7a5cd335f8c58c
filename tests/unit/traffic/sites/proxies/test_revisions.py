"""A Traefik that rejects a whole document for one unknown option still gets the sites of all other containers."""

import json
import random
from collections.abc import Collection, Sequence

import pytest

from tests.unit.traffic.sites.builders import MEMBERSHIPS, member, parse_document, table_of
from weave.traffic.sites.proxies.documents import render_traefik
from weave.traffic.sites.proxies.revisions import REVISION_NAME, Document, LoadTracker
from weave.traffic.sites.routing.table import SiteTable
from weave.traffic.sites.state import Member

POLL_INTERVAL_S = 5.0
NEWER_OPTIONS = ("accesslogs", "metrics", "tracing")


def site(number: int, *options: str) -> Member:
    router = f"http.routers.site{number}"
    newer = {f"{router}.observability.{option}": "false" for option in options}
    return member(number, f"project{number}", {f"{router}.rule": f"Host(`site{number}.test`)", **newer})


class Traefik:
    """Loads a document unless the document has an option that this version lacks."""

    def __init__(self, unknown: Collection[str]) -> None:
        self.unknown = unknown
        self.loaded = Document(b"{}")
        self.tracker = LoadTracker()
        self._now = 0.0

    def table(self, sites: Sequence[Member]) -> SiteTable:
        return table_of(member(1, "edge", {}, rejected_option_sets=self.tracker.omitted_sets), *sites)

    def run(self, sites: Sequence[Member], polls: int = 40) -> set[str]:
        for _ in range(polls):
            self._now += POLL_INTERVAL_S
            document = self.tracker.answer_poll(render_traefik(self.table(sites), MEMBERSHIPS), self._now)
            is_reloaded = document != self.loaded
            if not any(option.encode() in document.body for option in self.unknown):
                self.loaded = document
                if is_reloaded:
                    continue  # a reload restarts the interval of the health check
            if self.loaded.revision:
                self.tracker.record_load(self.loaded.revision)
        return set(parse_document(self.loaded).get("http", {}).get("routers", ()))


def test_only_the_container_with_the_unknown_option_is_left_out() -> None:
    traefik, sites = Traefik(NEWER_OPTIONS), [site(2), site(3, "accesslogs")]
    assert traefik.run(sites, polls=5) == {"site2"}
    [problem] = traefik.table(sites).problems
    assert problem.finding.cause == (
        "the proxies ignore container project3-3: the proxy edge-1 is too old for the option "
        "traefik.http.routers.*.observability.accesslogs"
    )


@pytest.mark.parametrize("seed", range(20))
def test_a_traefik_serves_exactly_the_containers_whose_options_it_knows(seed: int) -> None:
    chance = random.Random(seed)
    traefik = Traefik(chance.sample(NEWER_OPTIONS, chance.randrange(3)))
    options: dict[int, list[str]] = {2: []}
    for _ in range(3):
        options |= {chance.randrange(3, 8): chance.sample(NEWER_OPTIONS, chance.randrange(3)) for _ in range(3)}
        expected = {f"site{number}" for number, used in options.items() if set(used).isdisjoint(traefik.unknown)}
        assert traefik.run([site(number, *used) for number, used in options.items()]) == expected
        assert not traefik.tracker.is_stuck


@pytest.mark.parametrize("unknown", [(), NEWER_OPTIONS])
def test_constant_changes_neither_prevent_nor_falsify_the_result(unknown: Collection[str]) -> None:
    traefik = Traefik(unknown)
    for number in range(4, 14):
        served = traefik.run([site(3, "accesslogs"), site(number)], polls=1)
        assert not traefik.tracker.is_stuck
    assert served == ({"site13"} if unknown else {"site3", "site13"})


def test_a_container_without_options_has_no_newer_ones() -> None:
    assert member(2, "shop", {"enable": "true"}).option_set == ""


def test_a_traefik_that_loads_nothing_is_stuck_until_it_loads_again() -> None:
    traefik = Traefik(())
    traefik.run([site(2)])
    traefik.unknown = ["site3"]
    assert (traefik.run([site(2), site(3)], polls=3), traefik.tracker.is_stuck) == ({"site2"}, True)
    traefik.run([site(2)], polls=1)
    assert not traefik.tracker.is_stuck


def test_the_revision_router_adds_no_host_name_and_no_listener() -> None:
    labels = {"rule": "Host(`a.test`)", "entrypoints": "secure", "tls.certresolver": "acme", "middlewares": "m@file"}
    table = table_of(member(2, "shop", {f"http.routers.a.{key}": value for key, value in labels.items()}))
    assert json.loads(render_traefik(table, MEMBERSHIPS).body)["http"]["routers"][f"{REVISION_NAME}1"] == {
        "rule": "Host(`a.test`) && !Host(`a.test`)",
        "entrypoints": ["secure"],
        "tls": {"certresolver": "acme"},
        "service": REVISION_NAME,
    }
