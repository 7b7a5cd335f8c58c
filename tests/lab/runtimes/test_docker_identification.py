"""A container that starts while the router cannot reach Docker's API is closed until the router has read its labels.

The router has its own path to the API socket. The test removes that path, as a restart of dockerd with `live-restore`
does for a router in a container.
"""

from pathlib import Path

import pytest

from tests.lab.dockerd import IMAGE, Dockerd, docker_hosts
from tests.lab.world import LAB
from weave.model.containers.labels import COMPOSE_PROJECT, COMPOSE_SERVICE

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.needs("dockerd")]
SERVER = ("sh", "-c", "mkdir -p /www && echo hello > /www/index.html && exec httpd -f -h /www")


def start(docker: Dockerd, name: str, *options: str) -> str:
    """Start a web server, and return its IP."""
    labels = (f"--label={COMPOSE_PROJECT}=shop", f"--label={COMPOSE_SERVICE}={name}")
    docker.run("run", "-d", "--network=shop", f"--name={name}", *labels, *options, IMAGE, *SERVER)
    return docker.run("inspect", "-f", "{{.NetworkSettings.Networks.shop.IPAddress}}", name)


def connects(docker: Dockerd, client: str, server: str) -> bool:
    return "hello" in docker.call("exec", client, "timeout", "2", "wget", "-qO-", f"http://{server}/").stdout


def test_a_container_is_closed_until_a_restarted_router_identifies_it() -> None:
    with docker_hosts("ident", hosts=("h1",)) as hosts:
        net, docker = hosts.net, hosts.docker["h1"]
        docker.create_network("shop", "--opt=subnet=common")
        web = start(docker, "web")
        start(docker, "other")
        net.until(lambda: connects(docker, "other", web), bool, "other does not reach web")

        routers_path = docker.socket
        docker.socket = routers_path.rename(routers_path.with_name("moved.sock"))
        db = start(docker, "db", "--label=weave.allow=web:80", "--label=weave.service=store 80")
        assert not connects(docker, "other", db)
        assert not connects(docker, "db", web)

        net.lab.kill("h1")
        net.lab.start("h1")
        late = start(docker, "late", "--label=weave.egress=db:80")
        assert not connects(docker, "other", db)
        assert not connects(docker, "late", web)
        check = net.lab.execute("h1", "weave", "check", "--json", timeout=60)
        assert check.returncode != 0
        assert "labels-unknown" in check.stdout

        docker.socket = docker.socket.rename(routers_path)
        for client, server in (("web", "db"), ("db", "web"), ("web", "late")):
            net.until(lambda c=client, s=server: connects(docker, c, s), bool, f"{client} does not reach {server}")
        assert not connects(docker, "other", db)
        assert not connects(docker, "late", web)
        assert connects(docker, "web", late)
        net.until(lambda: net.weave("h1", "service", "ls"), lambda text: "store" in text, "db has no service")


def test_a_host_without_policy_labels_starts_no_policy_controller_at_boot() -> None:
    with docker_hosts("idboot", hosts=("h1",)) as hosts:
        net, docker = hosts.net, hosts.docker["h1"]
        docker.create_network("shop", "--subnet=10.42.7.0/24")
        start(docker, "web", "--restart=always", "--ip=10.42.7.10")  # the driver defers a start without a static IP
        start(docker, "other", "--restart=always", "--ip=10.42.7.11")
        net.lab.kill("h1")
        docker.cut_power()
        net.lab.start("h1")
        docker.start()
        net.until(lambda: connects(docker, "other", "web"), bool, "other does not reach web")
        assert "container=docker-" in net.log("h1"), "Docker has started a container before it served its API"
        assert not Path(net.lab.npc_socket("h1")).exists()
