"""Each outage is one cause in `weave check`, and one incident. The hold time of notifications is real.

    receiver --- LAN ---+--- h1   Traefik, and six sites
                        +--- h2   six sites
                        +--- h3   the database of these sites, and a site that needs no database

The tests share one lab, and the last one cuts a host's power.
"""

import json
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from tests.lab.dockerd import IMAGE, DockerHosts, docker_hosts
from tests.lab.world import LAB, Box
from tests.scripts import read_script
from tests.sites import proxies
from tests.sites.proxies import DOCKER_VERSION, SETTLE_S
from weave.features.notify.sender import MIN_HOLD_S
from weave.lab.names import SWITCH, namespace

pytestmark = [*LAB, pytest.mark.needs("dockerd", "curl"), pytest.mark.timeout(600)]
LAPTOP, PROXY = "198.51.100.200", "198.51.100.1"
CLIENTS = {f"app{number}": f"h{1 + number % 2}" for number in range(12)}
CLIENT = """mkdir -p /www/cgi-bin; cat > /www/cgi-bin/index.cgi << 'END'
#!/bin/sh
timeout 2 wget -qO /dev/null http://database/ || printf 'Status: 500 No Database\\r\\n'
printf 'Content-Type: text/plain\\r\\n\\r\\nfine'
END
busybox chmod +x /www/cgi-bin/index.cgi; exec httpd -f -h /www"""
MESSAGE_S = 240.0
DROP_UDP = "table bridge provider { chain forward { type filter hook forward priority 0; " + (
    "ip saddr 198.51.100.3 ip protocol udp drop; ip daddr 198.51.100.3 ip protocol udp drop; }; }"
)


@pytest.fixture(scope="module")
def lab() -> Iterator[DockerHosts]:
    with docker_hosts("outages", DOCKER_VERSION, hosts=("h1", "h2", "h3")) as hosts, ThreadPoolExecutor(2) as pool:

        def start_client(name: str) -> None:
            labels = proxies.label_options(f"{name}/web", {"weave.site": f"{name}.test 80"})
            options = ("--stop-signal=KILL", "--network=proxy", *labels)
            hosts.docker[CLIENTS[name]].run("run", "-d", *options, IMAGE, "sh", "-c", CLIENT)

        hosts.net.inside(SWITCH, "ip", "address", "add", f"{LAPTOP}/24", "dev", "br0")
        for docker in hosts.docker.values():
            docker.create_network("proxy", "--opt=subnet=common")
        hosts.net.weave("h1", "sites", "proxy", "add", "edge/traefik")
        proxies.start_traefik(hosts.docker["h1"], "traefik", "edge/traefik", ("-p80:80",), *proxies.WEAVE_PROVIDER)
        proxies.start(hosts.docker["h3"], "database", "shop/db", {})
        proxies.start(hosts.docker["h3"], "static", "static/web", {"weave.site": "static.test 80"})
        list(pool.map(start_client, CLIENTS))
        yield hosts


@pytest.fixture
def inbox(lab: DockerHosts, tmp_path: Path) -> Iterator[Path]:
    """Provide the file of a new receiver, once all sites work."""
    lab.net.until(lambda: list_errors(lab), [].__eq__, "the sites do not work", 2 * SETTLE_S)
    requests = tmp_path / "requests"
    requests.touch()
    switch = Box(namespace(lab.net.lab.name, SWITCH))
    with switch.running(sys.executable, "-ISuc", read_script("tcp/plain_webhook_receiver"), str(requests)):
        lab.net.lab.client("h1").request_json(
            "PUT", "notify", "receivers", "phone", body={"url": f"http://{LAPTOP}:8080/"}
        )
        yield requests
        lab.net.weave("h1", "notify", "rm", "phone")


def list_errors(lab: DockerHosts) -> list[dict[str, Any]]:
    report = json.loads(lab.net.lab.execute("h1", "weave", "check", "--json", timeout=120).stdout)
    return [row for row in report["Findings"] if row["State"] == "broken" or row.get("Starting")]


def expect_one_fault(lab: DockerHosts, inbox: Path, code: str, site_count: int) -> None:
    """Wait for the first message, and for any incident that would have followed it."""
    lab.net.until(inbox.read_text, bool, "no message arrives", MESSAGE_S)
    time.sleep(MIN_HOLD_S)
    errors = list_errors(lab)
    print(*(f"{row['ExplainedBy']} > {row['Code']}: {row['Cause']}" for row in errors), inbox.read_text(), sep="\n")
    assert [row["Code"] for row in errors if not row["ExplainedBy"]] == [code]
    assert len(errors) > len(CLIENTS)
    [line] = (line for request in inbox.read_text().splitlines() for line in json.loads(request).splitlines())
    assert f"It affects app0.test, app1.test, app10.test and {site_count - 3} more." in line
    [receiver] = json.loads(lab.net.weave("h1", "notify", "ls", "--json"))["Receivers"]
    assert len(receiver["Incidents"]) == 1


def test_a_stopped_database_with_twelve_clients(lab: DockerHosts, inbox: Path) -> None:
    lab.docker["h3"].run("stop", "database")
    try:
        expect_one_fault(lab, inbox, "container-not-running", len(CLIENTS))
    finally:
        lab.docker["h3"].run("start", "database")


def test_dropped_udp(lab: DockerHosts, inbox: Path) -> None:
    lab.net.inside(SWITCH, "nft", DROP_UDP)
    try:
        expect_one_fault(lab, inbox, "link-no-reply", len(CLIENTS) + 1)
    finally:
        lab.net.inside(SWITCH, "nft", "delete table bridge provider")


def test_a_dead_host(lab: DockerHosts, inbox: Path) -> None:
    lab.net.inside("h3", "ip", "link", "set", "eth0", "down")
    expect_one_fault(lab, inbox, "peer-down", len(CLIENTS) + 1)
