"""`weave service`: what is asked of the router, and how it is shown."""

import json

import pytest

from tests.unit.api.fake import FakeControl
from tests.unit.cli.conftest import Run
from weave.api.traffic.services import CHECK_INTERVAL_S, CHECK_TIMEOUT_S
from weave.cli.tables import Terminal


def test_a_service_is_added_listed_and_removed(router: FakeControl, run: Run) -> None:
    added = run("service", "add", "shop", "80:8080", "53/udp", "--of", "web", "--check", "http:/health", "--near")
    assert added.stdout == "10.32.0.77\n"
    [service] = json.loads(run("service", "ls", "--json").stdout)
    assert service == {
        "Name": "shop",
        "Addresses": ["10.32.0.77"],
        "Ports": ["80:8080/tcp", "53/udp"],
        "Of": "web",
        "Check": "http:8080/health",
        "CheckHost": "",
        "CheckIntervalSeconds": CHECK_INTERVAL_S,
        "CheckTimeoutSeconds": CHECK_TIMEOUT_S,
        "Sticky": False,
        "Near": True,
        "Backends": [],
        "Conflicts": [],
        "Outside": [],
        "SecondsDown": 0,
    }
    assert "shop     10.32.0.77  80:8080/tcp,53/udp" in run("service", "ls").stdout
    assert run("service", "rm", "shop").exit_code == 0
    assert "no services" in run("service", "ls").stdout
    assert "there is no service shop" in run("service", "rm", "shop").stderr


def test_its_containers_are_called_as_the_service_by_default(router: FakeControl, run: Run) -> None:
    run("service", "add", "web", "80", "--address", "10.32.0.9/12")
    assert (router.services.made["web"]["Of"], router.services.made["web"]["Addresses"]) == ("web", ["10.32.0.9"])


def test_only_a_terminal_gets_the_standard_terms(
    router: FakeControl, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    run("service", "add", "shop", "80", "--sticky")
    router.services.made["shop"]["Outside"] = [
        {
            "Address": "192.168.1.50",
            "For": ["service shop"],
            "Holder": "h2",
            "Hosts": [
                {"NickName": "h1", "State": "cannot", "Reason": "no interface in the subnet"},
                {"NickName": "h2", "State": "holds", "Reason": ""},
            ],
        }
    ]
    assert {"OUTSIDE", "holds"} <= set(run("service", "ls").stdout.split())
    monkeypatch.setattr("weave.cli.service.detect_terminal", Terminal)
    lines = run("service", "ls").stdout.splitlines()
    assert "options of shop: --sticky" in lines
    assert lines[-4:] == [
        "EXTERNAL IP   USED BY       HOST  STATE",
        "192.168.1.50  service shop  h2    owner",
        "192.168.1.50  service shop  h1    ineligible",
        "192.168.1.50 on h1: no interface in the subnet",
    ]


def test_draining_the_last_backend_prints_a_warning(router: FakeControl, run: Run) -> None:
    run("service", "add", "shop", "80")
    drained = run("service", "drain", "shop", "web1")
    assert (drained.exit_code, drained.stdout) == (0, "")
    assert "has no other backend that is up" in drained.stderr
    assert run("service", "drain", "--undo", "shop", "web1").stderr == ""
    assert router.services.made["shop"]["Backends"][0]["State"] == "up"


def test_invalid_arguments_are_refused(router: FakeControl, run: Run) -> None:
    assert "is not a valid service port" in run("service", "add", "shop", "http").stderr
    assert "is not a valid health check" in run("service", "add", "shop", "80", "--check", "ping").stderr
    assert "is not a valid service name" in run("service", "add", "Shop_1", "80").stderr
    assert run("service", "add", "shop").exit_code == 2
    assert not router.services.made


def test_a_host_is_drained_and_put_back_into_service(router: FakeControl, run: Run) -> None:
    assert run("drain").stdout.splitlines()[0] == "192.168.1.50 moved to h2"
    assert json.loads(run("drain", "--undo", "--json").stdout)["Drained"] is False


def test_a_drain_shows_the_open_connections_and_waits_for_them(
    router: FakeControl, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("weave.cli.host.drain.POLL_INTERVAL_S", 0)
    assert "still depend on this host: 2 (service shop)" in run("drain").stdout
    assert json.loads(run("drain", "--wait", "--json").stdout)["Connections"] == []


def test_a_drain_fails_if_connections_remain_at_the_timeout(router: FakeControl, run: Run) -> None:
    result = run("drain", "--wait", "--timeout", "1s")
    assert result.exit_code == 1
    assert "after 1 s open connections still depend on this host: 1 (service shop)" in result.stderr


def test_owners_can_be_chosen_only_for_an_external_ip(router: FakeControl, run: Run) -> None:
    assert "add --external-ip" in run("service", "add", "shop", "80", "--prefer-host", "h1").stderr
    assert (
        "in both"
        in run("egress", "add", "192.168.1.60", "--from=label:a=b", "--prefer-host=H1", "--exclude-host=h2, h1").stderr
    )


def test_an_egress_rule_names_either_an_address_or_a_host(router: FakeControl, run: Run) -> None:
    assert run("egress", "add", "--via=VPS", "--from=label:app=mail").exit_code == 0
    assert "via:vps" in run("egress", "ls").stdout
    for argv in ((), ("192.168.1.60", "--via=vps")):
        assert "either an egress IP, or a host" in run("egress", "add", *argv, "--from=label:app=mail").stderr
    assert run("egress", "rm", "--via=vps").exit_code == 0
    assert "via:vps" not in run("egress", "ls").stdout


def test_the_rules_of_one_host_are_added_and_removed_separately(router: FakeControl, run: Run) -> None:
    for app in ("mail", "game"):
        run("egress", "add", "--via=vps", f"--from=label:app={app}")
    assert run("egress", "ls").stdout.count("via:vps") == 2
    assert "--from label:app=web" in run("egress", "rm", "--via=vps", "--from=label:app=web").stderr
    assert run("egress", "rm", "--via=vps", "--from=label:app=game").exit_code == 0
    listing = run("egress", "ls").stdout
    assert "app=mail" in listing
    assert "app=game" not in listing
