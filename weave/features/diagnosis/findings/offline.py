"""Build the findings for a host whose router does not respond, from the state of the kernel. No I/O."""

from collections.abc import Sequence
from dataclasses import dataclass

from weave.addresses import IPAddress
from weave.api.check import FindingReport, finding, plural
from weave.api.report import MODE_VXLAN, LinkReport, Report
from weave.api.trace import BROKEN, WARNING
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
            return finding(
                BROKEN,
                "router",
                host,
                f"the router is not running: nothing listens at {socket}",
                "select another socket with `weave --socket`, or start the router",
                start,
            )
        cause, _, remedy = reason.partition("; ")
        return finding(
            BROKEN,
            "router",
            host,
            f"the router is not running. It exited with: {cause}",
            remedy or "fix that error, then start the router",
            "" if remedy else start,
            seen=f"the end of {log}",
        )
    if found.state in ("T", "t"):
        return {**next(process_problems(HostFacts(router=found))), "Host": host}
    seen = (
        f"in {use.elapsed:.0f} s, the process ran for {use.ran:.1f} s and waited for a CPU for {use.waited:.1f} s"
        if use.elapsed
        else ""
    )
    if use.is_busy:
        return finding(
            WARNING,
            "router",
            host,
            f"the router process {found.pid} is busy and has not responded yet",
            "try again later, or add CPU capacity to this host",
            seen=seen,
        )
    return finding(
        BROKEN,
        "router",
        host,
        f"the router process {found.pid} does not respond, although it is idle (state {found.state})",
        "check its log, then restart the router",
        f"kill {found.pid}; {start}",
        seen=seen,
    )


def kernel_finding(host: str, facts: HostFacts) -> FindingReport:
    """Return a warning that the router is down, with the number of containers whose traffic is still forwarded."""
    containers = sum(name.startswith("vethwe") for name in facts.network.ports)
    if not facts.network.ports:
        return finding(
            WARNING,
            "bridge",
            host,
            "this host has no weave bridge with containers; the router creates the bridge when it starts",
        )
    return finding(
        WARNING,
        "bridge",
        host,
        f"this host still forwards traffic for {plural(containers, 'container')}, "
        "but applies no changes from the mesh while the router is down",
    )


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
