"""The codes of the router's components. The tests of some components call `assert_replayed` themselves."""

import socket
from collections.abc import Iterable, Sequence
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from store import MemoryStore
from tests.unit.codes.assertions import assert_checked, assert_replayed, case
from tests.unit.codes.probe_readings import LOST, TO_C2
from tests.unit.codes.simulated_hosts import h1, run_check
from tests.unit.controllers import test_disk
from tests.unit.controllers.host import ME, FakeMesh, fake_host
from tests.unit.controllers.links.direct_peers import NAME, peer
from tests.unit.controllers.networks.test_registry import entry
from tests.unit.controllers.presence.fakes import ScriptedPresence
from tests.unit.features.clusters import test_findings as clusters
from tests.unit.features.policy.policy_set.replicas import make_replica, receive
from tests.unit.features.policy.policy_set.supervised_host import Host as PolicyHost
from tests.unit.mesh.loopback import make_service
from tests.unit.nft.fake_kernel import FakeKernel
from tests.unit.runtimes.secondary import test_pods
from tests.unit.traffic.external_ips import test_dnat
from tests.unit.traffic.services.host import Host as ServiceHost
from tests.unit.traffic.services.test_controller import SHOP
from tests.unit.traffic.sites import test_controller as sites
from tests.unit.traffic.sites.builders import SETTINGS, member, table_of
from tests.unit.traffic.sites.routing.test_table import LOGIN, SITE
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.findings import Finding, Severity
from weave.api.diagnosis.severity import BROKEN, OK, WARNING
from weave.api.errors import RouterNotReady
from weave.api.members import encode_members
from weave.api.traffic.egress import parse_egress_rule
from weave.cni.netavark import PortMapping
from weave.config.settings import parse_settings
from weave.controllers.component import CheckInputs, Component, restore_component_states, start_component_tasks
from weave.controllers.containers.foreign_interfaces import ForeignInterfaceTracker
from weave.controllers.containers.ips.range_watch import RouteOverlapMonitor
from weave.controllers.disk import BackgroundStoreWriter, WriteErrorTrackingStore
from weave.controllers.hosts import controller as hosts
from weave.controllers.links.direct import DirectRoutingController
from weave.controllers.links.link_modes import ENCRYPTS_FOR_MEMBERS
from weave.controllers.lww import VersionedValue
from weave.controllers.member_admission import MEMBERS_ONLY, MemberAdmission
from weave.controllers.members_file import MembersFile
from weave.controllers.names.name_servers import DnsServerController
from weave.controllers.networks.firewall.isolation import NetworkIsolation
from weave.controllers.synced import InitialGossipSync
from weave.dns.records.record_store import RecordStore
from weave.errors import DiskFull
from weave.features.clusters.exports.findings import explain_missing_backends
from weave.features.clusters.findings import explain_isolated_client_subnet
from weave.features.policy.policy_guard import controller as policy_guard
from weave.features.policy.policy_set import gossip as policy_gossip
from weave.features.policy.policy_set.controller import PolicySetController
from weave.features.policy.policy_set.hosts import PolicyHostsClient
from weave.features.policy.policy_set.state import Author, PolicySet, apply_change
from weave.features.policy.policy_set.storage import ReplicaStorage
from weave.hooks import AsyncHook, Hook
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.views import PeerView
from weave.model.addresses import ip_address, ip_interface, ip_network
from weave.model.containers.runtime_containers import ContainerDetails
from weave.model.names import PeerName
from weave.net.model import Endpoint, ForeignRoute
from weave.netlink.replies import Address
from weave.nft import conntrack, managed
from weave.router.components import _core_components
from weave.runtimes.published_ports import controller as podman_ports
from weave.runtimes.secondary.pods import PodNetworkSelectionStore
from weave.traffic.balancing.pools import Frontend, Pool
from weave.traffic.egress.clients import EgressClientTracker
from weave.traffic.egress.controller import EgressController
from weave.traffic.egress.gossip import RULES
from weave.traffic.egress.rule_store import EgressRuleStore
from weave.traffic.external_ips.dnat import OVERFLOW
from weave.traffic.sites.controller import FIRST_POLL_S
from weave.traffic.sites.proxies import provider
from weave.traffic.sites.status.report import list_sites
from weave.wire import pack

RANGE = ip_network("10.32.0.0/12")
SETTINGS_OF_ROUTER = parse_settings([], {})


def endpoint(container: str, *addresses: str) -> Endpoint:
    return Endpoint("02:00:00:00:00:09", tuple(map(ip_interface, addresses)), container, "ethwe", NAME)


class MeshWithPeers(FakeMesh):
    """A mesh with fixed peers, whose unicast messages go to the subscribers of `send`."""

    def __init__(self, *peers: PeerView) -> None:
        self._peers = peers
        self.send = Hook[[PeerName, str, bytes]]()
        self.on_peers_changed = Hook[[]]()
        self.on_connections_changed = Hook[[]]()
        self.on_policy_status_changed = Hook[[]]()

    def peers(self) -> Sequence[PeerView]:
        return self._peers

    def reachable_peers(self) -> set[PeerName]:
        return {ME, *(view.name for view in self._peers)}

    def set_feature(self, _name: str, _value: object) -> None:
        """Accept the capability."""

    def add_features(self, _features: object) -> None:
        """Accept the capabilities."""


class FakeCore(SimpleNamespace):
    """A router core with the given controllers. Any other controller has an empty component, and cannot be called."""

    def __getattr__(self, name: str) -> object:
        return Component(name=name) if name.endswith("component") else FakeCore()


def core_warnings(name: str, **controllers: object) -> list[Finding]:
    """Return the warnings of a component that the router builds around one of its controllers."""
    core: Any = FakeCore(settings=SETTINGS_OF_ROUTER, external_names=None, **controllers)
    parts = (part for stage in _core_components(core) for part in stage.parts)
    return [warning for part in parts if part.name == name for warning in part.warnings()]


# -- the core ---------------------------------------------------------------------------------------------------------


async def test_a_full_disk() -> None:
    store = WriteErrorTrackingStore(test_disk.FullStore())
    with pytest.raises(DiskFull):
        await store.commit([test_disk.ROW])
    assert_replayed("state-not-stored", BROKEN, core_warnings("disk", state_store=store))


def test_a_failed_sleeve() -> None:
    sleeve = SimpleNamespace(run=None, failure="the sleeve process does not respond")
    assert_replayed("sleeve-failed", WARNING, core_warnings("sleeve", sleeve=sleeve))


def test_direct_links_that_the_kernel_refuses() -> None:
    links: Any = SimpleNamespace(run=None, leave=None, host_wide_error="container traffic uses VXLAN: nft failed")
    assert_replayed("direct-routing-failed", WARNING, DirectRoutingController([], [RANGE], links).component.warnings())


async def test_a_vpn_route_inside_the_range(nursery: trio.Nursery) -> None:
    datapath: Any = SimpleNamespace(overlapping_routes=lambda _: [ForeignRoute(ip_network("10.40.0.0/16"), "tun0", ())])
    monitor = RouteOverlapMonitor(datapath, [RANGE], tuple)
    await nursery.start(monitor.reconciler.run)
    assert_replayed("range-overlaps-route", WARNING, core_warnings("routes", range_watch=monitor))


async def test_a_dns_server_that_cannot_bind(tmp_path: Path, nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    settings = replace(SETTINGS_OF_ROUTER, resolv_conf=tmp_path / "resolv.conf")
    synced = InitialGossipSync(ME, expects_peers=False)
    controller = DnsServerController(settings, RecordStore(me=ME), FakeMesh(), ME, tuple, synced, ScriptedPresence(ME))
    controller.server.listen([ip_address("192.0.2.1")])  # no interface has this address
    await nursery.start(controller.server.run)
    while not controller.server.problems:  # noqa: ASYNC110 - no event signals this value
        await trio.sleep(1)
    assert_replayed("dns-not-listening", WARNING, controller.component.warnings())


async def test_a_host_with_too_many_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    addresses = [Address(1, ip_interface(f"10.0.{n >> 8}.{n & 255}/16"), 0) for n in range(hosts.MAX_ADDRESSES + 1)]
    monkeypatch.setattr(hosts, "Netlink", nullcontext)
    monkeypatch.setattr(hosts.inspection, "list_addresses", lambda _netlink: addresses)
    store = MemoryStore()
    controller = hosts.HostController(
        FakeMesh(),
        ScriptedPresence(ME),
        "h1",
        "weave",
        targets=(),
        store=store,
        persister=BackgroundStoreWriter(store),
        synced=InitialGossipSync(ME, expects_peers=False),
        ring_owners=tuple,
        on_changed=Hook(),
        stop_dialling=Hook(),
    )
    assert_replayed("too-many-host-addresses", WARNING, controller.component.warnings())


# -- runtimes ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("code", "verdict", "update"),
    [
        case("cni-config-overridden", BROKEN, "overridingConfig", "05-cilium.conflist"),
        case("pods-not-attached", BROKEN, "unattached", [f"shop/web-{number}" for number in range(20)]),
        case("agent-denied", BROKEN, "denied", "listing pods failed with status 401"),
        case("node-needs-password", WARNING, "needPassword", ["vps"]),
    ],
)
async def test_problems_that_the_kubernetes_agent_reports(code: str, verdict: Severity, update: Sequence[Any]) -> None:
    pods = PodNetworkSelectionStore(MemoryStore())
    await test_pods.report(pods, **dict([update]))
    assert_replayed(code, verdict, pods.component.warnings())


def member_findings(path: Path, *features: str) -> Iterable[Finding]:
    peers = [
        SimpleNamespace(name="p1", nickname="h1", features=(MEMBERS_ONLY, ENCRYPTS_FOR_MEMBERS)),
        SimpleNamespace(name="p2", nickname="h2", features=features),
    ]
    linked: Any = SimpleNamespace(set_members=Hook(), peers=lambda: peers)
    admission = MemberAdmission(
        MembersFile(path), FakeMesh(), linked, on_members_changed=Hook(), remove_links_to_unknown_peers=AsyncHook()
    )
    return admission.component.warnings()


async def test_a_missing_members_file(tmp_path: Path) -> None:
    assert_replayed("members-file-unreadable", BROKEN, MembersFile(tmp_path / "members.json").component.warnings())


async def test_a_member_that_does_not_encrypt(tmp_path: Path) -> None:
    (tmp_path / "members.json").write_bytes(encode_members([]))
    assert_replayed("router-does-not-encrypt", WARNING, member_findings(tmp_path / "members.json", MEMBERS_ONLY))


async def test_a_podman_port_without_ipv6_forwarding(
    monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    monkeypatch.setattr(managed, "host_nftables", FakeKernel)
    monkeypatch.setattr(conntrack, "delete_stale_on_host", lambda _is_stale: None)
    monkeypatch.setattr(podman_ports.sysctl, "is_forwarding", lambda _version: False)
    monkeypatch.setattr(podman_ports.sysctl, "set_route_localnet", lambda _bridge, **_options: None)
    publisher: Any = SimpleNamespace(local_endpoints=lambda: [endpoint("web", "10.32.0.9/12", "fd00::9/64")])
    datapath: Any = SimpleNamespace(host_addresses=lambda: [ip_address("2001:db8::1")], bridge_addresses=list)
    ports = podman_ports.PublishedPortController(MemoryStore(), publisher, datapath, SETTINGS_OF_ROUTER)
    await start_component_tasks(nursery, [ports.component])
    await ports.publish("web", "ethwe", [PortMapping("tcp", None, 8080, 80)])
    assert_replayed("published-port-ipv6-unreachable", WARNING, ports.component.warnings())


# -- why a component keeps c1 from an address -------------------------------------------------------------------------


async def test_an_address_in_an_isolated_network() -> None:
    async with fake_host() as host:
        host.network_registry.apply_network_gossip([entry(NAME, "shop", ip_network("10.40.0.0/24"))])
        isolation = NetworkIsolation(host.network_registry, host.containers, "weave", ME, host.exposure, (RANGE,))
    report = await trio.to_thread.run_sync(run_check, TO_C2, LOST, h1(component=isolation.component))
    assert_checked("networks-isolated", BROKEN, report)


def explaining(explain: Any) -> Component:
    return Component(
        name="explanation",
        check=CheckInputs(explain_unreachable=lambda client, address, _service: explain(client, address)),
    )


JOINED = explaining(lambda _client, address: clusters.healthy().explain_unreachable_address(address, None))
OTHER_SUBNET = explaining(
    lambda client, address: explain_isolated_client_subnet(client, address, [clusters.EAST], [ip_network("10.0.0.0/8")])
)
NO_BACKENDS = explaining(
    lambda _client, address: explain_missing_backends("shop/web", ["east"], {Frontend(address, "tcp", 80): Pool(())})
)


@pytest.mark.parametrize(
    ("code", "verdict", "inputs"),
    [
        case("cluster-address-unknown", BROKEN, "c1 10.40.0.77 80", JOINED),
        case("cluster-ignored", BROKEN, "c1 10.44.0.1 80", JOINED),
        case("address-in-no-cluster", BROKEN, "c1 10.60.0.1 80", JOINED),
        case("cluster-subnet-isolated", BROKEN, "c1 10.40.0.77 80", OTHER_SUBNET),
        case("imported-service-down", BROKEN, "c1 10.32.0.3 80", NO_BACKENDS),
    ],
)
def test_a_component_explains_lost_probes(code: str, verdict: Severity, inputs: Sequence[Any]) -> None:
    command, component = inputs
    assert_checked(code, verdict, run_check(command, LOST, h1(component=component)))


@pytest.mark.parametrize(
    ("code", "verdict", "peers"),
    [
        # The reachable peers, and those without a data path.
        case("clusters-joined", OK, {clusters.W1, clusters.E1, clusters.E2}, ()),
        case("cluster-unreachable", BROKEN, {clusters.W1}, ()),
        case("cluster-hosts-unreachable", WARNING, {clusters.W1, clusters.E1}, ()),
        case("cluster-link-down", BROKEN, {clusters.W1, clusters.E1, clusters.E2}, {clusters.E1}),
    ],
)
def test_the_health_of_joined_clusters(code: str, verdict: Severity, peers: Sequence[Any]) -> None:
    health = replace(clusters.healthy(), reachable_peers=peers[0], peers_with_link_down=peers[1])
    assert_replayed(code, verdict, health.findings())


# -- services, external IPs and egress IPs ----------------------------------------------------------------------------


async def test_services_that_some_containers_cannot_use(
    monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    host = ServiceHost(monkeypatch)
    await host.start(nursery)
    await host.services.commands.add(SHOP)
    host.attachments.append(replace(host.attach("client", "10.32.0.1"), container="adopted", netns=None))
    assert_replayed("service-netns-unknown", BROKEN, host.services.status.component.warnings())


async def test_a_full_return_path(
    monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    host = test_dnat.Host(monkeypatch)
    await host.start(nursery)
    host.reach(test_dnat.OWNER)
    host.dnat.set_pools("test", test_dnat.POOLS)
    await host.transactions()
    assert not list(host.dnat.component.warnings())
    host.kernel.stored[OVERFLOW] = ["tcp"]
    assert_replayed("return-path-full", BROKEN, host.dnat.component.warnings())


async def test_a_container_that_bypasses_its_egress_ip(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    bank = replace(endpoint("bank", "10.40.0.1/12"), labels={"app": "bank"})
    mesh = MeshWithPeers(peer())
    rules = EgressRuleStore(mesh, ME, MemoryStore(), tmp_path / "weave.sock", is_state_outdated=False)
    interfaces = ForeignInterfaceTracker("weave", list, lambda: None)
    egress = EgressController(
        SETTINGS_OF_ROUTER,
        rules=rules,
        clients=EgressClientTracker(rules, SimpleNamespace(local_endpoints=list), lambda: [bank], list, interfaces),
        planner=SimpleNamespace(local_peer=ME, find_working_owner=lambda _address, _rule: ME),
        tables=SimpleNamespace(is_egress_in_use=True, vip_requests={}, trigger_reconcile=Hook()),
        routing=SimpleNamespace(
            bypass_detector=SimpleNamespace(containers_bypassing_egress={bank.container}),
            rerouter=SimpleNamespace(has_default_route=lambda _endpoint: True),
        ),
        mesh=mesh,
        hosts=hosts.HostDirectory({}),
        vips=test_dnat.Host(monkeypatch).vips,
    )
    rule = parse_egress_rule("192.0.2.60", ["label:app=bank"])
    change = ChannelChange(NAME, RULES.encode_key(rule.egress_ip), RULES.encode(VersionedValue(1, rule)))
    egress.component.gossip_handlers[RULES.channel]([change])
    assert_replayed("egress-fault", WARNING, egress.component.warnings())


# -- policy -----------------------------------------------------------------------------------------------------------


def policy_set(directory: Path, *peers: PeerView, has_lost_state: bool = False) -> PolicySetController:
    mesh = MeshWithPeers(*peers)
    storage = ReplicaStorage(MemoryStore(), directory / "weave.sock", is_outdated=has_lost_state)
    return PolicySetController(
        mesh,
        ME,
        Author(1, "h1"),
        storage,
        InitialGossipSync(ME, expects_peers=True),
        set,
        expects_peers=True,
        has_lost_state=has_lost_state,
        creates_ring_alone=False,
        is_kubernetes_node=False,
    )


async def test_a_host_that_has_lost_the_policies(tmp_path: Path, autojump_clock: MockClock) -> None:
    replica = policy_set(tmp_path, has_lost_state=True)
    await restore_component_states(replica.component.parts)
    with pytest.raises(RouterNotReady):
        await replica.wait_before_attach()
    assert_replayed("policy-set-unknown", BROKEN, replica.component.warnings())


async def test_concurrent_edits_of_a_policy(tmp_path: Path) -> None:
    replica = make_replica(tmp_path, make_service("h1"))
    await replica.change({"default/db": "{}"})
    await receive(replica, apply_change(PolicySet(), {"default/db": '{"spec": {}}'}, Author(2, "h2"), time=1))
    assert_replayed("policy-edit-lost", WARNING, replica.component.warnings())


class HostWithPolicyFile(PolicyHost):
    """A host whose `weave-npc` has a policy file that selects a remote container."""

    async def query(self, _path: str) -> object:
        subject = {"address": "10.40.0.1", "direction": "ingress", "container": "db"}
        return {"subjects": [{**subject, "files": ["default/db"], "local": False}]}


async def test_a_policy_file_that_another_host_lacks(tmp_path: Path) -> None:
    def answer(sender: Any, kind: str, _request: bytes) -> None:
        client.component.message_handlers[kind](sender, pack({"a": 1, "open": [0]}))

    remote = peer(**{policy_gossip.FEATURE: policy_gossip.ReplicaSummary(0, b"", True, False).encode()})
    host, mesh = HostWithPolicyFile(tmp_path), MeshWithPeers(remote)
    await host.ensure_running()
    mesh.send.subscribe(answer)
    client = PolicyHostsClient(mesh, PeerName(""), host.replica, host.supervisor, host, dict, tuple)
    assert_replayed("policy-file-missing", WARNING, await client.component.check.query_findings())


async def test_a_boot_without_the_rules_of_weave_npc(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    rulesets: list[str] = []

    async def load(ruleset: str, *_args: object) -> None:
        rulesets.append(ruleset)

    monkeypatch.setattr(policy_guard, "load", load)
    monkeypatch.setattr(policy_guard, "has_policy_admission_table", lambda: bool(rulesets))
    monkeypatch.setattr(policy_guard, "has_policy_table", lambda: False)
    monkeypatch.setattr(socket, "if_nameindex", lambda: [(1, "lo")])
    (tmp_path / "weave.db.policy").touch()
    interfaces = ForeignInterfaceTracker("weave", list, lambda: None)
    guard = policy_guard.PolicyFailClosedGuard(tmp_path / "weave.db", interfaces, trio.lowlevel.checkpoint)
    await restore_component_states([guard.component])
    assert_replayed("policy-not-loaded", BROKEN, guard.component.warnings())


# -- sites ------------------------------------------------------------------------------------------------------------

OTHER_LOGIN = {**LOGIN, "http.middlewares.login.basicauth.users": "b:hash"}
UDP_ROUTER = {"udp.routers.x.entrypoints": "dns"}
OUTPOST = {"http.routers.x.rule": "PathPrefix(`/outpost.goauthentik.io/`)"}
LOGIN_USER = {"http.routers.user.middlewares": "login"}
MTLS = {"http.routers.x.rule": "Host(`a.example.com`)", "http.routers.x.tls.options": "mtls@file"}
BACK_NETWORK = ((ip_interface("10.40.1.2/24"), "shop_default"),)


@pytest.mark.parametrize(
    ("code", "verdict", "containers"),
    [
        case("site-label-invalid", WARNING, member(2, "shop", {"weave.site": "a..example.com"})),
        case("site-not-allowed", WARNING, member(2, "shop", {"http.routers.x.service": "api@internal"})),
        case("site-name-taken", WARNING, member(2, "shop", SITE), member(3, "blog", SITE)),
        case("site-entry-point-taken", WARNING, member(2, "shop", UDP_ROUTER), member(3, "blog", UDP_ROUTER)),
        case("site-rule-narrowed", WARNING, member(2, "shop", SITE), member(3, "blog", OUTPOST)),
        case("site-object-renamed", OK, member(2, "shop", LOGIN), member(3, "blog", OTHER_LOGIN)),
        case("site-definitions-differ", WARNING, member(2, "shop", LOGIN), member(3, "shop", OTHER_LOGIN)),
        case("site-reference-missing", WARNING, member(2, "shop", {"http.routers.web.middlewares": "login"})),
        case("site-no-shared-network", WARNING, member(2, "shop", SITE, addresses=BACK_NETWORK)),
    ],
)
def test_the_labels_of_sites(code: str, verdict: Severity, containers: Sequence[Any]) -> None:
    problems = list_sites(table_of(member(1, "edge", {}), *containers), SETTINGS, {}).problems
    assert_replayed(code, verdict, [problem.finding for problem in problems])


@pytest.mark.parametrize(
    ("code", "verdict", "labels"),
    [
        case("site-reference-ambiguous", WARNING, LOGIN, OTHER_LOGIN, LOGIN_USER),
        case("site-reference-owner-down", WARNING, {}, OTHER_LOGIN, LOGIN_USER),
        case("site-tls-options-differ", WARNING, MTLS, SITE, {}),
        case("site-paths-closed", WARNING, SITE, MTLS, {}),
    ],
)
def test_the_conflicts_of_projects(code: str, verdict: Severity, labels: Sequence[Any]) -> None:
    shop, blog, wiki = labels
    members = member(2, "shop", shop), member(3, "blog", blog), member(4, "wiki", wiki)
    table = table_of(*members, claims={"HTTP middleware login": "shop"}, shares={"a.example.com": ("blog", "shop")})
    assert_replayed(code, verdict, [problem.finding for problem in table.problems])


class SiteHost(sites.Host):
    """A host whose containers have a network namespace."""

    def _list_attachments(self) -> list[ContainerAttachment]:
        return [replace(attachment, netns=Path("netns")) for attachment in super()._list_attachments()]

    def warnings(self) -> list[Finding]:
        return [warning for component in self.sites.components for warning in component.warnings()]


async def listen_on_loopback(*_args: object) -> socket.socket:
    return socket.create_server(("127.0.0.1", 0))


async def test_a_caddy_that_does_not_load_its_file(
    tmp_path: Path, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    host = SiteHost(tmp_path)
    await start_component_tasks(nursery, host.sites.components)
    await host.sites.add_proxy("proxy", "caddy")
    await host.start(1, "proxy", {})
    await trio.sleep(FIRST_POLL_S)
    assert_replayed("site-proxy-outdated", WARNING, host.warnings())


async def test_a_proxy_that_is_missing_or_never_polls(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    monkeypatch.setattr(provider, "namespace", nullcontext)
    monkeypatch.setattr(provider, "namespace_identity", lambda _descriptor: (0, 0))
    monkeypatch.setattr(provider, "run_in_netns_async", listen_on_loopback)
    host = SiteHost(tmp_path)
    await start_component_tasks(nursery, host.sites.components)
    await host.sites.add_proxy("proxy", "traefik")
    await host.settle()
    assert_replayed("site-proxy-missing", WARNING, host.warnings())
    await host.start(1, "proxy", {})
    await trio.sleep(FIRST_POLL_S)
    assert_replayed("site-proxy-silent", WARNING, host.warnings())
    host.running["far"] = ContainerDetails(container_id="far", name="far", labels=sites.SITE)
    await host.settle()
    for_other_hosts = [finding.code for finding in host.sites.components[0].check.findings() if finding.host]
    assert for_other_hosts == ["site-no-shared-network", "site-proxy-silent"]
