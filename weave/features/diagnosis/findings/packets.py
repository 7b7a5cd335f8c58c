"""Locate packet loss from the probe counters of each interface on the path. No I/O.

this host:   source's veth -> tunnel
other host:  tunnel -> destination's veth -> destination
"""

import errno
from collections import Counter
from collections.abc import Sequence

from weave.addresses import IPAddress
from weave.api import codes
from weave.api.check import HopReport, PacketsReport
from weave.api.report import Report
from weave.api.trace import BROKEN, WARNING, StepReport
from weave.features.diagnosis.findings.quality import milliseconds

ANSWERS = frozenset({"answered", "refused"})
"""The outcomes that prove that a probe reached the destination."""

NO_ROUTE = "route"
"""The name of the step which reports that the sender has no route, so that no probe was sent."""
PROXY = "the HTTP proxy"
"""The `ObjectKey` of the probe counters at the bridge port of the proxy for HTTP rules."""
TUNNEL = "tunnel"
"""The first word of the `Place` of a tunnel interface. Routers of all versions exchange these labels."""
SIZE = "size"
"""The name of the steps that report whether full-sized packets pass."""
_CHECK = "check `nft list ruleset`, `ip rule` and `ip route` in"

_NO_PORT = (errno.EADDRINUSE, errno.EADDRNOTAVAIL)


def evaluate_probes(
    flow: str,
    names: tuple[str, str],
    outcomes: Sequence[str],
    rtt_ms: float | None,
    hops: Sequence[HopReport],
    remote_host: str,
    *,
    expects_server: bool = False,
) -> StepReport:
    """Return the trace step that summarises the probes of one flow.

    `outcomes` has the result of each probe; an empty string means no reply. A refused connection normally proves that
    the destination is reachable. With `expects_server`, a server is expected on the port, so a refused connection is a
    failure.
    """
    answered = sum(outcome in ANSWERS for outcome in outcomes)
    sent = len(outcomes)
    source, destination = names
    if "refused" in outcomes and hops and not any(hop["There"] for hop in hops):
        return codes.PROBES_REJECTED_IN_SENDER.step(flow=flow, source=source)
    if "refused" in outcomes and expects_server:
        return codes.CONNECTION_REFUSED.step(flow=flow, destination=destination)
    if answered == sent:
        note = ", which refused the connections" if "refused" in outcomes else ""
        if not note and (proxy := next((hop for hop in hops if hop["Place"] == PROXY), None)):
            if hops[-1] is proxy or hops[-1]["Host"] != remote_host or not hops[-1]["There"]:
                return codes.PROBES_REACHED_ONLY_PROXY.step(
                    flow=flow, host=proxy["Host"], destination=destination, source=source
                )
            if not hops[-1]["Back"]:  # a server on the proxy's host gets a copy of each SYN
                return codes.ONLY_PROXY_ANSWERED.step(flow=flow, destination=destination)
            note = " (HTTP rules filter the requests)"
        return codes.PROBES_OK.step(
            flow=flow, sent=sent, destination=destination, note=note, rtt=milliseconds((rtt_ms or 0) / 1000)
        )
    if answered:  # TCP has retransmitted, so even a lossy link rarely costs two connections
        return codes.PROBES_PARTLY_LOST.step(
            state=BROKEN if expects_server and flow.startswith("tcp/") and (sent - answered > 1) else WARNING,
            flow=flow,
            lost=sent - answered,
            sent=sent,
            source=source,
            destination=destination,
        )
    errors = Counter(outcome for outcome in outcomes if outcome)
    if "no route" in errors and hops and not any(hop["There"] for hop in hops):
        return codes.PROBES_NO_ROUTE.step(flow=flow, source=source, destination=destination)
    if errors:
        return _rejected(flow, errors.most_common(1)[0][0], source, hops)
    if flow.startswith("udp/") and all(hop["There"] for hop in hops[-1:]) and not any(hop["Back"] for hop in hops):
        if hops and hops[-1]["Host"] == remote_host:
            return codes.UDP_ARRIVED.step(flow=flow, sent=sent, hop=_hop_text(hops[-1]))
        return codes.UDP_UNCONFIRMED.step(flow=flow, sent=sent, destination=destination)
    return _locate_loss(flow, sent, names, hops, remote_host)


def lan_fault(packets: PacketsReport, address: IPAddress, owner: str, *, is_overlay: bool) -> StepReport | None:
    """Return a trace step that explains why LAN probes did not reach `address`; None if no cause is found.

    If `address` is a VIP, `owner` is the host that owns the VIP.
    """
    (local, *remote), flow = packets["Hops"], packets["Flow"]
    if any(hop["There"] for hop in remote) or packets["Verdict"]["State"] == WARNING:
        return None
    if owner and not local["There"]:
        return codes.VIP_NO_ARP_REPLY.step(flow=flow, host=local["Host"], address=address, owner=owner)
    if owner and remote and packets["Verdict"]["State"] == "ok":
        return codes.VIP_ANSWERED_BY_OTHER.step(flow=flow, address=address, owner=owner, host=local["Host"])
    if is_overlay and not packets["Answered"]:
        return codes.NOT_AN_EXTERNAL_IP.step(flow=flow, address=address)
    return None


def dnat_verdict(report: Report, flow: str, destination: str, target: IPAddress, port: int) -> StepReport | None:
    """Return the verdict on probes that another program's NAT rule sent to `target`; None if that is harmless.

    A DNAT to a container is how kube-proxy and published ports work. A REDIRECT selects the bridge's address.
    """
    host = report["Router"]["NickName"]
    prefix = f"{target}/"
    if target.is_loopback or any(text.startswith(prefix) for text in report["Bridge"]["Addresses"]):
        return codes.REDIRECTED_BY_HOST.step(flow=flow, host=host, port=port, destination=destination)
    if any(text.startswith(prefix) for row in report["Endpoints"] for text in row["Addresses"]):
        return None
    return codes.DNAT_BY_HOST.step(flow=flow, host=host, target=target, port=port, destination=destination)


def large_fault(flow: str, names: tuple[str, str], size: int) -> StepReport:
    """Return the verdict on a path on which connections open, but full-sized TCP segments are lost."""
    source, destination = names
    return codes.LARGE_SEGMENTS_LOST.step(flow=flow, source=source, destination=destination, size=size)


def unsent(display_name: str, flow: str, exc: Exception) -> StepReport:
    """Return the trace step for a probe that could not be sent."""
    if isinstance(exc, OSError) and exc.errno in _NO_PORT:
        return codes.EPHEMERAL_PORTS_EXHAUSTED.step(container=display_name, strerror=exc.strerror)
    return codes.PROBES_FAILED.step(flow=flow, container=display_name, error=exc)


def _rejected(flow: str, error: str, source: str, hops: Sequence[HopReport]) -> StepReport:
    """Determine where probes were rejected: in the sender's kernel, or after the last interface that saw them."""
    if not any(hop["There"] for hop in hops):
        return codes.PROBES_NOT_SENT.step(flow=flow, source=source, error=error)
    last = [hop for hop in hops if hop["There"]][-1]
    return codes.PROBES_REJECTED.step(flow=flow, hop=_hop_text(last), error=error, host=last["Host"])


def _locate_loss(
    flow: str, sent: int, names: tuple[str, str], hops: Sequence[HopReport], remote_host: str
) -> StepReport:
    """Return the two interfaces between which probes were lost. `remote_host` is the host of the destination."""
    source, destination = names
    last = None
    for hop in hops:
        if not hop["There"]:
            return _lost_between(flow, sent, "packets", source, last, hop)
        last = hop
    if last is None:
        return codes.PROBES_BYPASS_WEAVE.step(flow=flow, sent=sent, source=source)
    if not remote_host and not last["Back"]:
        via = f" via {_hop_text(last)}" if len(hops) > 1 else ""
        return codes.PROBES_LOST_OUTSIDE.step(flow=flow, source=source, via=via, sent=sent, destination=destination)
    if remote_host and last["Host"] != remote_host:
        return codes.PROBES_LOST_UNCOUNTED.step(flow=flow, host=last["Host"], remote_host=remote_host, sent=sent)
    if not last["Back"]:
        if not last["Place"].endswith(f" of {destination}"):
            return codes.PROBES_LOST_BEFORE_BACKEND.step(
                flow=flow, hop=_hop_text(last), sent=sent, destination=destination
            )
        return codes.PROBES_UNANSWERED.step(flow=flow, destination=destination, sent=sent)
    for hop in reversed(hops):
        if not hop["Back"]:
            return _lost_between(flow, sent, "replies", destination, last, hop)
        last = hop
    return codes.REPLIES_DROPPED_BY_CLIENT.step(flow=flow, source=source, sent=sent)


def _lost_between(
    flow: str, sent: int, packets: str, sender: str, last: HopReport | None, hop: HopReport
) -> StepReport:
    """Return the verdict on `packets` (probes or replies) that passed the interface `last`, but not `hop`."""
    if last is None:
        return codes.PROBES_LOST_IN_SENDER.step(
            flow=flow, packets=packets, sender=sender, hop=_hop_text(hop), sent=sent
        )
    before = last["Host"]
    after = hop["Host"]
    if before == after:
        first = last["Place"]
        second = hop["Place"]
        return codes.PROBES_LOST_ON_HOST.step(
            flow=flow, packets=packets, host=hop["Host"], first=first, second=second, sent=sent
        )
    if not hop["Place"].startswith(TUNNEL):
        first = _hop_text(last)
        second = _hop_text(hop)
        return codes.PROBES_LOST_ON_LAN.step(
            flow=flow, packets=packets, first=first, second=second, sent=sent, before=before, after=after
        )
    return codes.PROBES_LOST_IN_TUNNEL.step(flow=flow, packets=packets, before=before, after=after, sent=sent)


def _hop_text(hop: HopReport) -> str:
    return f"{hop['Place']} on {hop['Host']}"
