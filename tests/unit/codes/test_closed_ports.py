"""A site that clients have reached, and no longer reach, is an error. The proxy is c1 (see `simulated_hosts`)."""

from collections.abc import Sequence
from typing import Any

import pytest

from store import MemoryStore
from tests.unit.codes.simulated_hosts import H1, Change, h1, iptables, run_evaluation, run_request
from tests.unit.codes.test_ingress import NAME, NOT_ARRIVED, NOT_FORWARDED, PAGE, check, firewall, proxy
from tests.unit.codes.test_sites import site
from weave.api.diagnosis.check import is_healthy
from weave.errors import LocalError

SITE = (proxy({80: PAGE}), site("up"))
ALLOW_LIST = (*NOT_FORWARDED, firewall("! -s 192.0.2.0/24"))
ONLY_VPN = (*NOT_FORWARDED, firewall("-i eth0"), h1(list_uplinks=["eth0", "wg0"]))
CLOSURES = pytest.mark.parametrize(
    "closure", [NOT_ARRIVED, ALLOW_LIST, ONLY_VPN], ids=["provider", "allow list", "VPN"]
)


def accept(target: str, store: Change) -> None:
    run_request(lambda diagnosis: diagnosis.accept_closed_port(target), store)


@CLOSURES
def test_a_port_that_was_never_reached_is_no_error(closure: Sequence[Change]) -> None:
    assert is_healthy(check(*SITE, *closure))


@CLOSURES
def test_a_closed_port_is_an_error_until_it_is_accepted_and_after_it_was_open_again(closure: Sequence[Change]) -> None:
    store = h1(store=MemoryStore())  # each check has new routers
    assert is_healthy(check(*SITE, store))
    report = check(*SITE, store, *closure)
    assert not is_healthy(report)
    assert report["Findings"][0]["Remedy"].endswith("run `weave check --accept h1:80`")
    assert [error.sites for error in run_evaluation(*SITE, store, *closure).errors] == [{NAME}]
    accept("h1:80", store)
    accepted = [row for row in check(*SITE, store, *closure)["Findings"] if "published port" in row["Cause"]]
    assert [row["State"] for row in accepted] == ["note"]  # a warning would keep the incident open
    assert is_healthy(check(*SITE, store))
    assert not is_healthy(check(*SITE, store, *closure))


@CLOSURES
def test_a_new_proxy_is_no_excuse_for_a_firewall(closure: Sequence[Change]) -> None:
    changes = *SITE, h1(store=MemoryStore(), attached_at_by_mac={H1.container_mac: 0.0})
    assert is_healthy(check(*changes))
    assert not is_healthy(check(*changes, *closure))


def visitors(*addresses: str) -> Change:
    server = {"Name": "c1", "Address": "10.32.0.9", "NickName": "h1", "ContainerID": "c1"}
    row: dict[str, Any] = {"To": server, "Protocol": "tcp", "Port": 80, "Verdict": "allowed", "Host": "h1"}
    return h1(
        flows=[{**row, "From": {"Name": ip, "Address": ip, "NickName": "", "ContainerID": ""}} for ip in addresses]
    )


@pytest.mark.parametrize(
    ("addresses", "is_error"),
    [(["203.0.113.7", "10.0.0.7"], True), (["10.0.0.7"], False), (["203.0.113.7", "198.51.100.9"], False)],
    ids=["visitors are dropped", "never public", "a CDN is admitted"],
)
def test_a_firewall_that_admits_the_lan_is_an_error_if_it_drops_all_visitors(
    addresses: list[str], is_error: bool
) -> None:
    rules = iptables("FORWARD", "-s 10.0.0.0/8 -j ACCEPT", "-s 198.51.100.0/24 -j ACCEPT", "-i eth0 -p tcp -j DROP")
    findings = check(*SITE, h1(read_ruleset=rules), visitors(*addresses))["Findings"]
    assert any("does not work from the internet" in row["Cause"] for row in findings) == is_error


@pytest.mark.parametrize("target", ["h1:80", "h2:80", "h9:80", "h1", "h1:0", "h1:http"])
def test_only_a_port_that_was_reached_can_be_accepted(target: str) -> None:
    with pytest.RaisesGroup(LocalError):
        accept(target, h1())
