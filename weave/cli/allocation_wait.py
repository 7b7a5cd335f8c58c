"""Report why a command is blocked while IPAM waits for other hosts."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager

import click

from weave.api.client import Client
from weave.api.report import IpamReport, Report
from weave.diagnosis.findings.hosts.ipam import ipam_findings
from weave.diagnosis.status import parse_ipam
from weave.errors import LocalError, RemoteError

EXPLAIN_AFTER_S = 2.0
"""The delay after which a waiting command prints the reason for the wait."""
REPORT_S = 5.0
"""How long the command waits for the report after the router has responded."""


@contextmanager
def explain_allocation_delay(router: Client, awaited_action: str = "an address") -> Iterator[None]:
    """Print on standard error why IPAM is not ready, if the `with` block takes longer than `EXPLAIN_AFTER_S`."""
    is_done = threading.Event()

    def explain() -> None:
        if is_done.wait(EXPLAIN_AFTER_S):
            return
        try:
            reason = ipam_not_ready_reason(router.report())
        except LocalError, RemoteError:  # the request itself will fail with the reason
            return
        if reason and not is_done.is_set():
            click.echo(f"weave: waiting for {awaited_action}: {reason}", err=True)

    explainer = threading.Thread(target=explain, name="explain", daemon=True)
    explainer.start()
    try:
        yield
    finally:
        is_done.set()
        explainer.join(REPORT_S)


def ipam_not_ready_reason(report: Report) -> str:
    """Return the reason why IPAM is not ready; empty if IPAM is ready."""
    reasons = (_describe_ipam_wait(ipam) for ipam in (report["IPAM"], report["IPAM6"]) if ipam is not None)
    return next(filter(None, reasons), "")


def _describe_ipam_wait(ipam: IpamReport) -> str:
    paxos = ipam["Paxos"]
    if paxos is None:
        status = "" if ipam["Code"] in ("ready", "idle") else ipam["Status"]
        return next((finding.text for finding in ipam_findings(parse_ipam(ipam))), status)
    if paxos["KnownNodes"] >= paxos["Quorum"]:
        return "the initial hosts are dividing the range"
    return (
        f"{paxos['Quorum']} of the {paxos['Expected']} initial hosts must be connected, {paxos['KnownNodes']} "
        f"{'is' if paxos['KnownNodes'] == 1 else 'are'}"
    )
