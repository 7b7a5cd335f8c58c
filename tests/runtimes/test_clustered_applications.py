"""etcd and Redis with Sentinel lose no acknowledged write in a Compose restart, a router restart and a failover.

h1: etcd1, redis1 (the first primary), both writers        h2: etcd2, etcd3, redis2, redis3, sentinel
"""

import json
import re
import signal
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.lab.busybox import rootfs_with
from tests.lab.dockerd import HOSTS, VERSIONS, Dockerd, DockerHosts, docker_hosts
from tests.lab.world import LAB
from tests.programs import package_file

pytestmark = [
    *LAB,
    pytest.mark.needs("dockerd", "docker", "docker-compose", "/usr/bin/etcd", "redis-server", "redis-cli"),
    pytest.mark.timeout(600),
]
PROJECT = "clustered"
COMPOSE_FILE = Path(__file__).with_name("clustered.yaml")
WRITERS = ("etcd-writer", "redis-writer")
ETCD_MEMBERS = ("etcd1", "etcd2", "etcd3")
SERVICES = {"h1": ("etcd1", "redis1", *WRITERS), "h2": ("etcd2", "etcd3", "redis2", "redis3", "sentinel")}
DEADLINE_S = 90
MIN_NEW_WRITES = 5
ALL_KEYS = {"key": "AA==", "range_end": "AA=="}


@dataclass(frozen=True, slots=True)
class Project:
    """The Compose project on both hosts."""

    hosts: DockerHosts

    def docker(self, service: str) -> Dockerd:
        return self.hosts.docker["h1" if service in SERVICES["h1"] else "h2"]

    def container(self, service: str) -> str:
        return self.docker(service).service(PROJECT, service)

    def execute(self, service: str, *argv: str) -> str:
        return self.docker(service).run("exec", self.container(service), *argv)

    def stop(self, service: str) -> None:
        self.docker(service).run("kill", self.container(service))

    def list_ips(self, service: str) -> list[str]:
        return re.findall(r"inet (10\.\S+)/", self.execute(service, "ip", "-4", "address"))

    def call_etcd(self, member: str, path: str, body: object) -> Any:
        url = f"http://{member}:2379/v3/{path}"
        return json.loads(self.execute("etcd-writer", "wget", "-qO-", f"--post-data={json.dumps(body)}", url))

    def find_etcd_leaders(self) -> list[str]:
        statuses = {member: self.call_etcd(member, "maintenance/status", {}) for member in ETCD_MEMBERS}
        return [member for member, status in statuses.items() if status.get("leader") == status["header"]["member_id"]]

    def call_sentinel(self, command: str) -> str:
        return self.execute("sentinel", "redis-cli", "-p", "26379", "sentinel", command, "cache")

    def wait_for_replicas(self, ips: set[str]) -> None:
        """Wait until Sentinel lists exactly these replicas, and all are in sync."""

        def read_link_states() -> dict[str, str]:
            fields = r"^ip\n(\S+)$.*?^master-link-status\n(\S+)$"
            return dict(re.findall(fields, self.call_sentinel("replicas"), re.MULTILINE | re.DOTALL))

        self.hosts.net.until(read_link_states, dict.fromkeys(ips, "ok").__eq__, "Sentinel's replicas", DEADLINE_S)

    def list_acknowledged(self, writer: str) -> set[str]:
        return set(self.docker(writer).run("logs", self.container(writer)).split())

    def wait_for_writes(self, event: str) -> None:
        """Wait until both applications have acknowledged further writes."""
        before = {writer: len(self.list_acknowledged(writer)) for writer in WRITERS}
        self.hosts.net.until(
            lambda: {writer: len(self.list_acknowledged(writer)) - before[writer] for writer in WRITERS},
            lambda new_writes: min(new_writes.values()) >= MIN_NEW_WRITES,
            f"no writes after {event}",
            DEADLINE_S,
        )

    def check(self, host: str) -> set[str]:
        """Return the codes of the findings of `weave check`."""
        report = self.hosts.net.lab.execute(host, "weave", "check", "--json", timeout=DEADLINE_S).stdout
        return {finding["Code"] for finding in json.loads(report)["Findings"]}


@pytest.fixture(params=VERSIONS)
def project(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Project]:
    image = tmp_path / "image.tar"
    image.write_bytes(
        rootfs_with(*(package_file(f"/usr/bin/{name}") for name in ("etcd", "redis-server", "redis-cli")))
    )
    with docker_hosts("clustered", request.param) as hosts:
        for host, docker in hosts.docker.items():
            docker.run("import", str(image), "clustered")
            docker.create_project(PROJECT, COMPOSE_FILE, *SERVICES[host])
        for host, docker in hosts.docker.items():
            docker.compose(PROJECT, COMPOSE_FILE, "start", *SERVICES[host])
        yield Project(hosts)


def test_no_acknowledged_write_is_lost(project: Project) -> None:
    net = project.hosts.net
    ips = {service: project.list_ips(service) for service in SERVICES["h2"]}
    replica_ips = {*ips["redis2"], *ips["redis3"]}
    project.wait_for_replicas(replica_ips)
    project.wait_for_writes("the first start")

    project.hosts.docker["h2"].compose(PROJECT, COMPOSE_FILE, "restart")
    project.wait_for_writes("the Compose restart")
    assert {service: project.list_ips(service) for service in SERVICES["h2"]} == ips

    for host in HOSTS:
        net.lab.kill(host, signal.SIGTERM)
        net.lab.start(host)
        net.connected(*HOSTS)
    project.wait_for_writes("the router restart")
    project.wait_for_replicas(replica_ips)
    assert not project.check("h2") & {"container-has-two-identities", "peer-on-gateway-bridge"}

    [leader] = net.until(project.find_etcd_leaders, lambda leaders: len(leaders) == 1, "no leader", DEADLINE_S)
    project.stop(leader)
    project.stop("redis1")
    project.wait_for_writes("the failover")

    etcd_keys, redis_keys = map(project.list_acknowledged, WRITERS)
    for member in sorted({*ETCD_MEMBERS} - {leader}):
        assert etcd_keys <= {row["key"] for row in project.call_etcd(member, "kv/range", ALL_KEYS)["kvs"]}
    primary = project.call_sentinel("get-master-addr-by-name").split()[0]
    assert primary in replica_ips
    assert redis_keys <= {*project.execute("redis-writer", "redis-cli", "-h", primary, "smembers", "keys").split()}
