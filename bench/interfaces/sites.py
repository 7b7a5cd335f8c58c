"""Add a Traefik and many sites to a network. Each site is a Docker container, and each host has half of them."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import cast

from bench.containers.docker_clusters import NETWORK, in_parallel
from bench.framework.harness import CannotMeasure
from bench.interfaces.network import DEADLINE_S, HOSTS, Network
from tests.lab.dockerd import IMAGE
from tests.sites import proxies
from weave.api.diagnosis.check import CheckReport
from weave.api.traffic.sites import SitesReport
from weave.lab import probes

SITE_COUNT = 40
PROXY = "edge/traefik"


@contextmanager
def serve_sites(network: Network) -> Iterator[None]:
    """Run the proxy and the sites, from the moment at which `weave check` has no finding about them."""
    if not proxies.TRAEFIK.exists():
        raise CannotMeasure("Traefik is not installed; run `make proxies`")
    network.weave("sites", "proxy", "add", PROXY)
    options = ("--publish=80:80", *proxies.mount_program(proxies.TRAEFIK))
    _start(network, HOSTS[0], PROXY, options, ("traefik", *proxies.TRAEFIK_OPTIONS, *proxies.WEAVE_PROVIDER))
    in_parallel(partial(_start_sites, network), HOSTS)
    probes.wait_for(partial(_count_sites, network), SITE_COUNT.__eq__, "some sites are missing", DEADLINE_S)
    probes.wait_for(partial(_list_problems, network), lambda problems: not problems, "the sites fail", DEADLINE_S)
    yield
    for host in network.cluster.hosts.values():
        host.docker.run("rm", "--force", *host.docker.run("ps", "--quiet", "--filter=name=^sites-").split())
    network.weave("sites", "proxy", "rm", PROXY)


def _start_sites(network: Network, host: int) -> None:
    for number in range(HOSTS.index(host), SITE_COUNT, len(HOSTS)):
        label = f"--label=weave.site=site{number}.example.com 80"
        _start(network, host, f"site{number}/web", (label,), ("serve", f"site{number}"))


def _start(network: Network, host: int, workload: str, options: tuple[str, ...], command: tuple[str, ...]) -> None:
    identity = (f"--name=sites-{workload.replace('/', '-')}", *proxies.label_options(workload, {}))
    network.cluster.hosts[host].docker.run(
        "run", "--detach", f"--network={NETWORK}", "--dns=127.0.0.1", *identity, *options, IMAGE, *command
    )


def _count_sites(network: Network) -> int:
    return len(cast("SitesReport", network.client.request_json("GET", "sites"))["Sites"])


def _list_problems(network: Network) -> list[str]:
    report = cast("CheckReport", network.client.request_json("GET", "check"))
    return [row["Text"] for row in report["Findings"] if row["State"] == "broken" or row.get("Starting")]
