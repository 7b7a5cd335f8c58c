"""What a runtime knows about a failing container: its state, the output of its health check, and its log. No I/O.

A log can hold secrets. So quotes are no part of a finding or a report: `weave check` requests them afterwards, on the
router's Unix socket, and only prints them.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from weave.api import codes
from weave.api.diagnosis.check import FindingReport

MAX_CONTAINERS = 8
"""The number of containers that one check quotes."""
MAX_REPLICAS = 2
MAX_QUOTES = 16
MAX_CHARACTERS = 300
"""With `MAX_QUOTES`, the quotes of a container fit into one RPC message."""
QUOTED_CODES = frozenset(
    finding_type.code
    for finding_type in (
        codes.CONNECTION_REFUSED,
        codes.CONTAINER_NOT_RUNNING,
        codes.CONTAINER_START_FAILED,
        codes.LISTENER_MISSING,
        codes.REQUESTS_UNREAD,
        codes.SERVER_NOT_ACCEPTING,
        codes.SERVER_NOT_READING,
        codes.SERVER_UNREADY,
        codes.SERVICE_DOWN,
        codes.SITE_APPLICATION_ERROR,
        codes.SITE_BACKEND_DOWN,
        codes.SITE_BACKEND_UNRESPONSIVE,
        codes.SITE_CONFIG_NOT_LOADED,
        codes.SITE_DOWN,
        codes.SITE_PROBE_FAILED,
        codes.SITE_PROXY_RESTARTING,
        codes.SITE_PROXY_UNRESPONSIVE,
    )
)
"""The findings whose cause may lie beyond the container's socket."""


class Quote(NamedTuple):
    """One line about a container."""

    source: str
    """`state`, `health` or `log`."""
    text: str


Quotes = Mapping[str, list[Quote]]
"""By container ID."""


def quote(source: str, text: str) -> Quote:
    """Return a line of bounded length, in which each control character is an escape sequence."""
    escaped = "".join(char if char.isprintable() else ascii(char)[1:-1] for char in text[: MAX_CHARACTERS + 1])
    return Quote(source, escaped if len(escaped) <= MAX_CHARACTERS else f"{escaped[: MAX_CHARACTERS - 3]}...")


def list_failing_containers(finding: FindingReport) -> list[str]:
    """Return the IDs of the containers whose quotes belong beneath a finding."""
    if finding["Code"] not in QUOTED_CODES or finding["State"] == "note":
        return []
    return [finding["Container"]["ID"]] if "Container" in finding else finding.get("Affected", [])[:MAX_REPLICAS]


def assign_quotes(findings: Iterable[FindingReport], quotes: Quotes) -> list[list[Quote]]:
    """Return the quotes of each finding. Only the first finding about a container gets its quotes."""
    unused = dict(quotes)
    return [[line for id_ in list_failing_containers(row) for line in unused.pop(id_, ())] for row in findings]
