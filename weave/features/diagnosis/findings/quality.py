"""Evaluate the result of a probe burst: packet loss, latency, path MTU and rate limits. No I/O."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from weave.api.check import FindingReport, finding
from weave.api.trace import BROKEN, WARNING, Severity
from weave.features.diagnosis.facts import Quality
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


@dataclass(frozen=True, slots=True)
class Defect:
    """A quality problem of a network path, such as packet loss or high latency."""

    state: Severity
    cause: str
    remedy: str
    seen: str


def defects(found: Quality, ends: str) -> Iterator[Defect]:
    """Yield a path's problems, or nothing if no probe was answered. `ends` is its name, such as "h1 and h2"."""
    if not found.is_alive:
        return
    lost = found.small - found.small_replies
    share = lost / found.small
    if found.is_flapping:
        yield Defect(BROKEN, f"the path between {ends} is flapping or failing over: {round(100 * share)}% of the "
                     "packets are lost, in long runs", "check again; if the loss repeats, watch `ip monitor link`",
                     f"{found.small_replies} of {found.small} small packets were answered")
        return
    if lost >= MIN_LOST and share >= WARNING_LOSS:
        yield Defect(BROKEN if share >= BROKEN_LOSS else WARNING,
                     f"{round(100 * share)}% of the packets between {ends} are lost",
                     LOSS_FIX,
                     f"{found.small_replies} of {found.small} small packets were answered")
    elif found.large and not found.large_replies and not found.burst_replies:
        yield Defect(BROKEN, f"large packets between {ends} are lost, but small packets pass",
                     "the path MTU is too small: raise it, or start one router with a smaller --mtu",
                     f"{found.small_replies} of {found.small} small packets and none of {found.large + found.burst} "
                     "large packets were answered")
    elif found.burst and found.burst - found.burst_replies >= WARNING_BURST_LOSS * found.burst:
        yield Defect(WARNING, f"packets between {ends} are lost in bursts of traffic",
                     "check for a rate limit on a switch, at the cloud provider or on a host (`tc qdisc`, `nft list "
                     "ruleset`)",
                     f"{found.burst_replies} of {found.burst} packets in a burst and {found.small_replies} of "
                     f"{found.small} paced packets were answered")
    elif 0 < found.bits_per_s < SLOW_BITS_PER_S:
        yield Defect(WARNING, f"the path between {ends} carries only {found.bits_per_s / 1e6:.1f} Mbit/s",
                     "check for a rate limit on a switch, at the cloud provider or on a host (`tc qdisc`)",
                     f"the rate at which {found.burst_replies} replies to a burst arrived")
    if found.rtt_s >= SLOW_S:
        yield Defect(WARNING, f"the round-trip time between {ends} is high: {milliseconds(found.rtt_s)}",
                     "check for a congested network or an overloaded host",
                     f"none of {found.small_replies} round trips was faster")


def link_findings(host: str, measured: Mapping[str, Quality]) -> Iterator[FindingReport]:
    """Yield the problems of a host's links."""
    for other, found in measured.items():
        for item in defects(found, f"{host} and {other}"):
            yield finding(item.state, LINK, host, item.cause, item.remedy, seen=item.seen, other=other)


def milliseconds(seconds: float) -> str:
    """Format a duration in milliseconds with two or three significant digits: 0.25 ms, 4.1 ms, 610 ms."""
    found = seconds * 1000
    return f"{found:.0f} ms" if found >= 10 else f"{found:.1f} ms" if found >= 1 else f"{found:.2f} ms"
