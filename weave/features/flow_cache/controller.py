"""Run the flow cache if it is enabled and the host supports it, and report its state.

The cache exists only while the router runs. Without the cache, every packet takes the normal path.
"""

import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing
from typing import TYPE_CHECKING

import trio

from weave.api.report import FlowCacheReport
from weave.api.samples import Sample, SampleKind
from weave.controllers.part import Part
from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.net.bridge.ports import BridgePorts
from weave.netlink.connection import Netlink
from weave.netlink.conntrack import FiveTuple
from weave.netlink.constants import NETLINK_NETFILTER

if TYPE_CHECKING:
    from weave.features.flow_cache.cache import ActiveCache

log = logging.getLogger("weave.flow_cache")

DISABLED = "not enabled; start the router with --flow-cache"


class FlowCache:
    """The flow cache as a part of the router."""

    def __init__(self, ports: Callable[[], BridgePorts], udp_port: int, *, enabled: bool) -> None:
        """`ports` returns the current ports of the bridge. `udp_port` is the VXLAN port."""
        self._ports, self._udp_port = ports, udp_port
        self._active: ActiveCache | None = None
        self._reason = "the router is starting" if enabled else DISABLED
        self.part = Part(name="flow cache", tasks=(self._run,) if enabled else (), metrics=self._metrics)

    def containers_changed(self) -> None:
        """Reconcile the flow cache, because a container was attached or detached."""
        if self._active is not None:
            self._active.reconciler.trigger()

    def take_bytes(self) -> Mapping[FiveTuple, int]:
        """Return the bytes that have bypassed the nftables counters since the last call, by flow."""
        return {} if self._active is None else self._active.take_bytes()

    def report(self) -> FlowCacheReport:
        """Return whether the cache is on, or why it is off."""
        if self._active is None:
            return {"Enabled": False, "Reason": self._reason, "Flows": 0, "Packets": 0}
        return {"Enabled": True, "Reason": "", "Flows": len(self._active.entries), "Packets": self._active.packets}

    def _metrics(self) -> Iterator[Sample]:
        if self._active is not None:
            yield Sample("weave_flow_cache_flows", "Flows in the flow cache, one for each direction of a connection.",
                         SampleKind.GAUGE, len(self._active.entries))
            yield Sample("weave_flow_cache_packets_total", "Packets that the flow cache has forwarded.",
                         SampleKind.COUNTER, self._active.packets)

    async def _run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        with ExitStack() as stack:
            try:
                self._active = self._open(stack)
            except EnvironmentFailure as exc:
                self._reason = str(exc)
                log.info("the flow cache is off", extra=fields(reason=exc))
                task_status.started()
                return
            try:
                await self._active.reconciler.run(task_status)
            finally:
                self._stop(self._active)

    def _open(self, stack: ExitStack) -> "ActiveCache":
        from weave.features.flow_cache import conntrack  # imported late: a disabled cache costs no memory
        from weave.features.flow_cache.cache import ActiveCache
        from weave.features.flow_cache.kernel import KernelCache

        kernel = stack.enter_context(closing(KernelCache()))
        route, netfilter = stack.enter_context(Netlink()), stack.enter_context(Netlink(NETLINK_NETFILTER))
        conntrack.check_support(netfilter)
        return ActiveCache(kernel, route, netfilter, self._ports, self._udp_port)

    def _stop(self, active: "ActiveCache") -> None:
        self._active, self._reason = None, "the router is stopping"
        try:
            active.retire_all()
        except (EnvironmentFailure, OSError) as exc:
            log.warning("cannot restore the conntrack timeouts of cached connections", extra=fields(reason=exc))
