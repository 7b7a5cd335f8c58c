"""Hold the new ports of Docker's and Podman's bridges until policy can govern them (see `weave.nft.foreign_ports`)."""

from collections.abc import Callable

import trio

from weave.controllers.containers.foreign_interfaces import ForeignInterfaceTracker
from weave.net.naming import HOST_PREFIX
from weave.netlink.nftables import element_transaction
from weave.nft.admission import has_policy_table
from weave.nft.foreign_ports import COMPILED_PORTS, encode_ifindex, hold_table, released_port_elements
from weave.nft.hooks import ADMISSION, HOLD
from weave.nft.managed import ManagedTable
from weave.nft.table import Table
from weave.system.reconciler import Reconciler

POLL_INTERVAL_S = 0.005
POLL_DEADLINE_S = 1.0
"""For this long after a change, the router polls the rules of `weave-npc`. Notifications are up to 50 ms slower, and a
starting container would lose its first packets."""


class ForeignPortHold:
    """Owns the table `bridge weave_hold`."""

    def __init__(self, tracker: ForeignInterfaceTracker, is_required: Callable[[], bool]) -> None:
        """`is_required` returns whether this host has policies."""
        self._tracker = tracker
        self._is_required = is_required
        self._released_ports: frozenset[int] = frozenset()
        self._poll_until = 0.0
        impact = "a container may bypass network policy on Docker's or Podman's bridges"
        self._table = ManagedTable("port-hold", (HOLD,), self._build_tables, impact=impact)
        self._reconciler = Reconciler("port-release", self._reconcile, impact="new containers have no connectivity")
        tracker.on_ports_changed.subscribe(self._handle_port_change)

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Keep the table up to date until cancelled."""
        async with trio.open_nursery() as nursery:
            await nursery.start(self._reconciler.run)
            await self._table.run(task_status)

    async def apply(self) -> None:
        """Load or delete the table, because this host has got its first policy or lost its last policy."""
        self._update_released_ports()
        await self._table.apply()

    def handle_policy_table_change(self) -> None:
        """Check again which ports `weave-npc` has rules for."""
        if self._tracker.interfaces:
            self._reconciler.trigger()

    def _handle_port_change(self) -> None:
        self._poll_until = trio.current_time() + POLL_DEADLINE_S
        self._update_released_ports()  # at once: the caller may be about to start the container

    async def _reconcile(self) -> None:
        self._update_released_ports()

    def _update_released_ports(self) -> None:
        if not self._is_required():
            return
        ports = frozenset(interface.port_ifindex for interface in self._tracker.interfaces)
        compiled = self._select_compiled_ports(ports) if ports else ports
        if compiled != ports and trio.current_time() < self._poll_until:
            self._reconciler.trigger_at(trio.current_time() + POLL_INTERVAL_S)
        before = self._released_ports
        after = self._released_ports = self._tracker.unrelated_ports | compiled
        if before != after:
            self._table.update_elements(
                element_transaction(released_port_elements(before - after), released_port_elements(after - before))
            )

    def _select_compiled_ports(self, ports: frozenset[int]) -> frozenset[int]:
        """Return the ports whose rules `weave-npc` has loaded."""
        nftables = self._table.nft_client
        if keys := frozenset(nftables.element_keys(ADMISSION, COMPILED_PORTS)):
            return frozenset(port for port in ports if encode_ifindex(port) in keys)
        schema = nftables.table_schema(ADMISSION)
        # During an upgrade, the rules of the previous weave-npc must not cut running containers off.
        is_older_release = schema is not None and COMPILED_PORTS not in schema.set_names and has_policy_table()
        return ports if is_older_release else frozenset()

    def _build_tables(self) -> list[Table]:
        return [hold_table(self._released_ports, HOST_PREFIX)] if self._is_required() else []
