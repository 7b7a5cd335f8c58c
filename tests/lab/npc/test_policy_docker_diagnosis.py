"""Flows, `weave policy`, `weave trace` and `weave check` see a Docker container's traffic on every interface.

The site is that of `test_policy_docker`, with the newest Docker.
"""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.dockerd import VERSIONS
from tests.lab.npc.test_policy_docker import HOST, LAN, NAMES, POLICIES, PUBLISHED, Site, open_site, published
from tests.lab.world import LAB

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.needs("dockerd", "docker", "haproxy", "curl")]


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with open_site("npco", VERSIONS[-1], tmp_path_factory.mktemp("docker")) as made:
        yield made


def run_policy(site: Site, *argv: str) -> str:
    return site.net.weave("h1", "policy", f"--npc-socket={site.controllers.socket('h1')}", *argv)


def list_flows(site: Site) -> dict[tuple[str, str, int, str], int]:
    """Return the number of connections by client, server, port and verdict."""
    flows = json.loads(site.net.weave("h1", "flows", "--json"))["Flows"]
    return {
        (
            flow["From"]["Name"].split(".")[0] if flow["From"]["ContainerID"] else flow["From"]["Name"],
            flow["To"]["Name"].split(".")[0] if flow["To"]["ContainerID"] else flow["To"]["Name"],
            flow["Port"],
            flow["Verdict"],
        ): flow["Connections"]
        for flow in flows
        if flow["Port"] != 53
    }


def test_flows_name_the_container_on_each_of_its_bridges(site: Site) -> None:
    assert site.wget("agent", "api.example").returncode == 0
    assert site.wget("reader", "files.example").returncode == 0
    assert site.is_blocked("agent", NAMES["evil.example"])
    assert [site.status(client, published("web")) for client in ("lan", "job")] == ["200", "200"]
    assert site.status("lan", published("orders")) == "200"
    assert site.is_blocked("h1", published("db", "127.0.0.1"))
    with site.running("plain", network="backend"):
        for name in ("web", "db"):
            site.docker.run("network", "connect", "backend", name)
        plain = site.address("plain", "backend")
        assert site.status("plain", NAMES["cdn.example"]) == "200"
        assert site.status("plain", site.address("web", "backend")) == "200"
        assert site.status("web", site.address("db", "backend")) == "200"
        for name in ("web", "db"):
            site.docker.run("network", "disconnect", "backend", name)
    assert list_flows(site) == {
        ("agent", NAMES["api.example"], 80, "allowed"): 1,
        ("reader", NAMES["files.example"], 80, "allowed"): 1,
        ("agent", NAMES["evil.example"], 80, "denied"): 1,
        (LAN, "web", 80, "allowed"): 1,
        ("job", HOST, PUBLISHED["web"], "allowed"): 1,
        ("unknown-client", "web", 80, "allowed"): 1,
        (LAN, "orders", 80, "allowed"): 1,
        ("unknown-client", "db", 80, "denied"): 1,
        (plain, "web", 80, "allowed"): 1,
        ("web", "db", 80, "allowed"): 1,
    }


def test_a_suggested_policy_keeps_the_recorded_traffic(site: Site, tmp_path: Path) -> None:
    def send_requests() -> None:
        assert site.wget("shop", "cdn.example").returncode == 0
        assert site.status("h1", "127.0.0.1:8005") == "200"

    with site.running("shop", "-p", "8005:80", f"--dns={LAN}"):
        send_requests()
        [suggested] = json.loads(run_policy(site, "suggest", "--for=app=shop", "--json"))["items"]
        (tmp_path / "shop.json").write_text(json.dumps(suggested))
        assert json.loads(run_policy(site, "try", "--json", str(tmp_path / "shop.json")))["cuts"] == []
        site.controllers.set(*POLICIES, suggested)
        send_requests()
        assert site.is_blocked("shop", NAMES["evil.example"])
    site.controllers.set(*POLICIES)
