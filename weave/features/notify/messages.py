"""Word the changes of a round, and encode them for a receiver. No I/O.

Findings quote labels and the errors of containers. Such text must stay on its line, mention no user, and hide no link.
"""

import json
from collections.abc import Sequence
from typing import NamedTuple

from weave.api.diagnosis.check import pluralise
from weave.api.diagnosis.findings import join_cause_and_fix
from weave.api.monitoring.notify import ReceiverFormat
from weave.api.text.formatting import abbreviate_list
from weave.features.notify.gossip import MAX_MESSAGES_PER_HOUR
from weave.features.notify.survey import Fault, Outcome
from weave.features.notify.url import ReceiverUrl
from weave.model.durations import SECONDS_BY_UNIT

MAX_MESSAGE_BYTES = 2000
"""Discord's limit, which is the lowest."""
MAX_LINE_BYTES = 800
MAX_LISTED_SITES = 3
GOTIFY_PRIORITY = 8
"""Gotify's default priority is 0, for which its phone app shows no notification."""
ZERO_WIDTH_SPACE = "\u200b"
RATE_LIMIT_NOTICE = f"The limit of {MAX_MESSAGES_PER_HOUR} messages an hour is reached; further changes are delayed."
_SLACK_ESCAPES = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;"})


class Body(NamedTuple):
    """The body of a POST request."""

    content_type: str
    data: bytes


def describe_fault(fault: Fault) -> str:
    """Return the line that opens an incident."""
    finding = fault.finding
    label = "WARNING" if fault.is_warning else "BROKEN"
    sentences = [f"{label} on {finding.host}: {finding.cause}." if finding.host else f"{label}: {finding.cause}."]
    if fault.sites:
        sentences.append(f"It affects {abbreviate_list(fault.sites, MAX_LISTED_SITES)}.")
    if finding.has_fix:
        sentences.append(f"Fix: {join_cause_and_fix('', finding.remedy, finding.fix_command)}")
    return " ".join(sentences)


def describe_all_clear(display_name: str, outcome: Outcome, duration_s: float) -> str:
    """Return the line that ends an incident."""
    verdict = "ok again" if outcome is Outcome.RECOVERED else "stopped or removed"
    return f"{verdict} after {_format_duration(duration_s)}: {display_name}"


def _format_duration(seconds: float) -> str:
    if seconds >= 2 * SECONDS_BY_UNIT["d"]:
        return pluralise(round(seconds / SECONDS_BY_UNIT["d"]), "day")
    if seconds >= 2 * SECONDS_BY_UNIT["h"]:
        return pluralise(round(seconds / SECONDS_BY_UNIT["h"]), "hour")
    return pluralise(max(round(seconds / SECONDS_BY_UNIT["m"]), 1), "minute")


def encode_body(lines: Sequence[str], receiver_format: ReceiverFormat, url: ReceiverUrl) -> Body | None:
    """Return the body of a message; None for a heartbeat."""
    if receiver_format is ReceiverFormat.HEARTBEAT:
        return None
    lines = ["".join(character if character.isprintable() else " " for character in line) for line in lines]
    if receiver_format is ReceiverFormat.TEXT:
        return Body("text/plain; charset=utf-8", _fit(lines).encode())
    text = _fit([line.replace("@", f"@{ZERO_WIDTH_SPACE}").replace("](", f"]{ZERO_WIDTH_SPACE}(") for line in lines])
    document: dict[str, object] = {
        "text": text.translate(_SLACK_ESCAPES),  # Slack and Mattermost
        "content": text,  # Discord
        "allowed_mentions": {"parse": []},
        "message": text,  # Gotify
        "body": text,  # Apprise
    }
    if url.path.removesuffix("/").endswith("/message"):  # only Gotify: Mattermost rejects a number
        document["priority"] = GOTIFY_PRIORITY
    return Body("application/json", json.dumps(document).encode())


def _fit(lines: Sequence[str]) -> str:
    """Join as many lines as a message holds, and count the others."""
    lines = [line.encode()[:MAX_LINE_BYTES].decode(errors="ignore") for line in lines]
    text, kept = "\n".join(lines), len(lines)
    while len(text.encode()) > MAX_MESSAGE_BYTES:
        kept -= 1
        text = "\n".join([*lines[:kept], f"and {pluralise(len(lines) - kept, 'more change')}; run `weave check`"])
    return text
