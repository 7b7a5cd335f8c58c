"""The service of a label belongs to its project."""

import json

import pytest

from tests.deploy.operator import operator_with_hosts
from tests.deploy.shop import SERVICE_NAME, server
from tests.lab.dockerd import IMAGE
from tests.lab.world import LAB

pytestmark = [*LAB, pytest.mark.needs("dockerd", "docker"), pytest.mark.timeout(400)]


def test_a_service_ends_with_its_project_and_no_other_project_changes_it() -> None:
    with operator_with_hosts("labels") as operator:
        net, docker = operator.hosts.net, operator.hosts.docker["h1"]

        def list_services() -> list[tuple[list[str], list[str]]]:
            return [(row["Addresses"], row["Ports"]) for row in json.loads(net.weave("h1", "service", "ls", "--json"))]

        operator.write_project({"h2": ["web"]}, {"web": server("v1", deploy={"update_config": {"monitor": "0s"}})})
        operator.run("up")
        [declared] = list_services()
        operator.run("down")
        net.until(list_services, [].__eq__, "the service outlasts its project")
        operator.run("up")
        assert list_services() == [declared]
        operator.run("down")

        docker.create_network("blog")
        docker.run("run", "-d", "--network=blog", f"--label=weave.service={SERVICE_NAME} 81:80", IMAGE, "serve", "blog")
        others = net.until(list_services, bool, "the other label declares no service")
        assert "has no effect" in operator.run("up", status=1)
        assert list_services() == others
