"""Build the findings for a host whose router does not respond, from the state of the kernel. No I/O."""

from collections.abc import Sequence
from dataclasses import dataclass

from weave.addresses import IPAddress
from weave.api import codes
from weave.api.check import FindingReport, plural
from weave.api.report import MODE_VXLAN, LinkReport, Report
from weave.features.diagnosis.facts import HostFacts, ProcessFacts
from weave.features.diagnosis.findings.host import process_problems
from weave.system.router_command import LAUNCH

CONTROL_PORT = 6783
BUSY_SHARE = 0.05
"""The CPU usage threshold below which an unresponsive router is considered hung rather than busy."""


@dataclass(frozen=True, slots=True)
class ProcessorUse:
    """The CPU use of a process while `weave check` waited for its response, in seconds."""

    ran: float = 0.0
    waited: float = 0.0
    """The time that the process spent runnable in the run queue."""
    elapsed: float = 0.0
    """The length of the measurement."""

    @property
    def is_busy(self) -> bool:
        """Return whether the process was running or runnable for a significant time."""
        return self.ran + self.waited > BUSY_SHARE * self.elapsed


def router_finding(
    host: str,
    found: ProcessFacts | None,
    socket: str,
    use: ProcessorUse = ProcessorUse(),
    *,
    reason: str = "",
    log: str = "",
    start: str = LAUNCH,
) -> FindingReport:
    """Diagnose an unresponsive router. `found` is the process that listens on the router's socket, if any.

    `reason` is the last message in `log`, if the router has exited. `start` is the command to start the router.
    """
    if found is None or not found.state:
        if not reason:
            return codes.ROUTER_NOT_RUNNING.finding(host, socket=socket, command=start)
        return codes.ROUTER_EXITED.finding(host, reason=reason, command=start, log=log)
    if found.state in ("T", "t"):
        return {**next(process_problems(HostFacts(router=found))), "Host": host}
    seen = (
        f"in {use.elapsed:.0f} s, the process ran for {use.ran:.1f} s and waited for a CPU for {use.waited:.1f} s"
        if use.elapsed
        else ""
    )
    if use.is_busy:
        return codes.ROUTER_BUSY.finding(host, pid=found.pid, evidence=seen)
    return codes.ROUTER_HUNG.finding(host, pid=found.pid, process_state=found.state, start=start, evidence=seen)


def kernel_finding(host: str, facts: HostFacts) -> FindingReport:
    """Return a warning that the router is down, with the number of containers whose traffic is still forwarded."""
    containers = sum(name.startswith("vethwe") for name in facts.network.ports)
    if not facts.network.ports:
        return codes.BRIDGE_MISSING.finding(host)
    return codes.FORWARDING_WITHOUT_ROUTER.finding(host, containers=plural(containers, "container"))


def report_without_router(host: str, bridge: str, addresses: Sequence[str], hosts: Sequence[IPAddress]) -> Report:
    """Build a report from the state of the kernel, so that the host checks also work without a router."""
    links: list[LinkReport] = [
        {
            "Peer": str(address),
            "NickName": str(address),
            "Mode": MODE_VXLAN,
            "Address": str(address),
            "MTU": 0,
            "Reason": "",
            "Quality": None,
        }
        for address in hosts
    ]
    return {
        "Ready": False,
        "Version": "",
        "IPAM": None,
        "IPAM6": None,
        "DNS": None,
        "Endpoints": [],
        "Links": links,
        "Router": {
            "Protocol": "weave",
            "ProtocolMinVersion": 0,
            "ProtocolMaxVersion": 0,
            "Name": host,
            "NickName": host,
            "UID": 0,
            "Port": CONTROL_PORT,
            "Encryption": False,
            "PeerDiscovery": False,
            "Targets": [],
            "TrustedSubnets": [],
            "TerminationCount": 0,
            "ConnLimit": 0,
            "MetricsAddress": "",
            "Connections": [],
            "Peers": [],
            "UnicastRoutes": [],
            "BroadcastRoutes": [],
            "Refused": {},
            "Warnings": [],
        },
        "BGP": [],
        "Services": [],
        "Outside": [],
        "Bridge": {"Name": bridge, "MAC": "", "MTU": 0, "MTUReason": "", "Addresses": list(addresses)},
    }
