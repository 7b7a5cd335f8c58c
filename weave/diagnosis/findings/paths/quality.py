"""Evaluate the result of a probe burst: packet loss, latency, path MTU and rate limits. No I/O."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Host, Qualifier
from weave.diagnosis.facts import ProbeBurstResult

MIN_LOST = 2
WARNING_LOSS = 0.03
"""The loss rate of small probes above which TCP becomes slow."""
BROKEN_LOSS = 0.5
"""The packet loss above which a path is reported as broken."""
MIN_BURST_REPLIES = 10
"""TCP's initial window (RFC 6928). The queue of a healthy but slow uplink drops only the rest of a larger burst."""
SLOW_S = 0.3
"""The RTT that triggers a latency warning. Even an intercontinental RTT is lower."""
SLOW_BITS_PER_S = 3e6
"""The throughput of a probe burst below which a rate limit is reported."""


def path_quality_findings(burst: ProbeBurstResult, pair: str, sharing_paths: int = 1) -> Iterator[Finding]:
    """Yield a path's problems, or nothing if no probe was answered. `pair` is its name, such as "h1 and h2".

    `sharing_paths` is the number of concurrent bursts that may have shared one uplink.
    """
    if not burst.has_replies:
        return
    lost = burst.small_probe_count - burst.small_reply_count
    share = lost / burst.small_probe_count
    small = f"{burst.small_reply_count} of {burst.small_probe_count} small packets"
    is_degraded = share < BROKEN_LOSS
    if burst.has_consecutive_loss:
        yield codes.PATH_FLAPPING.finding(pair=pair, percent=round(100 * share), answered=small).qualified_if(
            is_degraded, Qualifier.DEGRADED
        )
        return
    if lost >= MIN_LOST and share >= WARNING_LOSS:
        yield codes.PACKET_LOSS.finding(percent=round(100 * share), pair=pair, answered=small).qualified_if(
            is_degraded, Qualifier.DEGRADED
        )
    elif burst.large_probe_count and not burst.large_reply_count and not burst.back_to_back_reply_count:
        yield codes.LARGE_PINGS_LOST.finding(
            pair=pair, answered=small, large=burst.large_probe_count + burst.back_to_back_probe_count
        )
    elif burst.back_to_back_probe_count and burst.back_to_back_reply_count * sharing_paths < MIN_BURST_REPLIES:
        yield codes.BURST_LOSS.finding(
            pair=pair,
            burst_replies=burst.back_to_back_reply_count,
            burst=burst.back_to_back_probe_count,
            small_replies=burst.small_reply_count,
            small=burst.small_probe_count,
        )
    elif 0 < burst.reply_bits_per_s * sharing_paths < SLOW_BITS_PER_S:
        yield codes.LOW_BANDWIDTH.finding(
            pair=pair, mbit_per_s=burst.reply_bits_per_s / 1000000.0, burst_replies=burst.back_to_back_reply_count
        )
    if burst.min_rtt_s >= SLOW_S:
        yield codes.HIGH_LATENCY.finding(
            pair=pair, rtt=format_milliseconds(burst.min_rtt_s), small_replies=burst.small_reply_count
        )


def dead_flow_findings(replies_per_flow: Sequence[int], sent_per_flow: int, pair: str) -> list[Finding]:
    """Return a warning if some flows lose all packets and the others none. Random loss and rate limits hit any flow."""
    if set(replies_per_flow) != {0, sent_per_flow}:
        return []
    return [codes.SOME_FLOWS_LOST.finding(dead=replies_per_flow.count(0), count=len(replies_per_flow), pair=pair)]


def link_quality_findings(host: Host, measured: Mapping[Host, ProbeBurstResult]) -> Iterator[Finding]:
    """Yield the problems of a host's links."""
    limited_count = sum(
        burst.back_to_back_reply_count < burst.back_to_back_probe_count or 0 < burst.reply_bits_per_s < SLOW_BITS_PER_S
        for burst in measured.values()
        if burst.has_replies
    )
    for other, burst in measured.items():
        for finding in path_quality_findings(burst, f"{host} and {other}", max(1, limited_count)):
            yield replace(finding, host=host, other_host=other)


def format_milliseconds(seconds: float) -> str:
    """Format a duration in milliseconds with two or three significant digits: 0.25 ms, 4.1 ms, 610 ms."""
    duration_ms = seconds * 1000
    if duration_ms >= 10:
        return f"{duration_ms:.0f} ms"
    return f"{duration_ms:.1f} ms" if duration_ms >= 1 else f"{duration_ms:.2f} ms"
