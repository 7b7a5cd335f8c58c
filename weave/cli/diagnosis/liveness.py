"""Diagnose why a router does not respond: the router is stopped, suspended, hung or busy."""

import socket
import time
from pathlib import Path

from weave.api import codes
from weave.api.client import Client, Unreachable
from weave.api.diagnosis.check import CheckReport
from weave.api.diagnosis.findings import Finding, Host
from weave.cli.common import state_directory
from weave.defaults import LOG_LINK_NAME
from weave.diagnosis.findings.hosts.host import host_findings
from weave.diagnosis.findings.hosts.offline import CpuUsage, router_down_finding, unresponsive_router_finding
from weave.diagnosis.gather.log import find_exit_reason
from weave.diagnosis.gather.offline import read_host_state
from weave.diagnosis.gather.process import read_cpu_times, read_process_facts, read_process_state
from weave.diagnosis.judge.verdict import build_report
from weave.diagnosis.observations import NetworkObservations
from weave.errors import LocalError, WeaveError
from weave.system.router_command import start_command

RESPONSE_TIMEOUT_S = 1.0
"""The timeout of the first liveness request. A healthy router responds within milliseconds."""
BUSY_TIMEOUT_S = 10.0
"""The longer timeout for a busy router or host. A hung router uses no CPU time during this timeout."""


def diagnose_router(
    router: Client, timeout_s: float = RESPONSE_TIMEOUT_S, busy_timeout_s: float = BUSY_TIMEOUT_S
) -> Finding | None:
    """Diagnose an unresponsive router; None if the router responds. Raise `LocalError` if socket access is denied."""
    host, start = Host.named(socket.gethostname()), start_command(router.socket_path)
    try:
        pid = router.server_pid()
    except Unreachable as exc:
        if isinstance(exc.__cause__, PermissionError):
            raise LocalError(f"only root can open the socket {router.socket_path}; use `sudo weave check`") from exc
        reason, log = find_exit_reason(candidate_log_paths(router))
        return unresponsive_router_finding(host, None, router.socket_path, reason=reason, log=log, start=start)
    found, started, before = read_process_facts(pid), time.monotonic(), read_cpu_times(pid)
    for wait_s in (timeout_s, busy_timeout_s):
        if found.state in ("T", "t"):
            break
        try:
            router.request("GET", "status", "targets", timeout_s=wait_s)
        except Unreachable:
            found = read_process_facts(pid)
        else:
            return None
    ran, waited = (after - earlier for after, earlier in zip(read_cpu_times(pid), before, strict=True))
    use = CpuUsage(ran, waited, time.monotonic() - started)
    return unresponsive_router_finding(host, found, router.socket_path, use, start=start)


def candidate_log_paths(router: Client) -> list[Path]:
    """Return the possible paths of the router's log file, in the state directory and beside the API socket."""
    beside = Path(router.socket_path).parent
    return [state_directory() / "router.log", beside / "router.log", beside / LOG_LINK_NAME]


def require_router_not_suspended(router: Client) -> None:
    """Raise `LocalError` if the router's process is suspended (SIGSTOP), so that the caller avoids a timeout."""
    try:
        pid = router.server_pid()
        state = read_process_state(pid)
    except Unreachable, OSError:
        return  # the error of the request itself is clearer
    if state in ("T", "t"):
        raise LocalError(
            f"the router does not respond: its process {pid} is stopped (state T), for example by "
            f"SIGSTOP; `kill -CONT {pid}` resumes it"
        )


def check_host_while_router_down(why: Finding, *, record: bool = False) -> CheckReport:
    """Check this host's sysctls, firewall, routes and bridge directly, because the router does not respond."""
    host = why.host
    findings = [why]
    try:
        status, facts = read_host_state(host, state_directory())
        findings += [router_down_finding(host, facts), *host_findings(status, facts, vxlan_port=6784, is_gateway=False)]
    except WeaveError as exc:
        findings.append(codes.KERNEL_NOT_CHECKED.finding(host, message=str(exc)))
    return build_report(NetworkObservations(findings, checked_hosts=[], unresponsive_hosts=[host]), record=record)
