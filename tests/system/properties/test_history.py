"""The generated histories are reproducible, and the default seeds cover every operation and disruption."""

from dataclasses import fields, replace
from itertools import pairwise

import pytest

from tests.system.properties import restart
from tests.system.properties.configuration import HOSTS, Configuration, Container, East, Host, Ingress
from tests.system.properties.expectation import Kind, Probe, expect, gained, missing
from tests.system.properties.history import generate

SEEDS = range(1, 22)


def test_a_seed_always_has_the_same_history() -> None:
    assert generate(7) == generate(7) != generate(8)


def test_consecutive_seeds_have_each_disruption_on_each_host() -> None:
    planned = {(scenario.disruption, scenario.host) for scenario in map(restart.plan, SEEDS)}
    assert len(planned) == len(restart.Disruption) * len(HOSTS)


def test_the_histories_change_every_setting_and_remove_every_kind_of_object() -> None:
    changes = [pair for seed in SEEDS for pair in pairwise(step.configuration for step in generate(seed))]
    for table in ("containers", "services", "egress", "ingress", "domains", "published", "egress_hosts"):
        assert any(getattr(old, table).keys() - getattr(new, table).keys() for old, new in changes), table
    assert any(old.device and not new.device for old, new in changes)
    hosts = [(old.hosts[host], new.hosts[host]) for old, new in changes for host in HOSTS]
    for setting in fields(Host):
        assert any(getattr(old, setting.name) != getattr(new, setting.name) for old, new in hosts), setting.name
    assert {new.east for old, new in changes if old.east is not new.east} == {East.JOINED, East.LEFT}


@pytest.mark.parametrize(("is_deny_list", "answers"), [(False, {"10.32.1.1"}), (True, set())])
def test_a_lost_policy_is_a_gain_and_a_new_policy_is_a_loss(is_deny_list: bool, answers: set[str]) -> None:
    containers = {1: Container("a", "h1", "web"), 2: Container("b", "h2", "db")}
    unprotected = Configuration(
        East.ABSENT, has_password=False, hosts=dict.fromkeys(HOSTS, Host()), containers=containers
    )
    policy = Ingress(frozenset({"web"}), is_deny_list, selects_all_clusters=False, allows_only_get=True)
    protected = expect(replace(unprotected, ingress={"db": policy}))

    assert protected[Probe("c1", Kind.GET, "10.32.1.2", 8080)] == answers
    assert gained(expect(unprotected), protected)
    assert not gained(protected, expect(unprotected))
    assert missing(protected, expect(unprotected))
