"""The order in which a host prepares for VIPs, and what a restart keeps."""

from ipaddress import ip_address, ip_network
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from weave.controllers.component import in_start_order
from weave.controllers.networks.firewall import vip_gateways
from weave.controllers.networks.firewall.vip_gateways import GatewayUser, VipGatewayController
from weave.hooks import Hook
from weave.model.addresses import IPNetwork
from weave.system.reconciler import running_reconcilers

COMMON, SHOP, FULL = map(ip_network, ("10.32.0.0/12", "10.42.7.0/24", "10.42.8.0/29"))
VIP = ip_address("192.0.2.50")


class Host:
    """Records what the controller does to the kernel, as the datapath, the isolation and the bridge's addresses."""

    def __init__(self, socket: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.socket = socket
        self.steps: list[str] = []
        self.is_forwarding = self.is_masquerading = self.has_lan_guard = False
        self.interfaces = ["eth0", "eth1"]
        self.guarded: frozenset[str] = frozenset()
        self.exposed_subnets = frozenset[IPNetwork]()
        self.vip_gateway_subnets = frozenset[IPNetwork]()
        self.on_bridge_addresses_published = Hook()
        monkeypatch.setattr(vip_gateways.sysctl, "is_forwarding", lambda _version: self.is_forwarding)
        monkeypatch.setattr(vip_gateways.sysctl, "disable_ipv4_forwarding", lambda: self.steps.append("disable"))
        monkeypatch.setattr(
            vip_gateways.inspection,
            "list_links",
            lambda _netlink: [SimpleNamespace(index=1, name=name, kind="", master=0) for name in self.interfaces],
        )

    async def start_router(self, nursery: trio.Nursery) -> VipGatewayController:
        allocator: Any = SimpleNamespace(default_subnets=(COMMON,), is_in_ipam_range=lambda _subnet: True)
        controller = VipGatewayController(
            self.socket,
            "weave",
            datapath=self,
            exposure=self,
            isolation=self,
            lan_guard=self,
            subnet_allocator=allocator,
        )
        for _, component in in_start_order([controller.component]):
            if component.restore_state is not None:
                await component.restore_state()
            for task in component.tasks:
                await nursery.start(task)
        self.steps.clear()
        return controller

    def set_vip_forwarding(self, _subnets: frozenset[IPNetwork], interfaces: frozenset[str]) -> None:
        self.guarded = interfaces

    async def run(self, task_status: trio.TaskStatus[None]) -> None:
        task_status.started()

    async def set_enabled(self, is_enabled: bool) -> None:
        if is_enabled != self.has_lan_guard:
            self.has_lan_guard = is_enabled
            self.steps.append("guard" if is_enabled else "unguard")

    async def apply_rules(self) -> None:
        self.steps.append("isolate")

    async def set_vip_subnets(self, subnets: frozenset[IPNetwork]) -> None:
        self.is_forwarding |= bool(subnets)
        self.steps.append(f"forward {len(subnets)}")

    async def ensure_gateway(self, _purpose: object, subnet: IPNetwork) -> None:
        if subnet == FULL:
            await trio.sleep_forever()
        self.vip_gateway_subnets |= {subnet}
        self.steps.append("gateway")

    async def remove_vip_gateway(self, subnet: IPNetwork) -> None:
        self.vip_gateway_subnets -= {subnet}


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Host:
    return Host(tmp_path / "weave.sock", monkeypatch)


async def request(controller: VipGatewayController, *subnets: IPNetwork) -> None:
    for user in GatewayUser:
        controller.request(user, {VIP: subnets} if subnets and user is GatewayUser.SERVICES else {})
    controller.set_routed_subnets(frozenset())
    await trio.sleep(10)


async def test_the_lan_is_blocked_before_the_host_forwards(
    host: Host, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    controller = await host.start_router(nursery)
    assert not controller.is_prepared(VIP)
    await request(controller, SHOP)
    assert host.steps == ["isolate", "forward 1", "isolate", "gateway"]
    assert host.guarded == {"eth0", "eth1"}
    assert controller.is_prepared(VIP)


@pytest.mark.parametrize(
    ("was_forwarding", "added", "is_disabled"), [(False, [], True), (True, [], False), (False, ["docker0"], False)]
)
async def test_forwarding_ends_with_the_last_vip_unless_another_program_may_need_it(
    was_forwarding: bool,
    added: list[str],
    is_disabled: bool,
    host: Host,
    nursery: trio.Nursery,
    autojump_clock: MockClock,
) -> None:
    host.is_forwarding = was_forwarding
    await request(await host.start_router(nursery), SHOP)
    host.interfaces += added
    await request(await host.start_router(nursery))
    assert ("disable" in host.steps) is is_disabled
    assert not host.guarded
    assert not host.vip_gateway_subnets


async def test_a_restarted_router_removes_nothing_before_all_requests(
    host: Host, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    await request(await host.start_router(nursery), SHOP)
    controller = await host.start_router(nursery)
    controller.request(GatewayUser.EGRESS, {})
    await trio.sleep(10)
    assert host.vip_gateway_subnets == {SHOP}
    assert "forward 0" not in host.steps
    controller.request(GatewayUser.SERVICES, {VIP: [SHOP]})
    assert controller.is_prepared(VIP), "the host keeps its VIP without a gap"


async def test_a_full_subnet_is_reported_and_delays_no_other_network(
    host: Host, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    controller = await host.start_router(nursery)
    await request(controller, FULL, SHOP)
    assert host.vip_gateway_subnets == {SHOP}
    assert controller.is_prepared(VIP)
    assert f"cannot allocate a gateway IP in {FULL}" in str(running_reconcilers()[0].error)


async def test_a_drained_host_allocates_its_gateway_after_the_drain(
    host: Host, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    controller = await host.start_router(nursery)
    controller.set_drained(True)
    await request(controller, SHOP)
    assert controller.is_prepared(VIP), "the host gossips why it is ineligible"
    assert not host.vip_gateway_subnets
    controller.set_drained(False)
    await trio.sleep(10)
    assert host.vip_gateway_subnets == {SHOP}


async def test_a_drained_host_allocates_the_gateway_of_a_published_port(
    host: Host, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    controller = await host.start_router(nursery)
    controller.set_drained(True)
    await request(controller, COMMON)
    controller.request(GatewayUser.PUBLISHED_PORTS, {VIP: [SHOP]})
    await trio.sleep(10)
    assert host.vip_gateway_subnets == {SHOP}


@pytest.mark.parametrize("user", vip_gateways.LAN_GUARD_USERS)
async def test_the_lan_guard_is_loaded_before_forwarding_and_deleted_after_it(
    user: GatewayUser, host: Host, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    controller = await host.start_router(nursery)
    controller.request(user, {VIP: [SHOP]})
    await controller.prepare([VIP])
    await request(controller)
    assert [step for step in host.steps if step.startswith(("guard", "forward", "unguard"))][:2] == [
        "guard",
        "forward 1",
    ]
    assert host.steps.index("forward 0") < host.steps.index("unguard")
