"""`weave compose` builds, sends, pins and removes images. h1 has the classic image store, and h2 that of containerd."""

import os
import re
from collections.abc import Iterator

import pytest

from tests.deploy.image_registry import PASSWORD, USER, ImageRegistry, image_registry
from tests.deploy.ssh_operator import CLASSIC, CONTAINERD, PROGRAMS, STORES, SshOperator, operated_hosts
from tests.lab.dockerd import IMAGE, SUITES
from tests.lab.world import LAB

pytestmark = [*LAB, pytest.mark.needs(*PROGRAMS), pytest.mark.timeout(600)]
SERVICE = {
    "command": "sleep 1d",
    "network_mode": "none",
    "stop_signal": "SIGKILL",
    "healthcheck": {"test": "true", "interval": "1m", "start_period": "1m", "start_interval": "100ms"},
}
DOCKERFILE = f"FROM {IMAGE}\nCOPY large /large\nCOPY version /version\n"
UP = "up --detach --pull always"
COMBINATIONS = [(version, store) for version in SUITES for store in STORES]
"""Docker's version, and the operator's image store."""
SEEN_TAGS: set[str] = set()
"""The tags that h1 has ever listed. The containerd store of Docker 26 does not list an image with a reused layer."""


@pytest.fixture(scope="module", params=COMBINATIONS, ids="-".join)
def lab(request: pytest.FixtureRequest) -> Iterator[SshOperator]:
    version, store = request.param
    with operated_hosts("images", version, {"h1": CLASSIC, "h2": CONTAINERD, "h3": store}) as operator:
        (operator.directory / "Dockerfile").write_text(DOCKERFILE)
        (operator.directory / "large").write_bytes(os.urandom(2_000_000))
        yield operator


@pytest.fixture
def registry(lab: SshOperator) -> Iterator[ImageRegistry]:
    """Yield a private registry, to which the hosts are logged in."""
    with image_registry(lab.docker, lab.address) as server:
        log_in(lab, server)
        yield server


def log_in(lab: SshOperator, registry: ImageRegistry) -> None:
    """The hosts share root's home."""
    lab.succeed(f"echo {PASSWORD} | ssh h1 docker login --username {USER} --password-stdin {registry.name}")


def compose(lab: SshOperator, arguments: str, status: int = 0) -> str:
    done = lab.run(f"weave compose {arguments}")
    print(f"$ weave compose {arguments}\n{done.stdout}")
    assert done.returncode == status
    SEEN_TAGS.update(lab.hosts.docker["h1"].run("image", "ls", "--format={{.Repository}}:{{.Tag}}").split())
    return done.stdout


def deploy(lab: SshOperator, version: str) -> list[str]:
    """Return how many layers each host has got."""
    (lab.directory / "version").write_text(version)
    return re.findall(r"sent (\d) of 3 layers", compose(lab, "up"))


def on_hosts(lab: SshOperator, *arguments: str) -> list[str]:
    return [lab.hosts.docker[host].run(*arguments) for host in lab.targets]


def read_versions(lab: SshOperator) -> list[str]:
    return on_hosts(lab, "exec", "shop-web-1", "cat", "/version")


def list_tags(lab: SshOperator, repository: str) -> list[list[str]]:
    tags = sorted(tag for tag in SEEN_TAGS if tag.startswith(f"{repository}:") and "<none>" not in tag)
    daemons = [lab.hosts.docker[host] for host in lab.targets]
    return [[tag for tag in tags if docker.call("image", "inspect", tag).returncode == 0] for docker in daemons]


def count_tags(lab: SshOperator, repository: str) -> list[int]:
    return list(map(len, list_tags(lab, repository)))


def test_a_build_sends_only_missing_layers_and_leaves_nothing(lab: SshOperator) -> None:
    before = on_hosts(lab, "image", "ls", "-aq")
    lab.write_project({"web": {**SERVICE, "build": "."}})
    assert deploy(lab, "1") == ["2", "2"]
    assert "buildkit" in lab.docker.run("history", "--format={{.Comment}}", "shop-web")
    assert (deploy(lab, "2"), read_versions(lab)) == (["1", "1"], ["2", "2"])

    containers = on_hosts(lab, "ps", "-aq")
    assert (deploy(lab, "2"), on_hosts(lab, "ps", "-aq")) == ([], containers)
    assert ("sent" in compose(lab, "rollback"), read_versions(lab)) == (False, ["1", "1"])

    assert (deploy(lab, "3"), read_versions(lab), count_tags(lab, "shop-web")) == (["1", "1"], ["3", "3"], [3, 3])
    compose(lab, "down")
    assert (on_hosts(lab, "image", "ls", "-aq"), count_tags(lab, "shop-web")) == (before, [0, 0])


def test_a_private_image_needs_a_login_on_the_host(lab: SshOperator, registry: ImageRegistry) -> None:
    name = f"{registry.name}/private"
    registry.publish(name, "1")
    lab.write_project({"web": {**SERVICE, "image": name}})
    lab.succeed(f"ssh h1 docker logout {registry.name}")
    assert f"cannot pull {name}" in compose(lab, "up", status=1)
    log_in(lab, registry)
    compose(lab, "up")
    assert read_versions(lab) == ["1", "1"]
    compose(lab, "down")


def test_a_release_pins_a_pulled_tag(lab: SshOperator, registry: ImageRegistry) -> None:
    repository = f"{registry.name}/web"
    services = {"web": {**SERVICE, "image": repository}}
    registry.publish(repository, "1")
    lab.write_project(services, hosts={"h1": ["web"]})
    compose(lab, "up")
    registry.publish(repository, "2")
    lab.write_project(services)
    compose(lab, "up")
    assert read_versions(lab) == ["1", "1"]

    compose(lab, "up --pull")
    assert read_versions(lab) == ["2", "2"]
    compose(lab, "rollback")
    assert (compose(lab, "up").count("no change"), read_versions(lab)) == (2, ["1", "1"])

    registry.publish(repository, "3")
    for host in lab.targets:
        compose(lab, f"--host {host} pull")
    compose(lab, "up")
    assert (read_versions(lab), count_tags(lab, repository)) == (["3", "3"], [4, 4])
    compose(lab, "down")
    assert list_tags(lab, repository) == [[f"{repository}:latest"]] * 2


def test_an_adopted_image_is_pinned_and_never_removed(lab: SshOperator, registry: ImageRegistry) -> None:
    name = f"{registry.name}/adopted"
    lab.write_project({"web": {**SERVICE, "image": name}})

    def start_by_hand(host: str, version: str) -> None:
        registry.publish(name, version)
        lab.succeed(f"ssh {host} docker compose -p shop --project-directory /srv/weave/shop -f - {UP} < compose.yaml")

    lab.succeed("for host in h1 h2; do ssh $host mkdir -p /srv/weave/shop; done")
    start_by_hand("h1", "old")
    start_by_hand("h2", "other")
    assert "up --pull" in compose(lab, "up", status=1)
    start_by_hand("h2", "old")
    containers, images = on_hosts(lab, "ps", "-aq"), on_hosts(lab, "inspect", "--format={{.Image}}", "shop-web-1")
    lab.hosts.docker["h2"].run("stop", "shop-web-1")
    compose(lab, "up")
    assert on_hosts(lab, "ps", "-q") == containers

    registry.publish(name, "new")
    compose(lab, "up --pull")
    compose(lab, "down")
    for host, image in zip(lab.targets, images, strict=True):
        assert lab.hosts.docker[host].run("run", "--rm", "--network=none", image, "cat", "/version") == "old"
    assert count_tags(lab, name) == [1, 1]


def test_the_hosts_build_for_an_operator_without_docker(lab: SshOperator) -> None:
    without_daemon = f"DOCKER_HOST=unix://{lab.directory}/none weave compose up"
    lab.write_project({"web": {**SERVICE, "build": ".", "image": "own"}})
    assert "--no-build" in lab.run(without_daemon).stdout

    lab.write_project({"web": {**SERVICE, "build": ".", "image": "own"}}, build="host")
    for version in "ab":
        (lab.directory / "version").write_text(version)
        lab.succeed(without_daemon)
    containers = on_hosts(lab, "ps", "-aq")
    lab.succeed(without_daemon)
    assert (read_versions(lab), on_hosts(lab, "ps", "-aq")) == (["b", "b"], containers)
    compose(lab, "rollback")
    assert read_versions(lab) == ["a", "a"]
    compose(lab, "down")
