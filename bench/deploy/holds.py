"""The updates of `bench.deploy.updates` for a server with a volume, whose old container must stop first."""

import argparse
from collections.abc import Iterator
from itertools import accumulate
from pathlib import Path

from bench.deploy.updates import KEEP_ALIVE, Update, list_rows, measure_with_volume
from bench.framework.report import AT_MOST, NO_GOAL, Result, Verdict
from tests.deploy.shop import count_lost

DETECTION_S = 0.5
"""The time in which the router must notice that the successor listens, and end the hold."""
HANDSHAKE_S = 0.9
"""The time for a name, a proxy and the handshake. It is shorter than any pause between two SYNs.

The answer is not timed, because all held requests reach the server at once, and queue for its CPU.
"""
MAX_LISTED = 10
LINEAR_TIMEOUTS = Path("/proc/sys/net/ipv4/tcp_syn_linear_timeouts")


def add_options(_parser: argparse.ArgumentParser) -> None:
    """Add no option. The part shares `--updates`."""


def measure(args: argparse.Namespace) -> Result:
    """Update the server in both ways."""
    updates, baseline = measure_with_volume(args)
    responses = [response for update in updates for response in update.responses]
    lost = count_lost(responses)
    late = [line for update in updates for line in _describe_late_responses(update)]
    delay_s = max(response.seconds for response in responses if not response.is_lost)
    lossless = "with a volume: requests lost through Traefik, nginx, a name and a service IP"
    overdue = f"with a volume: requests that miss their first SYN from {DETECTION_S} s after the successor listens"
    verdicts = [
        Verdict("held-lost", lost.total() - lost["caddy"] - lost[KEEP_ALIVE], 0, AT_MOST, what=lossless),
        Verdict("held-late", len(late), 0, AT_MOST, what=overdue),
        Verdict("held-delay", delay_s, NO_GOAL, AT_MOST, "s", what="with a volume: the slowest request"),
    ]
    rows = list_rows(updates, baseline, "an update with a volume")
    failed = [
        f"lost on {response.path}: {response.text} after {response.seconds} s"
        for response in responses
        if response.is_lost and response.path != KEEP_ALIVE
    ]
    count = f"{len(updates)} updates with a volume, with {len(responses)} requests"
    notes = [count, *failed[:MAX_LISTED], *late[:MAX_LISTED]]
    return Result("holds", rows, verdicts, notes)


def _describe_late_responses(update: Update) -> Iterator[str]:
    linear = int(LINEAR_TIMEOUTS.read_text()) if LINEAR_TIMEOUTS.exists() else 0
    syn_offsets = [*accumulate([0, *[1] * linear, 1, 2, 4, 8, 16, 32])]
    ready_at = update.listening_at + DETECTION_S
    for response in update.responses:
        syn_times = (response.started_at + offset for offset in syn_offsets)
        due_at = next((sent_at for sent_at in syn_times if sent_at >= ready_at), ready_at) + HANDSHAKE_S
        if response.connected_at > due_at:
            started_s, connected_s = (at - update.listening_at for at in (response.started_at, response.connected_at))
            yield f"late on {response.path}: sent {started_s:+.2f} s and connected {connected_s:+.2f} s after `listen`"
