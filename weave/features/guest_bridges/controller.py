"""Record the unfiltered guest bridges, and make the host's firewall accept the frames within them.

`docker_gwbridge` and weave-npc turn on br_netfilter for all bridges, and a default drop in FORWARD then cuts off the
guests. The rules are loaded before that happens. The sysctl is never lowered, because other programs may need it.
"""

import logging
import socket
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from weave.api.control import ContainerAttachment
from weave.config.settings import Settings
from weave.controllers.component import Component
from weave.errors import EnvironmentFailure
from weave.features.guest_bridges.record import BridgeRecord, decode_record, encode_record, update_record
from weave.logs import fields
from weave.net.host.bridges import read_host_bridges
from weave.net.host_firewall.rules import GUEST_CHAIN
from weave.net.host_firewall.service import HostFirewall
from weave.netlink.constants import NETLINK_ROUTE, RTNLGRP_LINK
from weave.netlink.listener import discard_notifications, listen
from weave.system.reconciler import Reconciler
from weave.system.text_files import replace_file

log = logging.getLogger("weave.net")

DEBOUNCE_S = 0.5
"""Limits the passes during a burst of new veths."""
RESYNC_S = 10.0
"""The kernel reports no change of a sysctl."""
KEPT_CHAIN_NOTICE = (
    f"kept the firewall chain {GUEST_CHAIN}, because br_netfilter is still on and bridged virtual machines need the "
    "chain; a reboot removes it"
)


class GuestBridgeController:
    """Owns the record of unfiltered bridges, which is a fact about this machine and outlasts a restored state file."""

    def __init__(self, settings: Settings, firewall: HostFirewall) -> None:
        self._settings = settings
        self._firewall = firewall
        self._record = self._stored_record = read_record(settings)
        self._may_turn_on_filtering = True
        self._link_listener: socket.socket
        self._reconciler = Reconciler(
            "guest-bridges",
            self._reconcile,
            impact="the host's firewall may drop the traffic of bridged virtual machines",
            debounce_s=DEBOUNCE_S,
            resync_s=RESYNC_S,
            watch=self._wait_for_link_change,
        )

    @property
    def component(self) -> Component:
        """Return the start-up step, which must precede the firewall's first write, and the task."""
        return Component(
            name="guest bridges",
            restore_state=self._try_reconcile,
            tasks=(self._run,),
            before_attach=self._before_attach,
        )

    async def _run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        with listen(NETLINK_ROUTE, (RTNLGRP_LINK,)) as self._link_listener:
            await self._reconciler.run(task_status)

    async def _wait_for_link_change(self) -> None:
        await trio.lowlevel.wait_readable(self._link_listener)
        discard_notifications(self._link_listener)

    async def _before_attach(self, attachment: ContainerAttachment) -> None:
        """Complete the record, because Docker creates `docker_gwbridge` for its first container in a weave network."""
        if attachment.network_name and self._may_turn_on_filtering:
            await self._try_reconcile()

    async def _try_reconcile(self) -> None:
        with suppress(EnvironmentFailure):  # the reconciler reports the failure, and retries
            await self._reconciler.reconcile_now()

    async def _reconcile(self) -> None:
        host = read_host_bridges(self._settings.bridge)
        self._may_turn_on_filtering = host.filtered_versions != {4, 6} and not host.weave_needs_filtering
        previous = self._record
        self._record = update_record(previous, host, self._firewall.docker_bridges)
        if self._record.unfiltered or previous.unfiltered:
            await self._firewall.set_guest_bridges(self._record.unfiltered)
        if self._record != self._stored_record:
            path = _record_path(self._settings)
            try:
                await trio.to_thread.run_sync(
                    partial(replace_file, path, [encode_record(self._record)], 0o600, sync=True)
                )
            except OSError as exc:
                raise EnvironmentFailure(f"cannot write {path}: {exc.strerror}") from exc
            self._stored_record = self._record


def read_record(settings: Settings) -> BridgeRecord:
    """Return the stored record. Without one, no bridge is accepted, and `weave check` reports the dropped traffic."""
    path = _record_path(settings)
    try:
        return decode_record(path.read_bytes()) if path.exists() else BridgeRecord()
    except (OSError, ValueError) as exc:
        log.warning("ignoring the unreadable record of unfiltered bridges", extra=fields(file=path, reason=exc))
        return BridgeRecord()


def bridges_filtered_by_weave(settings: Settings) -> frozenset[tuple[str, int]]:
    """Return the recorded bridges that br_netfilter filters now."""
    host = read_host_bridges(settings.bridge)
    record = update_record(read_record(settings), host, ())
    return frozenset(entry for entry in record.unfiltered if entry[1] in host.filtered_versions)


async def keep_needed_rules(settings: Settings, firewall: HostFirewall) -> None:
    """Choose the rules that outlast `weave reset`, after which br_netfilter stays on."""
    if read_record(settings).unfiltered:
        await firewall.set_guest_bridges(bridges_filtered_by_weave(settings))


def _record_path(settings: Settings) -> Path:
    return Path(f"{settings.database_path}.bridges")
