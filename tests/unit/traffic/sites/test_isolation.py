"""A container gets only the requests that its own labels admit, for any projects, hosts, ages and labels.

The test routes requests through the rendered configuration as Traefik does, and compares each backend with its labels.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import ip_interface, ip_network
from itertools import product
from random import Random
from typing import Any

import pytest

from tests.unit.traffic.sites.builders import ME, OTHER, config_of, member, table_of
from tests.unit.traffic.sites.traefik_model import ENTRY_POINTS, Request, expand, matches, route, select_by_priority
from weave.api.traffic.sites import BackendState, ProxyType
from weave.traffic.sites.proxies.documents import render_traefik
from weave.traffic.sites.state import Member

RULES = {
    "http": (
        *("Host(`a.test`)",) * 3,
        "Host(`b.test`)",
        "Host(`a.test`) || Host(`b.test`)",
        "Host(`a.test`) && PathPrefix(`/admin`)",
        "Host(`a.test`) && PathPrefix(`/api`)",
        "PathPrefix(`/admin`)",
        "PathPrefix(`/`)",
    ),
    "tcp": ("HostSNI(`a.test`)", "HostSNI(`b.test`)", "HostSNI(`a.test`) || HostSNI(`b.test`)"),
    "udp": ("",),
}
STATES = (*(BackendState.UP,) * 5, BackendState.STARTING, BackendState.UNHEALTHY, BackendState.DRAINING)


REQUESTS = (
    *(Request("http", *row) for row in product(ENTRY_POINTS, ("a.test", "b.test", "c.test"), ("/", "/admin", "/api"))),
    *(Request("tcp", *row) for row in product(ENTRY_POINTS, ("a.test", "b.test"))),
    *(Request("udp", entry_point) for entry_point in ENTRY_POINTS),
)


@dataclass(frozen=True)
class Container:
    """A container, with its labels in the form of Traefik's configuration for one protocol."""

    member: Member
    protocol: str
    config: Mapping[str, Any]
    site: str

    @property
    def workload(self) -> str:
        return self.member.container.workload

    def routers_for(self, request: Request) -> list[Any]:
        return [
            router
            for router in self.config["routers"].values()
            if request.protocol == self.protocol and matches(router, request)
        ]


def generate_router(rng: Random, protocol: str, middlewares: Sequence[str], services: Sequence[str]) -> dict[str, Any]:
    if protocol == "udp":
        return {"entrypoints": [rng.choice(ENTRY_POINTS)]}
    router: dict[str, Any] = {"rule": rng.choice(RULES[protocol])}
    optional = {
        "middlewares": (0.6, [rng.choice(middlewares)]),
        "entrypoints": (0.2, [rng.choice(ENTRY_POINTS)]),
        "priority": (0.2, rng.choice(("1", "99"))),
        "service": (0.3, rng.choice(services)),
    }
    return router | {key: value for key, (chance, value) in optional.items() if rng.random() < chance}


def generate_config(rng: Random, protocol: str, *, is_complete: bool) -> dict[str, Any]:
    """Return the objects of a container. If they are complete, they refer to no other container."""
    middlewares: dict[str, Any] = {
        name: {"ipallowlist": {"sourcerange": [f"{name}-{rng.randrange(2)}"]}}
        for name in ("lan", "vpn")
        if protocol != "udp" and (is_complete or rng.random() < 0.7)
    }
    if protocol == "http" and (is_complete or rng.random() < 0.4):
        middlewares["all"] = {"chain": {"middlewares": [rng.choice(("lan", "vpn"))]}}
    service: dict[str, Any] = {"loadbalancer": {"server": {"port": "80"}}}
    if protocol == "http" and rng.random() < 0.1:
        service["middlewares"] = ["vpn"]
    services = {"one": service} if is_complete else dict.fromkeys(rng.choice(((), ("one",), ("two",))), service)
    references = ([*middlewares], [*services]) if is_complete else (("lan", "vpn", "all", "sso@file"), ("one", "two"))
    names = rng.sample(("x", "y", "z"), rng.randint(1, 3))
    routers = {name: generate_router(rng, protocol, *references) for name in names}
    return {"routers": routers, "services": services, "middlewares": middlewares}


def flatten(options: Mapping[str, Any], prefix: str) -> Iterator[tuple[str, str]]:
    for key, value in options.items():
        if isinstance(value, dict):
            yield from flatten(value, f"{prefix}.{key}")
        else:
            yield f"{prefix}.{key}", value if isinstance(value, str) else ",".join(value)


def generate_containers(rng: Random, *, are_replicas: bool = False) -> list[Container]:
    """Return containers from the oldest to the newest. Most are edited copies of their predecessor."""
    protocol = rng.choice(("http", "http", "http", "http", "tcp", "udp"))
    containers: list[Container] = []
    for number in range(1, rng.randint(3, 5)):
        config = generate_config(rng, protocol, is_complete=are_replicas)
        if containers and rng.random() < 0.6:
            previous = containers[-1].config
            kind = rng.choice(("routers", "middlewares"))
            edit = dict(rng.sample([*config[kind].items()], min(1, len(config[kind]))))
            config = {**previous, kind: previous[kind] | edit}
        site = "a.test" if not are_replicas and rng.random() < 0.15 else ""
        labels = dict(flatten(config, protocol)) | ({"weave.site": site, "enable": "true"} if site else {})
        workload = "shop/web" if are_replicas else rng.choice(("shop/web",) * 3 + ("shop/gate", "blog/web"))
        project, service = workload.split("/")
        peer = rng.choice((ME, ME, ME, OTHER))
        parsed = member(number, project, labels, peer, service=service, state=rng.choice(STATES))
        containers.append(Container(parsed, protocol, config, site))
    return containers


def has_middlewares_of(router: Mapping[str, Any], container: Container, applied: set[str]) -> bool:
    """Return whether a request has passed a router's middlewares. For a lookup, any definition will do."""
    required = expand(router.get("middlewares", ()), container.config["middlewares"]) - {"all"}
    return required <= applied | {name.partition("-")[0] for name in applied}


def is_admitted(request: Request, applied: set[str], backend: Container, containers: Sequence[Container]) -> bool:
    if own_routers := backend.routers_for(request):
        return any(has_middlewares_of(router, backend, applied) for router in select_by_priority(own_routers))
    return (request.protocol, request.host_name) == ("http", backend.site) or any(
        router.get("service") in backend.config["services"]
        for other in containers
        if other.workload != backend.workload
        for router in other.routers_for(request)
    )


@pytest.mark.parametrize("seed", range(8))
def test_a_container_gets_only_the_requests_that_its_labels_admit(seed: int) -> None:
    rng = Random(seed)
    for _ in range(50):
        containers = generate_containers(rng)
        shares = rng.choice(({}, {"a.test": ("blog", "shop")}))
        config = config_of(table_of(*(container.member for container in containers), shares=shares))
        for request in REQUESTS:
            for numbers, applied in route(config, request):
                for number in numbers:
                    assert is_admitted(request, applied, containers[number - 1], containers), (request, number)


@pytest.mark.parametrize("seed", range(4))
def test_each_request_for_the_newest_replica_that_is_up_has_a_backend(seed: int) -> None:
    rng = Random(seed)
    for _ in range(50):
        containers = generate_containers(rng, are_replicas=True)
        table = table_of(*(container.member for container in containers))
        up = [container for container in containers if table.hosts.state_of(container.member) is BackendState.UP]
        if not up:
            continue
        config = config_of(table)
        for request in filter(up[-1].routers_for, REQUESTS):
            backends = [numbers for numbers, _ in route(config, request)]
            assert backends, request
            assert all(backends), request


@pytest.mark.parametrize(
    ("network", "proxy_count", "served_in"),
    [("", 1, {"public", "internal"}), ("", 2, set()), ("internal", 2, {"internal"})],
)
def test_the_site_of_a_service_is_served_only_in_its_network(
    network: str, proxy_count: int, served_in: set[str]
) -> None:
    forwarder = member(5, "via", {"weave.site": "nas.test 80"}, addresses=((ip_interface("10.32.0.5/12"), network),))
    table = table_of(forwarder, proxies={f"edge/proxy{n}": ProxyType.TRAEFIK for n in range(proxy_count)})
    documents = {
        name: render_traefik(table, frozenset({(ip_network("10.32.0.0/12"), name)})) for name in ("public", "internal")
    }
    assert {name for name, document in documents.items() if b"10.32.0.5" in document.body} == served_in
