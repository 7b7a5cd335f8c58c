"""`weave sites`, `weave check HOSTNAME`, and `weave dns` with other domains."""

from tests.unit.api.fake import FakeControl
from tests.unit.cli.conftest import Run
from tests.unit.diagnosis.hosts import HOST1
from weave.api import codes


def add_site(router: FakeControl, state: str, address: str) -> None:
    backend = {"Container": "web-1", "ContainerID": "c0ffee", "NickName": "h2", "State": state, "Port": "tcp/80"}
    row = {**backend, "Address": address, "ProxyAddresses": ["10.32.0.9"]}
    router.sites.the_report["Sites"] = [{"Name": "a.example.com", "Project": "shop", "Backends": [row]}]
    router.sites.the_report["Proxies"] = [{"Workload": "e/t", "Type": "traefik", "Hosts": ["h1"], "Source": "URL"}]


def test_the_list_has_each_container_with_its_state(router: FakeControl, run: Run) -> None:
    assert "weave sites proxy add" in run("sites").output
    add_site(router, "up", "10.40.0.1")
    assert "a.example.com shop web-1 h2 10.40.0.1 tcp/80 up" in " ".join(run("sites").output.split())


def test_the_commands_change_the_settings(router: FakeControl, run: Run) -> None:
    assert "--providers.http.endpoint=http://127.0.0.1:6786/traefik" in run("sites", "proxy", "add", "e/t").output
    run("sites", "domain", "add", "Home.example.com.", "--lan", "192.0.2.0/24")
    run("sites", "allow", "git/gitea")
    run("sites", "allow", "git/gitea", "--undo")
    run("sites", "drain", "web-1", "--wait=0")
    assert list(router.sites.settings) == [("proxy", "e/t"), ("domain", "home.example.com"), ("drain", "web-1")]


def test_a_domain_for_the_lan_needs_an_upstream_for_its_public_records(router: FakeControl, run: Run) -> None:
    command = ("sites", "domain", "add", "example.com", "--lan=192.0.2.0/24")
    assert "--upstream" in run(*command).output
    assert run(*command, "--upstream=198.51.100.53").output == ""
    assert "public records from 198.51.100.53" in run("sites").output


def test_check_follows_the_proxy_to_the_backend(router: FakeControl, run: Run) -> None:
    add_site(router, "up", "c2")
    assert run("check", "A.example.com").output.startswith("ok: a.example.com: 1 of 1 container up, 1 path probed")
    add_site(router, "up", "10.40.0.1")
    assert run("check", "a.example.com").exit_code == 1
    add_site(router, "unhealthy", "c2")
    assert "web-1 on h2 is unhealthy" in run("check", "a.example.com").output
    assert "did you mean `a.example.com`" in run("check", "b.example.com").output


def test_check_fails_for_a_stopped_site(router: FakeControl, run: Run) -> None:
    router.sites.the_report["Stopped"] = ["a.example.com"]
    result = run("check", "a.example.com")
    assert (result.exit_code, result.output[:6], "are stopped" in result.output) == (1, "BROKEN", True)
    assert "specify both FROM and TO" in run("check", "b.example.com").output


def test_check_fails_if_the_proxy_has_no_route(router: FakeControl, run: Run) -> None:
    add_site(router, "up", "c2")
    router.site_fault = codes.SITE_NOT_ROUTED.finding(HOST1, proxy="t", url="http://a.example.com/", status=404)
    result = run("check", "a.example.com")
    assert (result.exit_code, "has no route" in result.output) == (1, True)


def test_a_name_in_another_domain_is_added_listed_and_removed(router: FakeControl, run: Run) -> None:
    run("dns", "add", "192.0.2.9", "edge", "-h", "*.example.com")
    assert "*.example.com -> 192.0.2.9\n*.example.com -> edge\n" in run("dns", "ls").output
    run("dns", "rm", "-h", "*.example.com")
    assert router.own_names.names == []
