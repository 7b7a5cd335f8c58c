"""A host's containers with everything behind them but the kernel and the other peers, which are stood in for."""

from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from ipaddress import ip_network
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from zlib import crc32

import trio
import trio.testing

from store import MemoryStore
from store.changes import Change
from weave.api.address_request import parse_address_requests
from weave.api.control import AttachSpec, ContainerAttachment
from weave.controllers.containers import names as name_registrar
from weave.controllers.containers import records
from weave.controllers.containers.admission import PolicyReadinessGate
from weave.controllers.containers.gossip.endpoint_publisher import EndpointPublisher
from weave.controllers.containers.gossip.remote_endpoints import RemoteConflictChecker
from weave.controllers.containers.ips import exposure
from weave.controllers.containers.ips.addresses import AddressManager
from weave.controllers.containers.ips.exposure import HostExposure
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.containers.names import NameRegistrar
from weave.controllers.containers.records import attachment_copies
from weave.controllers.containers.removed_names import DnsNameTombstones
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.controllers.networks.registry import NetworkRegistry
from weave.controllers.runtime_table import RuntimeTable
from weave.dns.records.record_store import RecordStore
from weave.errors import EnvironmentFailure
from weave.hooks import AsyncHook
from weave.ipam.allocators import Allocators
from weave.ipam.bootstrap.modes import SeedMode
from weave.ipam.service import IpamService
from weave.model.addresses import IPAddress, IPInterface, IPNetwork
from weave.model.names import PeerName
from weave.net.model import Attachment, AttachRequest, BridgeState, ContainerLinkState, Endpoint

ME = PeerName("02:00:00:00:00:01")
RANGE = ip_network("10.32.0.0/24")
MTU = 1450
NETNS = Path("/run/netns/blue")


class SlowStore(MemoryStore):
    """A store whose caller may give up when the rows are on the disk already."""

    async def commit(self, changes: Sequence[Change]) -> None:
        await trio.lowlevel.checkpoint()
        await super().commit(changes)
        await trio.lowlevel.checkpoint()


class FakeMesh:
    """Peers that receive every update."""

    peer_views: tuple[object, ...] = ()

    def peers(self) -> tuple[object, ...]:
        return self.peer_views

    @property
    def core(self) -> FakeMesh:
        return self

    def nicknames(self) -> dict[PeerName, str]:
        return {ME: "h1"}

    unique_nicknames = nicknames

    def check_publishable(self, channel: str, key: bytes, value: bytes | None) -> None:
        """Have room for whatever comes."""

    def publish(self, channel: str, key: bytes, value: bytes | None) -> None:
        """Receive the update."""


def _mac(container: str, interface: str) -> str:
    return f"02:00:{crc32(f'{container} {interface}'.encode()).to_bytes(4).hex(':')}"


@dataclass
class FakeKernel:
    """The part of `Datapath` that containers and exposure use; once begun, a change is not cancelled."""

    inside: dict[tuple[str, str], tuple[IPInterface, ...]] = field(default_factory=dict)
    macs: dict[tuple[str, str], str] = field(default_factory=dict)
    bridge: set[IPInterface] = field(default_factory=set)
    own: set[IPInterface] | None = None
    """The bridge's own addresses; None until they are set."""
    lent: set[IPInterface] = field(default_factory=set)
    exposed: set[IPInterface] = field(default_factory=set)
    refuses: IPInterface | None = None
    """An address that the bridge cannot have."""
    unlisted: set[tuple[str, str]] = field(default_factory=set)
    """What a list of all containers lacks though it is there."""
    is_broken: bool = False
    admits: bool = True
    are_links_up: bool = True
    bridge_mac: str = ME
    mtu: int = MTU

    def plan_interface(self, request: AttachRequest) -> tuple[str, int]:
        return request.mac or self._mac_of(request.container, request.interface), MTU

    def _mac_of(self, container: str, interface: str) -> str:
        return self.macs.get((container, interface)) or _mac(container, interface)

    async def _work(self) -> None:
        await trio.lowlevel.checkpoint()
        await trio.lowlevel.cancel_shielded_checkpoint()
        if self.is_broken:
            raise EnvironmentFailure("the kernel would not have it")

    async def attach(self, request: AttachRequest) -> Attachment:
        await self._work()
        self.inside[request.container, request.interface] = request.addresses
        self.macs[request.container, request.interface] = self.plan_interface(request)[0]
        return self._attachment(request.container, request.interface)

    async def detach(self, container: str, interface: str) -> None:
        await self._work()
        self.inside.pop((container, interface), None)
        self.macs.pop((container, interface), None)

    async def rename(self, container: str, interface: str, other: str) -> None:
        await self._work()
        self.inside[other, interface] = self.inside.pop((container, interface))
        self.macs[other, interface] = self.macs.pop((container, interface))

    async def remove_addresses(self, container: str, interface: str, netns: Path, gone: Sequence[IPInterface]) -> None:
        await self._work()
        held = self.inside.get((container, interface), ())
        self.inside[container, interface] = tuple(item for item in held if item not in gone)

    def has_host_end(self, container: str, interface: str) -> bool:
        return (container, interface) in self.inside

    async def inspect(self, container: str, interface: str, _netns: Path) -> ContainerLinkState | None:
        found = self._attachment(container, interface) if (container, interface) in self.inside else None
        return (
            None
            if found is None
            else ContainerLinkState(
                found.mac,
                MTU,
                self.are_links_up,
                frozenset(found.addresses),
                frozenset(),
                found.host_interface,
                found.mac,
                True,
            )
        )

    async def links_changed(self) -> None:
        await trio.sleep_forever()

    async def attachments(self) -> list[Attachment]:
        await trio.lowlevel.checkpoint()
        return [self._attachment(*key) for key in sorted(self.inside) if key not in self.unlisted]

    def _attachment(self, container: str, interface: str) -> Attachment:
        return Attachment(
            container=container,
            interface=interface,
            mac=self._mac_of(container, interface),
            addresses=self.inside[container, interface],
            mtu=MTU,
            host_interface="vethwe0",
        )

    def are_admitted(self, addresses: Sequence[IPAddress]) -> bool:
        return self.admits

    async def add_bridge_address(self, interface: IPInterface) -> None:
        await self._work()
        if interface == self.refuses:
            raise EnvironmentFailure(f"the bridge cannot have {interface}")
        self.bridge.add(interface)
        self.own = {*self.bridge_addresses(), interface}

    async def remove_bridge_address(self, interface: IPInterface) -> None:
        await self._work()
        self.bridge.discard(interface)
        self.own = {*self.bridge_addresses()} - {interface}

    async def expose(self, interface: IPInterface, *, masquerade: bool) -> None:
        await self.add_bridge_address(interface)
        self.exposed.add(interface)
        await self._masquerade(interface, wanted=masquerade)

    @property
    def masqueraded(self) -> set[IPNetwork]:
        return {interface.network for interface in self.lent}

    async def restore_exposed_addresses(
        self, interfaces: Collection[IPInterface], lent: Collection[IPInterface], exposed: Collection[IPInterface]
    ) -> None:
        await self._work()
        self.bridge.update(interfaces)
        self.own, self.lent, self.exposed = set(interfaces), set(lent), set(exposed)

    def bridge_addresses(self) -> list[IPInterface]:
        return sorted(self.bridge if self.own is None else self.own)

    async def unexpose(self, interface: IPInterface) -> None:
        self.exposed.discard(interface)
        await self._masquerade(interface, wanted=False)

    async def hide(self, interface: IPInterface) -> None:
        await self.unexpose(interface)
        await self.remove_bridge_address(interface)

    async def _masquerade(self, interface: IPInterface, *, wanted: bool) -> None:
        await self._work()
        if wanted:
            self.lent.add(interface)
        else:
            self.lent.discard(interface)

    def bridge_state(self) -> BridgeState:
        return BridgeState("weave", self.bridge_mac, MTU, tuple(sorted(self.bridge)), False)


@dataclass
class FakeHost:
    """One host."""

    store: MemoryStore
    kernel: FakeKernel
    service: IpamService
    address_manager: AddressManager
    record_store: RecordStore
    name_registrar: NameRegistrar
    endpoint_publisher: EndpointPublisher
    containers: AttachmentManager
    exposure: HostExposure
    remote: list[Endpoint]
    """The endpoints of other hosts."""
    copies: RuntimeTable[ContainerAttachment]
    network_registry: NetworkRegistry
    """The registry that the record store reads. `build_networks` replaces it, as a restart does."""
    external_names: None = None
    runtime_inventory: RuntimeInventory = field(default_factory=RuntimeInventory)

    async def state(self) -> object:
        """Return everything that there is of containers, addresses and names, to be compared."""
        tables = [await self.store.read(table) for table in (records.TABLE, exposure.TABLE, name_registrar.TABLE)]
        return (
            dict(self.kernel.inside),
            set(self.kernel.bridge),
            set(self.kernel.masqueraded),
            set(self.kernel.exposed),
            self.service.owned(),
            tables,
            self.copies.read(),
            self.containers.attachments(),
            self.endpoint_publisher.local_endpoints(),
            self.record_store.entries(),
        )


@asynccontextmanager
async def fake_host(*, has_bridge: bool = True, absent_peers: Sequence[PeerName] = ()) -> AsyncIterator[FakeHost]:
    """Run a host alone, which shares the range with `absent_peers`. With `has_bridge`, its bridge has an address."""
    with TemporaryDirectory() as directory:
        copies = attachment_copies(Path(directory) / "weave.sock")
        async with fake_router(
            SlowStore(), FakeKernel(), copies, has_bridge=has_bridge, absent_peers=absent_peers
        ) as made:
            yield made


@asynccontextmanager
async def fake_router(
    store: MemoryStore,
    kernel: FakeKernel,
    copies: RuntimeTable[ContainerAttachment],
    *,
    has_bridge: bool = True,
    is_outdated: bool = False,
    domain: str = "weave.local.",
    absent_peers: Sequence[PeerName] = (),
) -> AsyncIterator[FakeHost]:
    """Start a router on the state file, the kernel and the runtime directory that an earlier router has left."""
    remote: list[Endpoint] = []
    mesh = FakeMesh()
    service = IpamService(
        me=ME,
        range_=RANGE,
        default_subnet=None,
        init=SeedMode((ME, *absent_peers)),
        store=store,
        publish=lambda _key, _value: None,
        send=lambda _peer, _payload: None,
        rng=Random(1),
    )
    address_manager = AddressManager(
        Allocators({4: service}),
        kernel,
        [RANGE],  # type: ignore[arg-type]
        RemoteConflictChecker(lambda: remote),
    )
    record_store = RecordStore(
        me=ME,
        domain=domain,
        ranges=[RANGE],
        network_of=lambda address: made.network_registry.network_of(address),  # noqa: PLW0108
        unhealthy_ips=lambda: made.network_registry.unhealthy_container_ips(),  # noqa: PLW0108
    )
    names = NameRegistrar(
        store=store,
        mesh=mesh,  # type: ignore[arg-type]
        record_store=record_store,
        local_peer=ME,
        removed=DnsNameTombstones(copies.directory),
        is_outdated=is_outdated,
    )
    endpoint_publisher = EndpointPublisher(mesh, ME, on_changed=lambda: None)  # type: ignore[arg-type]
    async with trio.open_nursery() as nursery:
        await nursery.start(service.run)
        service.assume_standalone()
        made = FakeHost(
            store,
            kernel,
            service,
            address_manager,
            record_store,
            names,
            endpoint_publisher,
            AttachmentManager(
                store=store,
                datapath=kernel,
                address_manager=address_manager,  # type: ignore[arg-type]
                name_registrar=names,
                endpoint_publisher=endpoint_publisher,
                admission=PolicyReadinessGate(kernel),  # type: ignore[arg-type]
                remote_endpoints=RemoteConflictChecker(lambda: remote),
                copies=copies,
                before_attach=AsyncHook(),
                after_attach=AsyncHook(),
                is_outdated=is_outdated,
            ),
            HostExposure(
                store=store,
                datapath=kernel,
                address_manager=address_manager,  # type: ignore[arg-type]
                name_registrar=names,
                endpoint_publisher=endpoint_publisher,
                remote_endpoints=RemoteConflictChecker(lambda: remote),
            ),
            remote,
            copies,
            NetworkRegistry(store, mesh, ME),  # type: ignore[arg-type]
        )
        await names.republish_stored_names()
        await made.exposure.restore_addresses()
        await made.containers.recovery.reconcile_after_restart()
        if has_bridge:
            await address_manager.ensure_bridge_ip()
        yield made
        nursery.cancel_scope.cancel()


def spec(
    container: str = "blue",
    *requests: str,
    interface: str = "ethwe",
    fqdns: Sequence[str] = (),
    mac: str | None = None,
    default_fqdn: str | None = None,
    mtu: int | None = None,
) -> AttachSpec:
    """Return what `weave attach` would ask for."""
    return AttachSpec(
        container,
        NETNS,
        interface,
        parse_address_requests(requests or ("net:default",)),
        tuple(fqdns),
        default_fqdn,
        mac,
        mtu,
    )


async def cut_short(job: Callable[[], Awaitable[object]], steps: int) -> bool:
    """Run a job and cancel it after some steps of the scheduler; say whether it was cancelled before its end."""
    ended = False

    async def run() -> None:
        nonlocal ended
        await job()
        ended = True

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run)
        for _ in range(steps):
            await trio.lowlevel.cancel_shielded_checkpoint()
        nursery.cancel_scope.cancel()
    return not ended
