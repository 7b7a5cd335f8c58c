"""The web UI with Docker containers: a probe is no traffic, and "Allow this connection" opens nothing else.

h1                 h2 (serves the page)
web:80  job        db:80,9187, which admits only web
"""

import json
import signal
from pathlib import Path

import pytest

from tests.lab.browser import Page, browser
from tests.lab.dockerd import IMAGE, VERSIONS, docker_hosts
from tests.lab.world import LAB
from weave.lab import kernel
from weave.lab.names import namespace

pytestmark = [*LAB, pytest.mark.needs("chromium", "dockerd", "docker"), pytest.mark.timeout(400)]
HOSTS = {"web": "h1", "job": "h1", "db": "h2"}
SERVICES = ("job", "scraper", "db", "cache")
POLICY = """
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db}
spec: {podSelector: {matchLabels: {app: db}}, ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]}
"""


def run_check(page: Page, port: str) -> str:
    page.shows("Run check")
    page.run(f"document.querySelector('[name=port]').value = '{port}'")
    page.click("button", "Run check")
    page.until("document.querySelector('#check-result .badge')")
    return page.texts("#check-result")[0]


def test_probes_stay_probes_and_allow_opens_one_connection(tmp_path: Path) -> None:
    with docker_hosts("webd", VERSIONS[-1]) as hosts:
        net, addresses = hosts.net, {}

        def reaches(client: str, server: str, port: int) -> bool:
            url = f"http://{addresses[server]}:{port}/"
            return not hosts.docker[HOSTS[client]].call("exec", client, "timeout", "3", "wget", "-qO-", url).returncode

        def list_denied_ports() -> set[int]:
            flows = json.loads(net.weave("h2", "flows", "--denied", "--json"))["Flows"]
            assert any(flow.get("Probe") and flow["Port"] == 9187 for flow in flows)
            return {flow["Port"] for flow in flows if not flow.get("Probe")}

        for docker in hosts.docker.values():
            docker.create_network("shop")
        for name, host in HOSTS.items():
            docker = hosts.docker[host]
            docker.run("run", "-d", f"--name={name}", f"--label=app={name}", "--network=shop", IMAGE, "serve", name)
            addresses[name] = docker.run("inspect", "-f", "{{.NetworkSettings.Networks.shop.IPAddress}}", name)
        hosts.docker["h2"].run("exec", "db", "httpd", "-p", "9187", "-h", "/www")
        (tmp_path / "db.yaml").write_text(POLICY)
        net.weave("h2", "policy", "apply", str(tmp_path / "db.yaml"), "--watch=1s")
        net.until(lambda: reaches("web", "db", 9187), bool, "web does not reach db")
        assert not reaches("job", "db", 80)

        with browser(kernel.inside(namespace(net.lab.name, "h2"))) as page:
            page.open(net.weave("h2", "ui", "--no-browser").split()[0])
            page.go(q="db.weave.local")
            page.shows(addresses["db"], "#view table")
            page.go(select="workload:web", to="workload:db")
            passed = run_check(page, "tcp/80")
            assert (passed.startswith("Passed"), "3 of 3 probes answered" in passed) == (True, True), passed
            assert page.texts("#check-result .bad") == []
            page.go(select="workload:job", to="workload:db")
            page.shows("Allow this connection")
            failed = run_check(page, "")
            assert all(text in failed for text in ("Failed", "tcp/80 to", "tcp/9187 to")), failed
            assert list_denied_ports() == {80}

            net.lab.kill("h1", signal.SIGKILL)
            assert list_denied_ports() == {80}
            page.go(select="workload:db")
            page.shows("Router down", ".hosts")
            for field, name in (("from", "web"), ("to", "db")):
                page.run(f"document.querySelector('[name={field}]').value = '{addresses[name]}'")
            without_router = run_check(page, "tcp/80")
            net.lab.start("h1")
            net.connected("h1", "h2")
            assert list_denied_ports() == {80}

            page.go(select="workload:job", to="workload:db")
            page.shows("Allow this connection")
            net.weave("h2", *page.texts("[aria-label=Commands] code")[1].split()[1:])
        assert [reaches("job", "db", 80), reaches("job", "db", 9187)] == [True, False]
        assert [reaches("web", "db", 9187), reaches("db", "web", 80)] == [True, True]
        assert without_router.startswith("Not checked"), without_router


def write_project(file: Path, allowed: str) -> Path:
    """Write a project whose `cache` has a policy label, and whose two kinds of client have equal labels."""
    services = {name: {"image": IMAGE, "command": ["serve", name], "stop_grace_period": "0s"} for name in SERVICES}
    services["job"] |= {"scale": 2, "labels": {"team": "data"}}
    services["scraper"] |= {"labels": {"team": "data"}}
    services["db"] |= {"labels": {"app": "db"}}
    services["cache"] |= {"labels": {"weave.allow": allowed}}
    file.write_text(json.dumps({"services": services, "networks": {"default": {"name": "shop", "external": True}}}))
    return file


@pytest.mark.needs("docker-compose")
def test_the_command_and_the_advice_admit_only_the_compose_service(tmp_path: Path) -> None:
    with docker_hosts("webc", VERSIONS[-1]) as hosts:
        net, docker, file = hosts.net, hosts.docker["h2"], tmp_path / "compose.json"

        def list_replicas(service: str) -> list[str]:
            return docker.run("ps", "-q", f"--filter=label=com.docker.compose.service={service}").split()

        def reaches(client: str, server: str, port: int = 80) -> bool:
            return not docker.call(
                "exec", client, "timeout", "1", "wget", "-qO-", f"http://{server}:{port}/"
            ).returncode

        docker.create_network("shop")
        docker.start_project("shop", write_project(file, "db:80"))
        [job, other_job], [scraper], [db] = map(list_replicas, ("job", "scraper", "db"))
        docker.run("exec", db, "httpd", "-p", "9187", "-h", "/www")
        (tmp_path / "db.yaml").write_text(POLICY)
        net.weave("h2", "policy", "apply", str(tmp_path / "db.yaml"), "--watch=1s")
        net.until(lambda: reaches(db, "cache"), bool, "db does not reach cache")
        assert not any(reaches(job, *server) for server in (("db", 80), ("db", 9187), ("cache", 80)))

        with browser(kernel.inside(namespace(net.lab.name, "h2"))) as page:
            page.open(net.weave("h2", "ui", "--no-browser").split()[0])
            page.go(view="connections", q="tcp/9187")
            page.shows("tcp/9187", "tbody")
            page.click("tbody a", "Details")
            page.shows("Allow this connection")
            net.weave("h2", *page.texts("[aria-label=Commands] code")[1].split()[1:])
            page.go(select="workload:shop/job", to="workload:shop/cache")
            page.shows("this entry to the label weave.allow")
            docker.compose(
                "shop", write_project(file, f"db:80,{page.texts('[aria-label=Commands] code')[1]}"), "up", "-d", "cache"
            )
        net.until(lambda: reaches(job, "cache"), bool, "job does not reach cache")
        for client, is_admitted in ((job, True), (other_job, True), (scraper, False)):
            assert [reaches(client, "db", 9187), reaches(client, "cache")] == [is_admitted] * 2, client
        assert not reaches(job, "db", 80)
