"""Locate packet loss from the probe counters of each interface on the path. No I/O.

this host:   source's veth -> tunnel
other host:  tunnel -> destination's veth -> destination
"""

import errno
from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from weave.addresses import IPAddress
from weave.api.check import PACKETS, HopReport, PacketsReport
from weave.api.trace import BROKEN, WARNING, StepReport, step
from weave.features.diagnosis.findings.quality import milliseconds

ANSWERS = frozenset({"answered", "refused"})
"""The outcomes that prove that a probe reached the destination."""
UNREACHABLE = "Network is unreachable"
"""The text of the error ENETUNREACH."""
NO_ROUTE = "route"
"""The name of the step which reports that the sender has no route, so that no probe was sent."""
PROXY = "the HTTP proxy"
"""The `ObjectKey` of the probe counters at the bridge port of the proxy for HTTP rules."""
SIZE = "size"
"""The name of the steps that report whether full-sized packets pass."""
_CHECK = "check `nft list ruleset`, `ip rule` and `ip route` in"
_step = partial(step, PACKETS)
_NO_PORT = (errno.EADDRINUSE, errno.EADDRNOTAVAIL)


class LossLocation(NamedTuple):
    """The location at which probes were lost, and a fix."""

    where: str
    remedy: str
    command: str = ""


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
    if "refused" in outcomes and hops and not any(hop["There"] for hop in hops):
        return _step(BROKEN, f"{flow}: the packets are rejected before they leave {names[0]}", f"{_CHECK} {names[0]}")
    if "refused" in outcomes and expects_server:
        return _step(
            BROKEN,
            f"{flow}: {names[1]} refuses the connections",
            "check that the server is running, that it listens on all addresses, and that no firewall rule "
            "rejects the port",
        )
    if answered == sent:
        note = ", which refused the connections" if "refused" in outcomes else ""
        if not note and (proxy := next((hop for hop in hops if hop["Place"] == PROXY), None)):
            if hops[-1] is proxy or hops[-1]["Host"] != remote_host or not hops[-1]["There"]:
                return _step(
                    WARNING,
                    f"{flow}: the probes reached only {_hop_text(proxy)}, so the path from the proxy to "
                    f"{names[1]} was not tested",
                    f"send a request from {names[0]} that the HTTP rules allow",
                )
            if not hops[-1]["Back"]:  # a server on the proxy's host gets a copy of each SYN
                return _step(
                    BROKEN,
                    f"{flow}: {names[1]} received the packets but sent no reply, and only {PROXY} answered",
                    f"{_CHECK} {names[1]}",
                )
            note = " (HTTP rules filter the requests)"
        return _step("ok", f"{flow}: {sent} packets reached {names[1]}{note}; RTT {milliseconds((rtt_ms or 0) / 1000)}")
    if answered:  # TCP has retransmitted, so even a lossy link rarely costs two connections
        return _step(
            BROKEN if expects_server and flow.startswith("tcp/") and sent - answered > 1 else WARNING,
            f"{flow}: {sent - answered} of {sent} probes from {names[0]} to {names[1]} got no reply",
            "to test all links and backends, run",
            "weave check",
        )
    errors = Counter(outcome for outcome in outcomes if outcome)
    if UNREACHABLE in errors and hops and not any(hop["There"] for hop in hops):
        return step(
            NO_ROUTE,
            BROKEN,
            f"{flow}: {names[0]} has no route to {names[1]}",
            f"add a route in {names[0]}, such as the default route that `weave attach --default-route` sets",
        )
    if errors:
        where, *fix = _rejected(errors.most_common(1)[0][0], names, hops)
        return _step(BROKEN, f"{flow}: {where}", *fix)
    if flow.startswith("udp/") and all(hop["There"] for hop in hops[-1:]) and not any(hop["Back"] for hop in hops):
        if hops and hops[-1]["Host"] == remote_host:
            return _step("ok", f"{flow}: {sent} datagrams passed {_hop_text(hops[-1])} (UDP requires no reply)")
        return _step(
            WARNING,
            f"{flow}: {sent} empty datagrams to {names[1]} got neither a reply nor an error",
            "test with the application's own client",
        )
    lost = locate(names, hops, remote_host)
    return _step(BROKEN, f"{flow}: {lost.where} ({sent} probes, no reply)", lost.remedy, lost.command)


def lan_fault(packets: PacketsReport, address: IPAddress, owner: str, *, is_overlay: bool) -> StepReport | None:
    """Return a trace step that explains why LAN probes did not reach `address`; None if no cause is found.

    If `address` is a VIP, `owner` is the host that owns the VIP.
    """
    (local, *remote), flow = packets["Hops"], packets["Flow"]
    if any(hop["There"] for hop in remote) or packets["Verdict"]["State"] == WARNING:
        return None
    if owner and not local["There"]:
        return _step(
            BROKEN,
            f"{flow}: {local['Host']} gets no ARP or NDP reply for {address} from its owner {owner}",
            f"check the LAN, and the ARP and NDP filters of {owner}",
        )
    if owner and remote and packets["Verdict"]["State"] == "ok":
        return _step(
            BROKEN,
            f"{flow}: the probes to {address} were answered, but not through its owner {owner}",
            f"find the machine that answers: `ip neigh show {address}` on {local['Host']}",
        )
    if is_overlay and not packets["Answered"]:
        return _step(
            BROKEN,
            f"{flow}: {address} is not an external IP, and probes via the gateway got no reply",
            "use a service with --external-ip, or route the container range from the gateway to a host",
        )
    return None


def large_fault(flow: str, names: tuple[str, str], size: int) -> StepReport:
    """Return the verdict on a path on which connections open, but full-sized TCP segments are lost."""
    return _step(
        BROKEN,
        f"{flow}: connections from {names[0]} to {names[1]} open, but large packets are lost",
        "check the MTU of the NICs and switches on the path, and firewall rules that match the packet length",
        seen=f"a segment with 2 bytes was answered, and segments with {size} bytes were not",
    )


def unsent(display_name: str, flow: str, exc: Exception) -> StepReport:
    """Return the trace step for a probe that could not be sent."""
    if isinstance(exc, OSError) and exc.errno in _NO_PORT:
        return step(
            "service",
            BROKEN,
            f"{display_name} has run out of ephemeral ports ({exc.strerror})",
            "close connections in the container, or widen its port range",
            "sysctl -w net.ipv4.ip_local_port_range='1024 65535'",
        )
    return step(
        PACKETS,
        BROKEN,
        f"{flow}: cannot send packets from {display_name}: {exc}",
        "check that the container is running and has its address",
        "weave ps",
    )


def _rejected(error: str, names: tuple[str, str], hops: Sequence[HopReport]) -> LossLocation:
    """Determine where probes were rejected: in the sender's kernel, or after the last interface that saw them."""
    if not any(hop["There"] for hop in hops):
        return LossLocation(f"the kernel refuses to send the packets from {names[0]} ({error})", f"{_CHECK} {names[0]}")
    seen = [hop for hop in hops if hop["There"]][-1]
    return LossLocation(
        f"the packets are rejected after {_hop_text(seen)} ({error})",
        f"check for a `reject` rule in the firewall of {seen['Host']}",
        "nft list ruleset",
    )


def locate(names: tuple[str, str], hops: Sequence[HopReport], remote_host: str) -> LossLocation:
    """Return the two interfaces between which probes were lost. `remote_host` is the host of the destination."""
    last = None
    for hop in hops:
        if not hop["There"]:
            return _between("the packets were lost", names[0], last, hop)
        last = hop
    if last is None:
        return LossLocation("the packets did not pass any weave interface", f"{_CHECK} {names[0]}")
    if not remote_host and not last["Back"]:
        through = f" via {_hop_text(last)}" if len(hops) > 1 else ""
        return LossLocation(
            f"the packets left {names[0]}{through}, and were not answered",
            f"check that {names[1]} is up and has a return route, and that no firewall on the path drops the packets",
        )
    if remote_host and last["Host"] != remote_host:
        return LossLocation(
            f"the packets left {last['Host']}, and {remote_host} did not report whether they arrived",
            f"check {remote_host} and the firewalls between the hosts",
        )
    for hop in reversed(hops):
        if not hop["Back"]:
            if hop is hops[-1] and not hop["Place"].endswith(f" of {names[1]}"):
                return LossLocation(
                    f"the packets were last seen at {_hop_text(hop)}", f"{_CHECK} the backends of {names[1]}"
                )
            if hop is hops[-1]:
                return LossLocation(f"{names[1]} received the packets but sent no reply", f"{_CHECK} {names[1]}")
            return _between("the replies were lost", names[1], last, hop)
        last = hop
    return LossLocation(f"the replies reached {names[0]}, which dropped them", f"{_CHECK} {names[0]}")


def _between(what: str, start: str, last: HopReport | None, hop: HopReport) -> LossLocation:
    if last is None:
        return LossLocation(
            f"{what} inside {start}, before {_hop_text(hop)}",
            f"{_CHECK} {start}, and `ip neigh` for unanswered ARP or NDP requests",
        )
    if last["Host"] == hop["Host"]:
        return LossLocation(
            f"{what} on {hop['Host']}, between {last['Place']} and {hop['Place']}",
            f"check `nft list ruleset` and `bridge fdb` on {hop['Host']}",
        )
    if not hop["Place"].startswith("tunnel"):
        return LossLocation(
            f"{what} between {_hop_text(last)} and {_hop_text(hop)}",
            f"check the LAN, and the firewalls and IP forwarding of {last['Host']} and {hop['Host']}",
        )
    return LossLocation(
        f"{what} between the hosts {last['Host']} and {hop['Host']}",
        "check that all firewalls between the hosts allow UDP 6783 and 6784; if ping passes, test without "
        "checksum offload (`ethtool -K DEVICE tx off`)",
    )


def _hop_text(hop: HopReport) -> str:
    return f"{hop['Place']} on {hop['Host']}"
