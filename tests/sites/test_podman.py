"""A Traefik and a site on Podman, beside a site on Docker."""

import pytest

from tests.lab.world import LAB
from tests.runtimes.hosts import empty_site
from tests.sites import proxies
from tests.sites.proxies import request, start

pytestmark = [*LAB, pytest.mark.variant]


def test_podman_runs_the_proxy_and_a_site_with_a_health_check() -> None:
    with empty_site("podman", "docker") as site:
        podman, docker = site.runtimes.values()
        podman.create_network("proxy", "--ipam-driver=host-local", "--subnet=10.32.0.0/12")
        docker.create_network("proxy", "--opt=subnet=common")
        site.net.weave("h2", "sites", "proxy", "add", "edge/traefik")
        proxies.start_traefik(podman, "traefik", "edge/traefik", ("-p80:80",), *proxies.WEAVE_PROVIDER)
        start(docker, "blog", "blog/web", {"weave.site": "blog.test 80"})
        health_check = ("--health-cmd=wget -qO- http://127.0.0.1/", "--health-interval=disable")
        start(podman, "shop", "shop/web", {"traefik.enable": "true"}, "--expose=80", *health_check)
        site.expect(lambda: request(site.net, "198.51.100.1", "blog.test"), "blog")
        site.expect(lambda: request(site.net, "198.51.100.1", "web-shop"), "no available server")
        podman.run("healthcheck", "run", "shop")
        site.expect(lambda: request(site.net, "198.51.100.1", "web-shop"), "shop")
