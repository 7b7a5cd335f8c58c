"""`docker compose restart` changes no IP of a large project, whose last container waits long in the restart queue."""

import json
from pathlib import Path

import pytest

from tests.lab.dockerd import IMAGE, VERSIONS, docker_hosts
from tests.lab.world import LAB

pytestmark = [*LAB, pytest.mark.needs("dockerd", "docker"), pytest.mark.timeout(600)]
SERVICES = [f"s{number}" for number in range(40)]


@pytest.mark.parametrize("version", VERSIONS)
def test_a_restart_keeps_the_ips_of_forty_containers(version: str, tmp_path: Path) -> None:
    service = {"image": IMAGE, "command": "httpd -f", "stop_signal": "SIGKILL"}
    file = tmp_path / "compose.yaml"
    file.write_text(
        json.dumps({"services": dict.fromkeys(SERVICES, service), "networks": {"default": {"driver": "weave"}}})
    )
    with docker_hosts("large", version, hosts=("h1",)) as hosts:
        docker = hosts.docker["h1"]

        def list_ips() -> list[str]:
            template = "--format={{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
            return docker.run("inspect", template, *(docker.service("large", name) for name in SERVICES)).split()

        docker.start_project("large", file)
        before = list_ips()
        docker.compose("large", file, "restart")
        assert list_ips() == before
        assert len(set(before)) == len(SERVICES)
