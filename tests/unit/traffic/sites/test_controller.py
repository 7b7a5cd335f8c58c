"""The controller with a real replica, a runtime whose containers the test sets, and no kernel."""

import json
from dataclasses import replace
from ipaddress import ip_address, ip_interface
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from store import MemoryStore
from tests.unit.controllers.presence.snapshots import connected_presence
from tests.unit.mesh.loopback import make_service
from weave.api import codes
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.severity import is_broken
from weave.controllers.component import start_component_tasks
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.controllers.replicated import COMPACT_INTERVAL_S
from weave.dns.records.record_store import RecordStore
from weave.errors import LocalError
from weave.hooks import Hook
from weave.mesh import channels
from weave.mesh.peers import MeshConfig
from weave.model.containers.runtime_containers import (
    ContainerDetails,
    ContainerNetworking,
    Health,
    RuntimeContainer,
    Unready,
)
from weave.model.networks import NetworkMap
from weave.net.model import Endpoint
from weave.traffic.sites.controller import SiteController
from weave.traffic.sites.gossip import SettingKind
from weave.traffic.sites.publisher import ContainerPublisher
from weave.traffic.sites.replica import SiteReplica

SITE = {"weave.site": "a.example.com 80"}
HOST = "Host(`a.example.com`)"
ADMIN = "PathPrefix(`/admin`)"
LONG_PATH = f"Path(`/{'x' * 600}`)"


def login(rule: str) -> dict[str, str]:
    return {
        "traefik.enable": "true",
        "traefik.http.routers.login.rule": rule,
        "traefik.http.services.login.loadbalancer.server.port": "4180",
    }


class Host:
    def __init__(self, runtime_directory: Path) -> None:
        self.running: dict[str, ContainerDetails] = {}
        self.endpoints: dict[str, Endpoint] = {}
        self.query_count = 0
        mesh = make_service("me", seed=bytes(32), config=MeshConfig(negotiated_channels=channels.ALL_NEGOTIATED))
        (me,) = mesh.core.reachable_peers()
        self.records = RecordStore(me=me)
        self.inventory = RuntimeInventory()
        self.inventory.detail_sources.subscribe(self._describe)
        self.replica = replica = SiteReplica(mesh, me, MemoryStore())
        service: Any = {"Name": "edge", "Addresses": [], "Backends": [{"Address": "10.32.0.1"}]}
        self.unreachable_hosts: list[str] = []
        self.sites = SiteController(
            SimpleNamespace(socket=runtime_directory / "weave.sock", container_ranges=()),
            replica,
            lambda settings: ContainerPublisher(
                replica,
                settings,
                local_peer=me,
                runtime_inventory=self.inventory,
                attachments=self._list_attachments,
                local_endpoints=self.endpoints.values,
                find_secondary_ips=lambda _interfaces: (),
                list_drained=tuple,
                wait_until_synced=trio.lowlevel.checkpoint,
            ),
            lambda: [service],
            list_external_ips=lambda: {"edge": [ip_address("192.0.2.50")]},
            mesh=mesh,
            presence=SimpleNamespace(current=connected_presence(me), on_changed=Hook()),
            networks=SimpleNamespace(network_map=NetworkMap(), on_changed=Hook(), find_nickname=str),
            datapath=SimpleNamespace(underlay_addresses=tuple, foreign_container_subnets=list, host_addresses=dict),
            name_registrar=SimpleNamespace(record_store=self.records, is_enabled=True),
            attachments=self._list_attachments,
            unreachable_hosts=lambda: self.unreachable_hosts,
            expects_peers=False,
        )

    async def _describe(self) -> list[ContainerDetails]:
        self.query_count += 1
        return list(self.running.values())

    def _list_attachments(self) -> list[ContainerAttachment]:
        return [
            ContainerAttachment(row.container, "eth0", row.mac, row.addresses, 1450) for row in self.endpoints.values()
        ]

    async def start(self, number: int, name: str, labels: dict[str, str]) -> None:
        self.running[name] = ContainerDetails(container_id=name, name=name, labels=labels, created_at=number)
        self.endpoints[name] = Endpoint(f"mac{number}", (ip_interface(f"10.32.0.{number}/12"),), name, "eth0", None)
        await self.settle()

    async def stop(self, name: str) -> None:
        del self.running[name], self.endpoints[name]
        await self.settle()

    async def settle(self) -> None:
        self.sites.publisher.read_containers()
        await trio.sleep(1)

    def site(self, kind: str) -> Any:
        document = self.sites.view().traefik_document("proxy")
        assert document is not None
        return json.loads(document.body).get("http", {}).get(kind, {}).get("site:a.example.com", {})

    def servers(self) -> list[str]:
        service = self.site("services")
        return [server["url"] for server in service.get("loadbalancer", {}).get("servers", ())]


@pytest.fixture
async def host(tmp_path: Path, nursery: trio.Nursery) -> Host:
    host = Host(tmp_path)
    await start_component_tasks(nursery, host.sites.components)
    await host.start(1, "proxy", {})
    await host.start(2, "shop1", SITE)
    assert (host.query_count, list(host.replica.containers.all_keys())) == (0, [])
    await host.sites.add_proxy("proxy", "traefik")
    await trio.sleep(1)
    return host


async def test_a_project_keeps_its_host_name_until_it_is_released(host: Host, autojump_clock) -> None:
    await host.start(3, "blog", SITE)
    assert await host.sites.release("shop") == []
    await host.stop("shop1")
    assert host.servers() == []
    assert [row["Finding"]["Code"] for row in host.sites.report()["Findings"]] == ["site-name-taken"]
    assert "a.example.com" in await host.sites.release("shop")
    await host.settle()
    await host.start(2, "shop1", SITE)
    assert host.servers() == ["http://10.32.0.3:80"]


@pytest.mark.parametrize(
    ("rule", "remainder"),
    [
        (HOST, None),
        (f"{HOST} && {ADMIN}", f"{HOST} && !{ADMIN}"),
        (f"{HOST} && {LONG_PATH}", f"{HOST} && !{LONG_PATH}"),
        (f"{HOST} && Path(`/{'x' * 4000}`)", None),
    ],
    ids=["name", "path", "long", "too long"],
)
async def test_a_stopped_login_keeps_its_paths_until_they_are_released(
    host: Host, rule: str, remainder: str | None, autojump_clock
) -> None:
    await host.start(3, "shop2", login(rule))
    assert await host.sites.release("shop") == []
    await host.stop("shop1")
    await host.stop("shop2")
    await host.start(2, "shop1", SITE)
    assert host.site("routers").get("rule") == remainder
    assert "the paths of shop2 in a.example.com" in await host.sites.release("shop")
    assert host.site("routers")["rule"] == HOST


@pytest.mark.parametrize(
    ("rule", "remainder"),
    [(f"{HOST} && {ADMIN}", f"{HOST} && !{ADMIN}"), ("Host(`b.example.com`)", HOST), ("invalid(", None)],
)
async def test_a_reservation_follows_valid_labels(host: Host, rule: str, remainder: str | None, autojump_clock) -> None:
    for labels in (login(HOST), login(rule)):
        await host.start(3, "shop2", labels)
        await host.stop("shop2")
    assert host.site("routers").get("rule") == remainder


async def test_drained_and_unhealthy_containers_are_no_servers(host: Host, autojump_clock) -> None:
    await host.start(3, "shop2", SITE)
    await host.sites.set_drained("shop1", is_drained=True)
    await host.settle()
    assert host.servers() == ["http://10.32.0.3:80"]
    host.running["shop2"] = replace(host.running["shop2"], health=Health.UNHEALTHY)
    await host.sites.set_drained("shop1", is_drained=False)
    await host.settle()
    assert host.servers() == ["http://10.32.0.2:80"]


async def test_a_paused_container_is_a_server_only_if_no_other_is_up(host: Host, autojump_clock) -> None:
    await host.start(3, "shop2", SITE)
    host.inventory.set_unready_containers("docker", {"shop1": Unready.PAUSED})
    await host.settle()
    assert host.servers() == ["http://10.32.0.3:80"]
    await host.stop("shop2")
    assert host.servers() == ["http://10.32.0.2:80"]


async def test_a_stopped_proxy_is_an_error_while_a_site_needs_it(host: Host, autojump_clock) -> None:
    for container, is_error in (("proxy", True), ("shop1", False)):
        await host.stop(container)
        [missing] = [finding for finding in host.sites._list_warnings() if finding.has_code(codes.SITE_PROXY_MISSING)]
        assert is_broken(missing) is is_error


async def test_a_runtime_that_restarts_changes_nothing(host: Host, autojump_clock) -> None:
    host.running.clear()
    await host.settle()
    assert host.servers() == ["http://10.32.0.2:80"]


async def test_only_a_proxy_gets_the_configuration(host: Host, autojump_clock) -> None:
    assert host.sites.view().traefik_document("shop1") is None
    for workload, proxy_type in (("../etc", "caddy"), ("a/../b", "caddy"), ("proxy", "nginx")):
        with pytest.raises(LocalError):
            await host.sites.add_proxy(workload, proxy_type)


async def test_sites_resolve_to_the_external_ip_while_their_domain_is_named(host: Host, autojump_clock) -> None:
    await host.sites.put(SettingKind.DOMAIN, "example.com")
    await host.settle()
    assert host.records.addresses("a.example.com") == [ip_address("192.0.2.50")]
    await host.sites.remove(SettingKind.DOMAIN, "example.com")
    await host.settle()
    assert host.records.addresses("a.example.com") == []


async def test_a_stopped_site_keeps_its_dns_name_until_it_is_released(host: Host, autojump_clock) -> None:
    name = (b"a", b"example", b"com")
    await host.sites.add_domain("example.com", (), ())
    await host.stop("shop1")
    assert host.records.resolve_own_name(name, ()) == [ip_address("192.0.2.50")]
    await host.stop("proxy")
    assert host.records.resolve_own_name(name, ()) == []
    await host.sites.release("shop")
    await host.settle()
    assert host.records.resolve_own_name(name, ()) is None


async def test_the_upstreams_come_and_go_with_their_domain(host: Host, autojump_clock) -> None:
    lan, upstreams = ("192.0.2.0/24",), ("127.0.0.11",)
    for invalid in ((lan, ("dns.example",)), (("lan",), upstreams), ((), upstreams)):
        with pytest.raises(LocalError):
            await host.sites.add_domain("example.com", *invalid)
    assert (host.sites.settings().domains, host.sites.settings().upstreams) == ({}, {})
    for servers in (upstreams, (), upstreams):
        await host.sites.add_domain("example.com", lan, servers)
        assert host.sites.report()["Domains"] == [{"Name": "example.com", "LAN": [*lan], "Upstreams": [*servers]}]
    await host.sites.remove_domain("example.com")
    assert host.sites.settings().upstreams == {}


async def test_removing_the_last_proxy_leaves_no_entry(host: Host, autojump_clock) -> None:
    await host.start(3, "shop2", login(HOST))
    await host.sites.remove(SettingKind.PROXY, "proxy")
    await trio.sleep(3 * COMPACT_INTERVAL_S)
    assert [*host.replica.settings.all_keys(), *host.replica.containers.all_keys()] == []


async def test_a_second_grant_extends_the_first(host: Host, autojump_clock) -> None:
    for projects in (("dash", "radarr"), ("dash", "sonarr")):
        await host.sites.share("a.example.com", projects)
    assert host.sites.report()["Shared"] == {"a.example.com": ["dash", "radarr", "sonarr"]}


@pytest.mark.parametrize(
    ("key", "value", "is_served"),
    [
        ("traefik.http.routers.x.middlewares", "login@file", False),
        ("Traefik.HTTP.Middlewares.x.basicauth.users", "a:hash", False),
        ("traefik.http.routers.x.tls.options", "mtls@file", False),
        ("traefik.http.routers.x.rule", f"{HOST} && ClientIP(`192.168.1.0/24`)", False),
        ("traefik.http.routers.x.rule", "Host(`query.example.com`)", True),
        ("traefik.http.routers.x.middlewares", "", True),
        ("traefik.http.middlewares.x.compress", "true", True),
    ],
)
async def test_a_login_without_the_enable_label_closes_the_site(
    host: Host, key: str, value: str, is_served: bool, autojump_clock
) -> None:
    await host.start(2, "shop1", SITE | {key: value})
    assert bool(host.servers()) is is_served
    assert ("'traefik.enable' must be true or false" not in str(host.sites.report()["Findings"])) is is_served
    [entry] = host.replica.containers.entries_by_peer("shop1").values()
    assert key not in dict(entry.labels)


@pytest.mark.parametrize(("labels", "is_served"), [({"traefik.enable": "1"}, False), ({"traefik.enable": "0"}, True)])
async def test_a_login_without_effect_closes_the_site(
    host: Host, labels: dict[str, str], is_served: bool, autojump_clock
) -> None:
    router = {
        "traefik.http.routers.x.middlewares": "login@file",
        "traefik.http.services.x.loadbalancer.server.port": "80",
    }
    await host.start(2, "shop1", SITE | router | labels)
    assert bool(host.servers()) is is_served
    assert ("would bypass the middlewares" not in str(host.sites.report()["Findings"])) is is_served


async def test_an_unreachable_host_may_run_the_missing_proxy(host: Host, autojump_clock) -> None:
    await host.sites.add_proxy("edge/far", "traefik")
    assert "weave sites proxy rm edge/far" in str(host.sites.report()["Findings"])
    host.unreachable_hosts = ["vps"]
    findings = [row["Finding"] for row in host.sites.report()["Findings"]]
    assert (findings[0]["Code"], findings[0]["Other"]) == ("peer-unreachable", "vps")
    assert "proxy rm" not in str(findings)


async def test_all_hosts_learn_of_ignored_traefik_labels(host: Host, autojump_clock) -> None:
    await host.start(2, "shop1", SITE | {"traefik.http.routers.a.tls": "true"})
    assert "site-labels-not-enabled" in [row["Finding"]["Code"] for row in host.sites.report()["Findings"]]


async def test_a_site_without_a_container_stays_known(host: Host, autojump_clock) -> None:
    await host.sites.put(SettingKind.CLAIM, "stopped.example.com", ("shop",))
    assert "stopped.example.com" in host.sites.report()["Stopped"]
    assert "stopped.example.com" in str(host.sites.components[0].check.findings())
    query = host.sites.components[0].check.inspect_containers
    assert query is not None
    assert await query() == []

    async def list_containers() -> list[RuntimeContainer]:
        return [RuntimeContainer("id", "shop", {}, ContainerNetworking(), is_running=False, has_site_labels=True)]

    host.inventory.container_sources.subscribe(list_containers)
    assert [finding.cause for finding in await query()] == ["no container serves stopped.example.com: shop is stopped"]
