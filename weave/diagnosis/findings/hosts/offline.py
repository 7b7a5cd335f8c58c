"""Build the findings for a host whose router does not respond, from the state of the kernel. No I/O."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from weave.api import codes
from weave.api.diagnosis.check import pluralise
from weave.api.diagnosis.findings import Finding, Host
from weave.api.report import MODE_VXLAN
from weave.diagnosis.facts import HostFacts, ProcessFacts
from weave.diagnosis.findings.hosts.host import process_and_disk_findings
from weave.diagnosis.status import Bridge, PeerLink, RouterStatus
from weave.model.addresses import IPAddress
from weave.system.router_command import LAUNCH

CONTROL_PORT = 6783
BUSY_SHARE = 0.05
"""The CPU usage threshold below which an unresponsive router is considered hung rather than busy."""


@dataclass(frozen=True, slots=True)
class CpuUsage:
    """The CPU use of a process while `weave check` waited for its response, in seconds."""

    on_cpu_s: float = 0.0
    run_queue_wait_s: float = 0.0
    """The time that the process spent runnable in the run queue."""
    elapsed_s: float = 0.0
    """The length of the measurement."""

    @property
    def is_busy(self) -> bool:
        """Return whether the process was running or runnable for a significant time."""
        return self.on_cpu_s + self.run_queue_wait_s > BUSY_SHARE * self.elapsed_s


def unresponsive_router_finding(
    host: Host,
    process: ProcessFacts | None,
    socket: str,
    use: CpuUsage = CpuUsage(),
    *,
    reason: str = "",
    log: str = "",
    start: str = LAUNCH,
) -> Finding:
    """Diagnose an unresponsive router. `process` is the process that listens on the router's socket, if any.

    `reason` is the last message in `log`, if the router has exited. `start` is the command to start the router.
    """
    if process is None or not process.state:
        if not reason:
            return codes.ROUTER_NOT_RUNNING.finding(host, socket=socket, command=start)
        return codes.ROUTER_EXITED.finding(host, reason=reason, command=start, log=log)
    if process.state in ("T", "t"):
        return replace(next(process_and_disk_findings(HostFacts(router_process=process))), host=host)
    seen = (
        f"in {use.elapsed_s:.0f} s, the process ran for {use.on_cpu_s:.1f} s "
        f"and waited for a CPU for {use.run_queue_wait_s:.1f} s"
        if use.elapsed_s
        else ""
    )
    if use.is_busy:
        return codes.ROUTER_BUSY.finding(host, pid=process.pid, evidence=seen)
    return codes.ROUTER_HUNG.finding(host, pid=process.pid, process_state=process.state, start=start, evidence=seen)


def router_down_finding(host: Host, facts: HostFacts) -> Finding:
    """Return a warning that the router is down, with the number of containers whose traffic is still forwarded."""
    containers = sum(name.startswith("vethwe") for name in facts.host_netns.bridge_ports)
    if not facts.host_netns.bridge_ports:
        return codes.BRIDGE_MISSING.finding(host)
    return codes.FORWARDING_WITHOUT_ROUTER.finding(host, containers=pluralise(containers, "container"))


def status_without_router(host: Host, bridge: Bridge, vteps: Sequence[IPAddress]) -> RouterStatus:
    """Build a status from the state of the kernel, so that the host checks also work without a router."""
    links = [PeerLink(str(vtep), str(vtep), MODE_VXLAN, vtep) for vtep in vteps]
    return RouterStatus(host.peer, host.nickname, bridge, CONTROL_PORT, links=links)
