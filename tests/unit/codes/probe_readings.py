"""The readings of probes between two containers."""

from typing import Any

from tests.unit.codes.simulated_hosts import H1, SERVER, Change, c1, everywhere, h1, nameserver, resolver
from weave.api.report import Report

TO_C2, TO_SERVER, TO_SERVICE = "c1 c2 80", f"c1 {SERVER} 80", "c1 front 80"
LOST = everywhere(probe_outcomes=dict.fromkeys(("tcp", "udp", "icmp"), ""))
SILENT_UDP, NO_PINGS = (everywhere(probe_outcomes={protocol: ""}) for protocol in ("udp", "icmp"))
FOREIGN_DNS, TIMEOUT = "10.0.0.53", "timed out after 5 s"


def tcp_probes(outcome: str) -> Change:
    return everywhere(probe_outcomes={"tcp": outcome})


def weave_dns(**response: Any) -> Change:
    return c1(query_nameserver=nameserver(H1.bridge_ip, **response))


def foreign_dns(*servers: str, **response: Any) -> tuple[Change, Change]:
    """Return the nameservers of c1, and the responses of `FOREIGN_DNS`."""
    return h1(find_resolver_files=resolver(*servers)), c1(query_nameserver=nameserver(FOREIGN_DNS, **response))


def endpoint_of(report: Report, container_id: str) -> Any:
    return next(row for row in report["Endpoints"] if row["ContainerID"] == container_id)
