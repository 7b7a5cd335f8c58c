"""Policy labels on two Docker hosts that have no other policy, and on which no test starts weave-npc.

h1: db (weave.allow), agent (weave.egress)        h2: web, job
"""

import json
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.dockerd import IMAGE, VERSIONS, DockerHosts, docker_hosts
from tests.lab.world import LAB
from weave.model.containers.labels import COMPOSE_PROJECT, COMPOSE_SERVICE

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.needs("dockerd", "docker")]
FETCH = "busybox timeout 1 wget -qO-"


def start(hosts: DockerHosts, host: str, service: str, *options: str, command: tuple[str, ...] = ()) -> None:
    labels = (f"--label={COMPOSE_PROJECT}=shop", f"--label={COMPOSE_SERVICE}={service}")
    common = (f"--name={service}", "--network=shop", "--restart=always", "--stop-signal=KILL")
    hosts.docker[host].run("run", "-d", *common, *labels, *options, IMAGE, *(command or ("serve", service)))


def address(hosts: DockerHosts, host: str, service: str) -> str:
    return hosts.docker[host].run("inspect", "-f", "{{.NetworkSettings.Networks.shop.IPAddress}}", service)


def reaches_db(hosts: DockerHosts, client: str) -> bool:
    return hosts.docker["h2"].call("exec", client, *FETCH.split(), address(hosts, "h1", "db")).stdout == "db"


def count_responses(hosts: DockerHosts, server: str) -> int:
    return hosts.docker["h1"].run("logs", "agent").count(server)


@pytest.fixture(scope="module")
def hosts() -> Iterator[DockerHosts]:
    with docker_hosts("npcl", VERSIONS[-1]) as made:
        for daemon in made.docker.values():
            daemon.run("network", "create", "-d", "weave", "--ipam-driver=weave", "--subnet=10.42.7.0/24", "shop")
        for service in ("web", "job"):
            start(made, "h2", service)
        job, web = (address(made, "h2", service) for service in ("job", "web"))
        loop = f"while :; do {FETCH} {job} & {FETCH} {web}; echo; sleep 0.3; done 2>/dev/null"
        start(made, "h1", "agent", "--label=weave.egress=web:80", command=("sh", "-c", loop))
        start(made, "h1", "db", "--label=weave.allow=web:80, 192.0.2.0/24")
        yield made


def test_a_label_is_in_force_from_the_first_packet(hosts: DockerHosts) -> None:
    hosts.net.until(lambda: count_responses(hosts, "web"), bool, "the agent does not reach web")
    hosts.net.until(lambda: reaches_db(hosts, "web"), bool, "web does not reach db")
    assert (count_responses(hosts, "job"), reaches_db(hosts, "job")) == (0, False)


@pytest.mark.parametrize("host", ["h1", "h2"])
def test_every_host_explains_the_label(hosts: DockerHosts, host: str) -> None:
    verdict = json.loads(hosts.net.weave(host, "policy", "trace", "shop/job", "shop/db", "tcp/80", "--json"))
    assert (verdict["destination"]["pod"], verdict["allowed"]) == ("shop/db", False)
    assert verdict["ingress"]["findings"][-1]["policies"] == ["shop/label:db"]
    assert "shop/label:db" in hosts.net.weave(host, "policy", "ls")


def test_a_label_names_a_service_that_is_only_in_a_bridge_network(hosts: DockerHosts) -> None:
    docker = hosts.docker["h1"]

    def fetch(client: str, server: str) -> str:
        return docker.call("exec", client, *FETCH.split(), server).stdout

    def start_in_bridge(service: str) -> None:
        labels = (f"--label={COMPOSE_PROJECT}=shop", f"--label={COMPOSE_SERVICE}={service}")
        docker.run(
            "run", "-d", "--name=sibling", "--network=private", "--ip=172.30.0.9", *labels, IMAGE, "serve", service
        )

    docker.run("network", "create", "--subnet=172.30.0.0/24", "private")
    try:
        start(hosts, "h1", "app", "--label=weave.allow=queue", "--label=weave.egress=queue:80")
        docker.run("network", "connect", "private", "app")
        start_in_bridge("queue")
        hosts.net.until(lambda: fetch("app", "172.30.0.9") and fetch("sibling", "app"), bool, "queue is blocked")
        assert json.loads(hosts.net.weave("h1", "policy", "trace", "shop/app", "172.30.0.9", "tcp/80", "--json"))[
            "allowed"
        ]
        docker.run("rm", "-f", "sibling")
        start_in_bridge("other")
        hosts.net.until(lambda: fetch("sibling", "app"), "".__eq__, "the next owner of the IP is allowed")
    finally:
        docker.call("rm", "-f", "app", "sibling")
        docker.run("network", "rm", "private")


def test_a_misspelt_label_closes_its_container(hosts: DockerHosts) -> None:
    docker = hosts.docker["h1"]

    def fetch(server: str) -> str:
        return hosts.docker["h2"].call("exec", "web", *FETCH.split(), address(hosts, "h1", server)).stdout

    try:
        start(hosts, "h1", "typo", "--label=weave.alow=web")
        start(hosts, "h1", "tagged", "--label=weave.role=web")
        hosts.net.until(lambda: fetch("tagged"), bool, "another label closes a container")
        assert (fetch("typo"), docker.run("exec", "typo", *FETCH.split(), "127.0.0.1")) == ("", "typo")
    finally:
        docker.call("rm", "-f", "typo", "tagged")


def test_attach_enforces_the_labels_of_the_container(hosts: DockerHosts) -> None:
    docker = hosts.docker["h1"]
    labels = (f"--label={COMPOSE_PROJECT}=shop", f"--label={COMPOSE_SERVICE}=late", "--label=weave.allow=web:80")
    docker.run("run", "-d", "--name=late", "--network=none", *labels, IMAGE, "serve", "late")
    try:
        attach = ("env", f"DOCKER_HOST=unix://{docker.socket}", "weave", "attach", "net:10.42.7.0/24", "late")
        server = hosts.net.inside("h1", *attach).split()[0].partition("/")[0]

        def fetch(client: str) -> str:
            return hosts.docker["h2"].call("exec", client, *FETCH.split(), server).stdout

        hosts.net.until(lambda: fetch("web"), bool, "web is blocked")
        assert fetch("job") == ""
    finally:
        docker.call("rm", "-f", "late")


def test_another_host_reports_an_invalid_label(hosts: DockerHosts) -> None:
    start(hosts, "h1", "cache", "--label=weave.allow=web 80")
    try:
        hosts.net.until(
            lambda: hosts.net.lab.execute("h2", "weave", "check", "--json", timeout=60).stdout,
            lambda report: "policy-label-invalid" in report,
            "the label is not reported",
        )
    finally:
        hosts.docker["h1"].run("rm", "-f", "cache")


def test_selectors_match_the_labels_of_traefik_and_no_other_is_gossiped(hosts: DockerHosts, tmp_path: Path) -> None:
    subject, client, backend, token = (f"traefik.http.routers.{name}.service" for name in "abcd")
    start(hosts, "h1", "admin", f"--label={subject}=x", f"--label={backend}=x", f"--label={token}=s3cret")
    start(hosts, "h2", "ops", f"--label={client}=x")
    peer = {"podSelector": {"matchLabels": {client: "x"}}}
    spec = {"podSelector": {"matchLabels": {subject: "x"}}, "ingress": [{"from": [peer]}]}
    policy = {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": "admin"},
        "spec": spec,
    }
    (tmp_path / "admin.json").write_text(json.dumps(policy), encoding="utf-8")

    def reaches_admin(source: str) -> bool:
        return hosts.docker["h2"].call("exec", source, *FETCH.split(), address(hosts, "h1", "admin")).stdout == "admin"

    try:
        hosts.net.weave("h1", "policy", "apply", "--watch=1", str(tmp_path / "admin.json"), timeout=120)
        assert not reaches_admin("job")
        hosts.net.until(lambda: reaches_admin("ops"), bool, "ops does not reach admin")
        hosts.net.weave("h2", "service", "add", "panel", "80", f"--of=label:{backend}=x", "--check=none")
        hosts.net.wait("h2", lambda report: report["Services"][0]["Backends"], "has no backend")
        assert "s3cret" not in str([hosts.net.report(host) for host in hosts.docker])
        hosts.net.weave("h2", "service", "rm", "panel")
        hosts.net.weave("h1", "policy", "rm", "admin", timeout=120)
        hosts.net.wait("h2", lambda report: "traefik" not in str(report["Endpoints"]), "still has the labels")
    finally:
        hosts.docker["h1"].run("rm", "-f", "admin")
        hosts.docker["h2"].run("rm", "-f", "ops")


def test_no_packet_escapes_while_docker_starts_the_containers_at_boot(hosts: DockerHosts) -> None:
    hosts.net.lab.kill("h1", signal.SIGKILL)
    hosts.docker["h1"].cut_power()
    hosts.net.lab.start("h1")
    hosts.docker["h1"].start()
    before = count_responses(hosts, "web")
    hosts.net.until(lambda: count_responses(hosts, "web"), lambda count: count > before, "the agent stays blocked")
    hosts.net.until(lambda: reaches_db(hosts, "web"), bool, "db stays blocked")
    assert (count_responses(hosts, "job"), reaches_db(hosts, "job")) == (0, False)
