"""Run the flow cache if it is enabled and the host supports it, and report its state.

The cache exists only while the router runs. Without the cache, every packet takes the normal path.
The eBPF programs are loaded when a container port first becomes busy, so an idle host only polls its ports' counters.
"""

import errno
import logging
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from weave.api.monitoring.samples import Sample, SampleKind
from weave.api.report import FlowCacheReport
from weave.controllers.component import Component
from weave.controllers.lazy import late_import
from weave.errors import EnvironmentFailure
from weave.features.flows.cache.activity import CNI_CHAIN_S, BusyPortDetector, PacketCounts, read_packet_counts
from weave.features.flows.cache.clsact import ClsactUnsupported, remove_leftover_filters
from weave.logs import fields
from weave.net.bridge.ports import BridgeForwardingView
from weave.netlink.netfilter.conntrack import FiveTuple
from weave.system.linux import bpf
from weave.system.reconciler import Reconciler

if TYPE_CHECKING:
    from weave.features.flows.cache.cache import FlowCacheManager

log = logging.getLogger("weave.flow_cache")

DISABLED = "disabled by --no-flow-cache or WEAVE_FLOW_CACHE"
DEBOUNCE_S = 0.01
"""The delay from a proposal to its admission, in which the opposite direction is usually proposed too."""
DEVICE_COUNTERS = Path("/proc/self/net/dev")


def reason_unsupported() -> str:
    """Return why this host cannot run the flow cache, or an empty string. The check loads no flow cache program."""
    try:
        bpf.load_test_program()
    except OSError as exc:
        if exc.errno == errno.EINVAL:
            return "the kernel cannot load the eBPF programs; the flow cache needs Linux 5.11 or newer"
        advice = "; the router needs CAP_SYS_ADMIN outside of a user namespace" * (exc.errno == errno.EPERM)
        return f"cannot use the bpf system call: {exc.strerror}{advice}"
    return ""


async def _remove_filters_of_killed_router() -> None:
    try:
        await trio.to_thread.run_sync(remove_leftover_filters)
    except EnvironmentFailure as exc:  # the filters do nothing, so they must not keep the router from starting
        log.warning("cannot remove the tc filters of the previous router", extra=fields(reason=exc))


class FlowCacheController:
    """Runs the flow cache if it is enabled and the host supports it, and reports the cache's state."""

    def __init__(self, ports: Callable[[], BridgeForwardingView], udp_port: int, *, enabled: bool) -> None:
        """`ports` returns the current ports of the bridge. `udp_port` is the VXLAN port."""
        self._get_bridge_view = ports
        self._vxlan_port = udp_port
        self._cache_manager: FlowCacheManager | None = None
        self._disabled_reason = reason_unsupported() if enabled else DISABLED
        """Why the cache is off; empty while it is on."""
        uses_clsact = not self._disabled_reason and not bpf.has_tcx()
        self._busy_port_detector = BusyPortDetector(receiver_delay_s=CNI_CHAIN_S if uses_clsact else 0.0)
        self._reconciler = Reconciler(
            "flow-cache",
            self._reconcile,
            impact="the flow cache admits no new flows",
            debounce_s=DEBOUNCE_S,
            watch=self._wait_for_candidate_flow,
        )
        self.component = Component(
            name="flow cache",
            restore_state=_remove_filters_of_killed_router,
            tasks=() if self._disabled_reason else (self._run,),
            metrics=self._collect_metrics,
            on_containers_changed=None if self._disabled_reason else self.containers_changed,
        )

    def containers_changed(self) -> None:
        """Schedule a poll of the container ports' counters, because a container was attached or detached."""
        self._busy_port_detector.expect_traffic(self._get_bridge_view().veths_by_ifindex, trio.current_time())
        self._reconciler.trigger_at(self._busy_port_detector.next_poll_at)

    def take_byte_counts(self) -> Mapping[FiveTuple, int]:
        """Return the bytes that have bypassed the nftables counters since the last call, by flow."""
        return {} if self._cache_manager is None else self._cache_manager.take_byte_counts()

    def report(self) -> FlowCacheReport:
        """Return whether the cache is on, or why it is off."""
        flows, packets = (
            (0, 0)
            if self._cache_manager is None
            else (len(self._cache_manager.cached_flows), self._cache_manager.forwarded_packet_count)
        )
        return {
            "Enabled": not self._disabled_reason,
            "Reason": self._disabled_reason,
            "Flows": flows,
            "Packets": packets,
        }

    def _collect_metrics(self) -> Iterator[Sample]:
        if (report := self.report())["Enabled"]:
            yield Sample(
                "weave_flow_cache_flows",
                "Flows in the flow cache, one for each direction of a connection.",
                SampleKind.GAUGE,
                report["Flows"],
            )
            yield Sample(
                "weave_flow_cache_packets_total",
                "Packets that the flow cache has forwarded.",
                SampleKind.COUNTER,
                report["Packets"],
            )

    async def _run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        try:
            await self._reconciler.run(task_status)
        finally:
            self._unload_programs("the router is stopping")

    async def _wait_for_candidate_flow(self) -> None:
        if self._cache_manager is None:
            await trio.sleep_forever()
        await self._cache_manager.wait_for_candidate_flow()

    async def _reconcile(self) -> None:
        if self._disabled_reason:
            return
        try:
            self._poll_port_packet_counts()
            if self._cache_manager is None and self._busy_port_detector.busy_ports:
                await self._load_programs()
            if self._cache_manager is not None:
                await self._cache_manager.reconcile(
                    self._get_bridge_view(), self._busy_port_detector.busy_ports, trio.current_time()
                )
        except ClsactUnsupported as exc:
            log.info("the flow cache is off", extra=fields(reason=exc))
            self._unload_programs(str(exc))
        except OSError as exc:
            raise EnvironmentFailure(
                f"cannot update the eBPF maps and links: {exc.strerror}; to run without the flow "
                "cache, start the router with --no-flow-cache"
            ) from exc
        if self._get_bridge_view().veths_by_ifindex or self._busy_port_detector.busy_ports:
            self._reconciler.trigger_at(self._busy_port_detector.next_poll_at)
        if self._cache_manager is not None and self._cache_manager.cached_flows:
            self._reconciler.trigger_at(self._cache_manager.next_sweep_at)

    def _poll_port_packet_counts(self) -> None:
        if (now := trio.current_time()) >= self._busy_port_detector.next_poll_at:
            with open(DEVICE_COUNTERS, "rb", buffering=0) as file:  # a text file object costs a fifth of the poll
                counts = read_packet_counts(file.read().decode(errors="replace"))
            self._busy_port_detector.update(
                {
                    index: counts.get(veth.attachment.host_interface, PacketCounts())
                    for index, veth in self._get_bridge_view().veths_by_ifindex.items()
                },
                now,
            )

    async def _load_programs(self) -> None:
        with late_import("the flow cache"):  # an idle host needs none of it
            from weave.features.flows.cache.cache import FlowCacheManager

        try:
            self._cache_manager = await trio.to_thread.run_sync(FlowCacheManager, self._vxlan_port)
        except EnvironmentFailure as exc:
            self._disabled_reason = str(exc)
            log.info("the flow cache is off", extra=fields(reason=exc))

    def _unload_programs(self, reason: str) -> None:
        active = self._cache_manager
        self._cache_manager = None
        self._disabled_reason = reason
        if active is None:
            return
        try:
            active.close()
        except (EnvironmentFailure, OSError) as exc:
            log.warning("cannot clean up the flow cache's tc filters or conntrack entries", extra=fields(reason=exc))
