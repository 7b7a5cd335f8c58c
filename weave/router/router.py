"""The lifecycle of a router process: open the state file and the datapath, run the components, and clean up.

Start order: state file, identity, kernel, mesh, IPAM, DNS, containers, control API. The router is then ready.
The control API stops first, and the state file closes last. Kernel state stays, so containers keep their
connections while no router runs.
"""

import logging
import sys
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from typing import TYPE_CHECKING

import trio

from store import Store, StoreError, StoreLocked, open_store
from weave import __version__
from weave.api.control import ContainerAttachment
from weave.config.clusters import refuse_host_ip_in_network_range
from weave.config.open_ports import required_inbound_ports
from weave.config.settings import Settings
from weave.controllers.cni import spool
from weave.controllers.containers.records import attachment_copies, read_assigned_addresses, read_attachments
from weave.controllers.dns.dns_process_client import end_dns_process
from weave.controllers.peer_state import LocalPeerState, load_local_peer_state, record_stop
from weave.controllers.router_core import RouterCore
from weave.controllers.runtime_table import wipe_runtime_tables
from weave.defaults import LOG_LINK_NAME, RESET_ERROR_NAME, RESET_NOTICE_NAME, UI_REDIRECT_NAME
from weave.errors import EnvironmentFailure, FirewallNotCleaned, LocalError, WeaveError
from weave.features.clusters.assignment import apply_assignment
from weave.features.clusters.name_controller import read_assignment
from weave.features.flows.cache.clsact import remove_leftover_filters
from weave.features.flows.collector import flow_snapshot_path
from weave.features.guest_bridges.controller import KEPT_CHAIN_NOTICE, keep_needed_rules
from weave.features.policy.policy_set.feature import remove_started_npc
from weave.features.revocation.feature import build_gate
from weave.logs import fields
from weave.mesh.handshake.password import OPEN_PSK, password_to_psk
from weave.model.names import PeerName
from weave.net.crypt.leftovers import may_have_encrypted_links
from weave.net.datapath import Datapath
from weave.net.model import DatapathConfig
from weave.net.sleeve.control.client import end_sleeve
from weave.net.vxlan_probe.prober import VxlanProber
from weave.net.weave_net.detection import require_weave_net_stopped
from weave.nft.hooks import TableOwner, tables_owned_by
from weave.nft.runner import remove
from weave.router import earlier_network, first_start, reserve
from weave.router.components import RouterComponents
from weave.router.control import RouterControl
from weave.router.host_lock import HostLock, host_lock
from weave.router.http_servers import start_http_servers
from weave.router.pod_sandboxes import stop_pod_sandboxes
from weave.router.state_migration import migrate_state
from weave.router.takeover import take_over_from_weave_net
from weave.system.commands import run_program
from weave.system.daemon.systemd import READY, STOPPING, is_unit_stopping_without_restart, notify
from weave.traffic.egress.source_routing import sync_source_routing_rules
from weave.traffic.external_ips.reply_routes import remove_reply_routes
from weave.traffic.services.cleanup import remove_container_tables
from weave.traffic.via.namespaces import delete_namespaces
from weave.traffic.vip.kernel.lan import remove_leftover_vips
from weave.traffic.vip.kernel.reverse_path import remove_rp_filter_rules

if TYPE_CHECKING:
    from weave.net.crypt.candidates import KernelCapabilities
    from weave.net.crypt.service import SecureLinks

log = logging.getLogger("weave.router")

PLACEHOLDER_PEER = PeerName("02:00:00:00:00:00")
"""Placeholder peer, used when only the bridge is to be removed."""
LEAVE_S = 9.0
"""The deadline for the graceful shutdown of the parts, in which they hand over VIPs and their connections."""
CONTENTS = "the identity of this peer and its allocated addresses"


async def wipe(
    settings: Settings, config: DatapathConfig, datapath: Datapath, containers: Sequence[ContainerAttachment]
) -> None:
    """Remove weave's kernel objects and files. Every step is idempotent.

    The state file is not removed, because the router still has it open. The API has stopped, so `weave reset` reads a
    failure or a notice from a file.
    """
    for name in (RESET_ERROR_NAME, RESET_NOTICE_NAME):
        settings.socket.with_name(name).unlink(missing_ok=True)
    try:
        await _remove_kernel_state(settings, config, datapath, containers)
        if settings.expect_agent:
            await trio.to_thread.run_sync(stop_pod_sandboxes, containers)
        _remove_runtime_files(settings)
        await _roll_back_policy_change(settings)
        await remove_started_npc(settings)
    except Exception as exc:
        reason = str(exc) if isinstance(exc, WeaveError) else "internal error; see the router's log"
        _write_reset_file(
            settings, RESET_ERROR_NAME, f"the reset is incomplete: {reason}. To complete it, run `weave reset --force`"
        )
        raise


def _write_reset_file(settings: Settings, name: str, message: str) -> None:
    settings.socket.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    settings.socket.with_name(name).write_text(message, encoding="utf-8")


async def _remove_kernel_state(
    settings: Settings, config: DatapathConfig, datapath: Datapath, containers: Sequence[ContainerAttachment]
) -> None:
    await end_sleeve(settings.sleeve_socket)
    await end_dns_process(settings.socket)
    await remove_container_tables(containers)
    await keep_needed_rules(settings, datapath.host_firewall)
    try:
        await datapath.wipe()
    except FirewallNotCleaned as exc:  # not raised: systemd would restart a router that has left its network
        log.error("cannot remove all firewall rules", extra=fields(reason=exc))  # noqa: TRY400 - not a bug
        _write_reset_file(settings, RESET_ERROR_NAME, str(exc))
    if datapath.host_firewall.has_guest_chain:
        _write_reset_file(settings, RESET_NOTICE_NAME, KEPT_CHAIN_NOTICE)
    delete_namespaces(settings.bridge)
    await _remove_encrypted_links(config)
    await remove(tables_owned_by(TableOwner.ROUTER))
    remove_reply_routes(settings.bridge)
    sync_source_routing_rules((), settings.bridge)
    remove_rp_filter_rules()
    remove_leftover_vips()
    remove_leftover_filters()


async def _remove_encrypted_links(config: DatapathConfig) -> None:
    if may_have_encrypted_links():
        from weave.net.crypt.cleanup import wipe_links

        await wipe_links(config)


async def _roll_back_policy_change(settings: Settings) -> None:
    if settings.policy_journal_path.exists():
        from weave.features.policy.policy_rollback.controller import roll_back_journalled_change

        await roll_back_journalled_change(settings.policy_journal_path)


def _remove_runtime_files(settings: Settings) -> None:
    flow_snapshot_path(settings.socket).unlink(missing_ok=True)
    settings.socket.with_name(UI_REDIRECT_NAME).unlink(missing_ok=True)
    wipe_runtime_tables(settings.socket)
    spool.remove_cni_del_spool(settings.socket.parent)


def remove_state_files(settings: Settings) -> None:
    """Remove the state file and any stale socket of a killed router. The state file must not be open in any process."""
    settings.socket.unlink(missing_ok=True)
    settings.socket.with_name(LOG_LINK_NAME).unlink(missing_ok=True)
    for leftover in settings.state_dir.glob(settings.database_path.name + "*"):
        leftover.unlink()
    earlier_network.remove_router_started_marker(settings)


class Router:
    """Runs the router of this host, from start-up to shutdown."""

    def __init__(self, settings: Settings, check_options: Callable[[], object]) -> None:
        """`check_options` raises `LocalError` if a new process would refuse the options, such as a deleted file."""
        self.needs_restart = False
        """Whether the router has stopped in order to start again, with another cluster name or another version."""
        self._settings = settings
        self._validate_restart_options = check_options
        self._stop_requested = trio.Event()
        self._should_wipe_on_stop = False
        self._stop_may_be_restart = False

    def stop(self, *, wipe: bool = False, may_restart: bool = False) -> None:
        """Start the shutdown. With `wipe`, also remove the router's kernel state and files.

        With `may_restart`, this host keeps its VIPs and BGP routes, unless systemd is stopping the service for good.
        """
        self.needs_restart = False
        self._stop_may_be_restart = may_restart
        self._should_wipe_on_stop = self._should_wipe_on_stop or wipe
        self._stop_requested.set()

    async def _restart_after_upgrade(self) -> None:
        """Restart the router; raise `WeaveError` if a new process would fail, as during the installation."""
        command = [sys.executable, "-P", "-c", "import weave.router.main, weave.router.router"]
        if (await run_program(command, b"", None, "reinstall weave")).returncode:
            raise EnvironmentFailure("the installed package is incomplete; reinstall weave")
        self._restart("load the upgraded version of weave")

    def _restart(self, reason: str) -> None:
        if self._stop_requested.is_set():
            return
        self._validate_restart_options()
        log.info("restarting to %s", reason)
        self.stop(may_restart=True)
        self.needs_restart = True

    async def run(self) -> None:
        """Run until stopped; raise `WeaveError` if the router cannot start."""
        psks = await _derive_psks(self._settings.passwords)
        reserve.release_disk_reserve(self._settings.database_path)
        try:
            async with open_store(self._settings.database_path, contents=CONTENTS) as store, host_lock() as lock:
                await migrate_state(store)
                await take_over_from_weave_net(self._settings, store)
                await self._run_with_store(store, psks, lock)
        except StoreError as exc:
            raise EnvironmentFailure(str(exc)) from exc
        if self._should_wipe_on_stop:
            remove_state_files(self._settings)

    async def wipe(self) -> None:
        """Remove the state of a previous router process from this host; refuse while a router runs."""
        me = PLACEHOLDER_PEER
        containers = list[ContainerAttachment]()
        try:
            async with open_store(self._settings.database_path, contents=CONTENTS) as store:
                await migrate_state(store)
                me = (await load_local_peer_state(store)).identity.public.name
                containers = await read_attachments(store)
        except StoreLocked as exc:
            raise LocalError(str(exc)) from exc
        except (StoreError, LocalError) as exc:
            log.warning("cannot read the state file; the reset removes it anyway", extra=fields(reason=exc))
        config = self._datapath_config(me)
        async with host_lock():
            require_weave_net_stopped()
            async with Datapath.open(config) as datapath:
                await wipe(self._settings, config, datapath, containers)
        remove_state_files(self._settings)

    def _datapath_config(self, local_peer: PeerName, capabilities: KernelCapabilities | None = None) -> DatapathConfig:
        return DatapathConfig(
            peer=local_peer,
            bridge=self._settings.bridge,
            mtu=self._settings.mtu,
            port=self._settings.vxlan_port,
            guard_sources=not self._settings.no_source_guard,
            joined_ranges=tuple(
                (whole, own)
                for whole, own in zip(self._settings.container_ranges, self._settings.ipalloc_range, strict=True)
                if whole != own
            ),
            route_subnets=self._settings.route_subnets,
            advertise=self._settings.advertise_address,
            ipv6=any(range_.version == 6 for range_ in self._settings.ipalloc_range),
            host_firewall=not self._settings.no_host_firewall,
            services=required_inbound_ports(self._settings),
            sealing=0 if capabilities is None else capabilities.max_encryption_overhead_bytes,
        )

    def _probe_capabilities(self) -> KernelCapabilities | None:
        """Probe the kernel's encryption support; return None if encryption or VXLAN is disabled."""
        if not self._settings.encrypts or self._settings.no_vxlan:
            return None
        from weave.net.crypt.capability import probe_kernel

        return probe_kernel()

    async def _run_with_store(self, store: Store, psks: tuple[bytes, ...], lock: HostLock) -> None:
        state = await load_local_peer_state(
            store, self._settings.database_path, earlier_network.find_previous_router_evidence(self._settings)
        )
        self._settings = apply_assignment(self._settings, await read_assignment(store))
        me = state.identity.public.name
        capabilities = self._probe_capabilities()
        config = self._datapath_config(me, capabilities)
        async with AsyncExitStack() as stack:
            grants = await read_assigned_addresses(store, attachment_copies(self._settings.socket))
            datapath = await stack.enter_async_context(Datapath.open(config, grants=grants))
            host_addresses = datapath.host_addresses()
            if not any(state.inter_cluster_mesh_tables.values()):
                refuse_host_ip_in_network_range(self._settings.network_range, host_addresses)
            settings = await first_start.prepare_first_start(
                self._settings, store, host_addresses, datapath.overlapping_routes, state.state_file_loss_evidence
            )
            if capabilities is None:
                await _remove_encrypted_links(config)
                secure = None
            else:
                secure = await stack.enter_async_context(
                    _open_secure_links(settings, config, state, psks, datapath, capabilities)
                )
            prober = await stack.enter_async_context(VxlanProber.open(config))
            gate = build_gate(settings, me, psks)
            core = RouterCore(settings, state, store, datapath, psks, secure, prober, gate)
            components = RouterComponents(core, gate, self._restart, self._restart_after_upgrade)
            async with trio.open_nursery() as nursery:
                await components.start(nursery, lock.component)
                await start_http_servers(
                    nursery, RouterControl(components, self.stop), core.component_registry.api_operations(), settings
                )
                components.set_ready(True)
                log.info("ready", extra=fields(version=__version__, peer=me, nickname=self._settings.nickname))
                notify(READY)
                earlier_network.write_router_started_marker(self._settings)
                reserve.allocate_disk_reserve(self._settings.database_path)
                await self._stop_requested.wait()
                if not self.needs_restart:  # systemd would wait for the process to exit
                    notify(STOPPING)
                components.set_ready(False)
                is_restart = self._stop_may_be_restart and not await is_unit_stopping_without_restart()
                if not self._should_wipe_on_stop:
                    components.prepare_stop(is_restart=is_restart)
                with trio.move_on_after(LEAVE_S):
                    await core.component_registry.shut_down_gracefully()
                if self._should_wipe_on_stop:
                    await core.component_registry.reset()
                    if not core.mesh.core.is_local_peer_cloned():  # the clone still needs this peer's entries
                        await core.mesh.withdraw_gossip_entries()
                nursery.cancel_scope.cancel()
            if self._should_wipe_on_stop:
                await wipe(self._settings, config, datapath, await read_attachments(store))
            elif not is_restart:
                await end_dns_process(settings.socket)
        await record_stop(store, self._settings.database_path, state)


def _open_secure_links(
    settings: Settings,
    config: DatapathConfig,
    state: LocalPeerState,
    psks: tuple[bytes, ...],
    datapath: Datapath,
    capabilities: KernelCapabilities,
) -> AbstractAsyncContextManager[SecureLinks]:
    """Return the context manager that sets up the encrypted kernel tunnels and yields their `SecureLinks`."""
    from weave.net.crypt.service import CryptConfig, SecureLinks

    return SecureLinks.open(
        CryptConfig(
            datapath=config,
            static=state.identity.static_keys,
            incarnation=state.incarnation,
            password_keys=psks,
            segment_mtu=datapath.mtu,
            underlay_mtu=datapath.underlay_mtu,
            ability=capabilities,
            vteps_in_use=frozenset(datapath.adopted()),
            adopts_plain_links=settings.encrypts_for_members,
        )
    )


async def _derive_psks(passwords: Sequence[str]) -> tuple[bytes, ...]:
    """Derive keys from passwords in a worker thread, because key stretching takes about 0.1 s per password."""
    keys = [await trio.to_thread.run_sync(password_to_psk, password) for password in passwords]
    return tuple(keys) or (OPEN_PSK,)


def require_root_user(effective_uid: int) -> None:
    """Raise `LocalError` unless the process runs as root. Configuring the kernel requires root."""
    if effective_uid != 0:
        raise LocalError("the router needs root to configure the kernel's network; run it with sudo")
