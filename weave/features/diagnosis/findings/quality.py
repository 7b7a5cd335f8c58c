"""Evaluate the result of a probe burst: packet loss, latency, path MTU and rate limits. No I/O."""

from collections.abc import Iterator, Mapping

from weave.api.check import FindingReport, problem
from weave.api.trace import BROKEN, WARNING
from weave.features.diagnosis.facts import BurstResult
from weave.features.diagnosis.findings.mesh import LOSS_FIX
from weave.features.diagnosis.findings.verdict import LINK

MIN_LOST = 2
WARNING_LOSS = 0.03
"""The loss rate of small probes above which TCP becomes slow."""
BROKEN_LOSS = 0.5
"""The packet loss above which a path is reported as broken."""
WARNING_BURST_LOSS = 0.3
SLOW_S = 0.3
"""The RTT that triggers a latency warning. Even an intercontinental RTT is lower."""
SLOW_BITS_PER_S = 3e6
"""The throughput of a probe burst below which a rate limit is reported."""
LARGE_FIX = "the path MTU is too small: raise it, or start one router with a smaller --mtu"


def quality_findings(found: BurstResult, pair: str) -> Iterator[FindingReport]:
    """Yield a path's problems, or nothing if no probe was answered. `pair` is its name, such as "h1 and h2"."""
    if not found.is_alive:
        return
    lost = found.small - found.small_replies
    share = lost / found.small
    small = f"{found.small_replies} of {found.small} small packets"
    if found.is_flapping:
        yield problem(
            BROKEN,
            LINK,
            f"the path between {pair} is flapping or failing over: {round(100 * share)}% of "
            "the packets are lost, in long runs",
            "check again; if the loss repeats, watch `ip monitor link`",
            seen=f"{small} were answered",
        )
        return
    if lost >= MIN_LOST and share >= WARNING_LOSS:
        yield problem(
            BROKEN if share >= BROKEN_LOSS else WARNING,
            LINK,
            f"{round(100 * share)}% of the packets between {pair} are lost",
            LOSS_FIX,
            seen=f"{small} were answered",
        )
    elif found.large and not found.large_replies and not found.burst_replies:
        yield problem(
            BROKEN,
            LINK,
            f"large packets between {pair} are lost, but small packets pass",
            LARGE_FIX,
            seen=f"{small} and none of {found.large + found.burst} large packets were answered",
        )
    elif found.burst and found.burst - found.burst_replies >= WARNING_BURST_LOSS * found.burst:
        yield problem(
            WARNING,
            LINK,
            f"packets between {pair} are lost in bursts of traffic",
            "check for a rate limit on a switch, at the cloud provider or on a host (`tc qdisc`, `nft list ruleset`)",
            seen=f"{found.burst_replies} of {found.burst} packets in a burst and {found.small_replies} of "
            f"{found.small} paced packets were answered",
        )
    elif 0 < found.bits_per_s < SLOW_BITS_PER_S:
        yield problem(
            WARNING,
            LINK,
            f"the path between {pair} carries only {found.bits_per_s / 1e6:.1f} Mbit/s",
            "check for a rate limit on a switch, at the cloud provider or on a host (`tc qdisc`)",
            seen=f"the rate at which {found.burst_replies} replies to a burst arrived",
        )
    if found.rtt_s >= SLOW_S:
        yield problem(
            WARNING,
            LINK,
            f"the round-trip time between {pair} is high: {milliseconds(found.rtt_s)}",
            "check for a congested network or an overloaded host",
            seen=f"none of {found.small_replies} round trips was faster",
        )


def link_findings(host: str, measured: Mapping[str, BurstResult]) -> Iterator[FindingReport]:
    """Yield the problems of a host's links."""
    for other, found in measured.items():
        for item in quality_findings(found, f"{host} and {other}"):
            yield {**item, "Host": host, "Other": other}


def milliseconds(seconds: float) -> str:
    """Format a duration in milliseconds with two or three significant digits: 0.25 ms, 4.1 ms, 610 ms."""
    duration_ms = seconds * 1000
    if duration_ms >= 10:
        return f"{duration_ms:.0f} ms"
    return f"{duration_ms:.1f} ms" if duration_ms >= 1 else f"{duration_ms:.2f} ms"
