"""A host publishes ports on its own addresses, and reports the ports that it does not publish."""

from dataclasses import replace
from ipaddress import ip_address

import pytest
import trio
from trio.testing import MockClock

from tests.unit.codes.assertions import assert_replayed
from tests.unit.threads import run_without_thread
from tests.unit.traffic.services.host import ME, PEER, Host
from weave.api.address_request import parse_address_requests
from weave.api.diagnosis.severity import BROKEN, WARNING
from weave.api.errors import Conflict
from weave.api.traffic.services import ServiceSpec, parse_service_label, publish_warnings
from weave.controllers.hosts.directory import HostRecord
from weave.mesh.gossip.entries import ChannelChange
from weave.netlink.netfilter.conntrack import NatEntry
from weave.netlink.sock_diag import Listener
from weave.nft.conntrack import StaleEntryFilter
from weave.traffic.external_ips import dnat
from weave.traffic.services.definitions import commands
from weave.traffic.services.gossip import Backend, BackendState
from weave.traffic.services.publish import controller
from weave.traffic.services.publish.gossip import STATUSES, PublishStatus

OWN, BACKEND, CLIENT = map(ip_address, ("172.31.0.10", "10.32.0.7", "203.0.113.9"))


class PublishingHost(Host):
    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        super().__init__(monkeypatch)
        self.host_addresses = [OWN, ip_address("2001:db8::10"), ip_address("169.254.53.53")]
        self.listeners: list[Listener] = []
        self.deletions: list[StaleEntryFilter] = []
        monkeypatch.setattr(commands, "require_capable_hosts", lambda *_: None)
        monkeypatch.setattr(dnat, "_end_stale_connections", lambda _snapshot: None)
        monkeypatch.setattr(controller.sysctl, "is_forwarding", lambda version: version == 4)
        monkeypatch.setattr(controller, "read_listeners", lambda _protocols: self.listeners)
        monkeypatch.setattr(controller, "describe_socket_users", lambda inodes: dict.fromkeys(inodes, "Docker"))
        monkeypatch.setattr(controller, "delete_stale_on_host", self.deletions.append)

    async def start(self, nursery: trio.Nursery) -> None:
        for task in (*self.dnat.component.tasks, *self.publisher.component.tasks):
            await nursery.start(task)
        await super().start(nursery)

    async def transactions(self) -> str:
        await trio.sleep(5)
        text, self.kernel.log = "".join(self.kernel.log), []
        return text


def mail(host: str) -> ServiceSpec:
    return replace(parse_service_label("mail 25 53/udp"), publish_hosts=(host,))


@pytest.fixture
async def host(monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery, autojump_clock: MockClock) -> PublishingHost:
    monkeypatch.setattr(trio.to_thread, "run_sync", run_without_thread)
    made = PublishingHost(monkeypatch)
    await made.start(nursery)
    made.receive_backends("mail", Backend(BACKEND, BackendState.UP, needs_masquerade=True))
    return made


async def test_a_host_dnats_its_own_address_and_keeps_the_client_ip(
    host: PublishingHost, autojump_clock: MockClock
) -> None:
    report = await host.services.commands.add(mail("h1"))
    assert report["Published"] == [{"Host": "h1", "State": "published", "Conflicts": []}]
    loaded = await host.transactions()
    assert f"weave_host_ports vips4 {{ {OWN} }}" in loaded
    assert "weave_outside_nat masqueraded4" not in loaded
    assert "weave_outside_nat reverse_vips4" not in loaded
    assert not [*host.publisher.component.warnings()]


async def test_another_host_loads_only_the_return_path(host: PublishingHost, autojump_clock: MockClock) -> None:
    assert publish_warnings([await host.services.commands.add(mail("vps"))]) == [
        "vps has not confirmed the ports of the service mail; run `weave status` there"
    ]
    change = ChannelChange(PEER, b"mail", STATUSES.encode(PublishStatus(mail("vps").ports)))
    host.publisher.component.gossip_handlers[STATUSES.channel]([change])
    assert not publish_warnings(host.services.status.reports())
    loaded = await host.transactions()
    assert f"{BACKEND} . tcp . 25" in loaded
    assert "weave_host_ports" not in loaded
    host.reach()
    assert "dead_hosts" not in await host.transactions(), "the kernel of the VPS forwards while its router is down"


async def test_a_later_listener_is_reported_and_gets_the_open_udp_flows(
    host: PublishingHost, autojump_clock: MockClock
) -> None:
    await host.services.commands.add(mail("h1"))
    host.listeners = [Listener(17, ip_address("0.0.0.0"), 53, inode=1)]
    await trio.sleep(5)
    [finding] = host.publisher.component.warnings()
    assert_replayed("published-port-taken", BROKEN, [finding])
    assert finding.cause == "h1 does not publish port 53/udp of the service mail: Docker has the port"
    flow = NatEntry(17, CLIENT, 1, OWN, 53, BACKEND, 53, CLIENT, 1, has_seen_reply=True)
    [deletion] = host.deletions
    assert deletion.is_stale(flow)
    assert not deletion.is_stale(flow._replace(protocol=6))
    host.listeners = []
    await trio.sleep(5)
    assert not [*host.publisher.component.warnings()]
    assert len(host.deletions) == 2


async def test_a_host_that_has_left_is_reported(host: PublishingHost, autojump_clock: MockClock) -> None:
    await host.services.commands.add(mail("former"))
    assert_replayed("publish-host-unknown", BROKEN, host.publisher.component.warnings())


async def test_a_renamed_host_keeps_its_ports(host: PublishingHost, autojump_clock: MockClock) -> None:
    host.set_hosts({ME: HostRecord("edge", frozenset(), ("h1",))})
    assert not publish_warnings([await host.services.commands.add(mail("h1"))])
    assert "weave_host_ports" in await host.transactions()
    with pytest.raises(Conflict, match="published for the service mail"):
        await host.services.commands.add(replace(mail("edge"), name="other"))


async def test_an_ambiguous_nickname_publishes_on_no_host(host: PublishingHost, autojump_clock: MockClock) -> None:
    host.reach(PEER)
    host.set_hosts(dict.fromkeys((ME, PEER), HostRecord("h1", frozenset())))
    await host.services.commands.add(mail("h1"))
    assert "weave_host_ports" not in await host.transactions()
    assert_replayed("publish-host-ambiguous", BROKEN, host.publisher.component.warnings())
    host.set_hosts({ME: HostRecord("h1", frozenset())})
    assert "weave_host_ports" in await host.transactions()


async def test_ipv6_is_not_published_without_forwarding(host: PublishingHost, autojump_clock: MockClock) -> None:
    await host.services.commands.add(mail("h1"), parse_address_requests(["10.32.1.9/12", "fd00::9/64"]))
    assert "2001:db8::10" not in await host.transactions()
    assert_replayed("published-without-ipv6", WARNING, host.publisher.component.warnings())
