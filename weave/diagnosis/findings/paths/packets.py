"""Locate packet loss from the probe counters of each interface on the path. No I/O.

this host:   source's veth -> tunnel
other host:  tunnel -> destination's veth -> destination
"""

import errno
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from weave.api import codes
from weave.api.diagnosis.check import HopKind
from weave.api.diagnosis.findings import Finding, Host, Qualifier
from weave.diagnosis.findings.hosts.host import hosts_by_underlay_ip
from weave.diagnosis.findings.paths.quality import format_milliseconds
from weave.diagnosis.results import HTTP_PROXY_PORT, CapturePoint, HopPacketCounts, ProbeResult
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.endpoints import TraceEndpoint, endpoint_at
from weave.diagnosis.trace.path import TracedFlow
from weave.model.addresses import IPAddress
from weave.model.containers.labels import pod_key_of
from weave.nft.marks import VIA_EGRESS_IP

ANSWERED, REFUSED, UNROUTABLE = "answered", "refused", "no route"
"""The outcomes of a probe that are evaluated. Any other outcome is an error message, or empty without a reply."""
STALLED = "stalled"
"""The outcome of a TCP probe that got a SYN-ACK, but no acknowledgement of its next segment."""
ANSWERS = frozenset({ANSWERED, REFUSED})
"""The outcomes that prove that a probe reached the destination."""

SIZE = "size"
"""The name of the steps that report whether full-sized packets pass."""
HAIRPIN_REMEDY = (
    "check `weave flows --denied` and the host's firewall: the client is in no network of the service, so its host "
    "forwards and SNATs the connection, and a policy on another host sees an unknown client"
)

_NO_PORT = (errno.EADDRINUSE, errno.EADDRNOTAVAIL)


def verdict_from_probe_outcomes(
    probed: TracedFlow,
    names: tuple[str, str],
    outcomes: Sequence[str],
    rtt_ms: float | None,
    hops: Sequence[HopPacketCounts],
    remote_host: str,
    *,
    expects_server: bool = False,
    is_hairpin: bool = False,
) -> Finding:
    """Return the trace step that summarises the probes of one flow.

    `outcomes` has the result of each probe; an empty string means no reply. A refused connection normally proves that
    the destination is reachable. With `expects_server`, a server is expected on the port, so a refused connection is a
    failure. With `is_hairpin`, the probes were counted only at their sender, and its host DNATs them.
    """
    answered = sum(outcome in ANSWERS for outcome in outcomes)
    flow, sent = probed.display_name, len(outcomes)
    source, destination = names
    if REFUSED in outcomes and hops and not any(hop.probe_count for hop in hops):
        return codes.PROBES_REJECTED_IN_SENDER.finding(flow=flow, source=source)
    if REFUSED in outcomes and expects_server:
        return codes.CONNECTION_REFUSED.finding(flow=flow, destination=destination)
    if stalled := outcomes.count(STALLED):
        return codes.HANDSHAKE_INCOMPLETE.finding(
            flow=flow, source=source, destination=destination, stalled=stalled, sent=sent
        ).qualified_if(stalled == 1 and answered > 0, Qualifier.DEGRADED)
    if answered == sent:
        note = ", which refused the connections" if REFUSED in outcomes else ""
        if not note and (proxy := next((hop for hop in hops if hop.capture_point == HTTP_PROXY_PORT), None)):
            if hops[-1] is proxy or hops[-1].host != remote_host or not hops[-1].probe_count:
                return codes.PROBES_REACHED_ONLY_PROXY.finding(
                    flow=flow, host=proxy.host, destination=destination, source=source
                )
            if not hops[-1].reply_count:  # a server on the proxy's host gets a copy of each SYN
                return codes.ONLY_PROXY_ANSWERED.finding(flow=flow, destination=destination)
            note = " (HTTP rules filter the requests)"
        return codes.PROBES_OK.finding(
            flow=flow, sent=sent, destination=destination, note=note, rtt=format_milliseconds((rtt_ms or 0) / 1000)
        )
    if answered:  # TCP has retransmitted, so even a lossy link rarely costs two connections
        is_failing = expects_server and probed.protocol == "tcp" and sent - answered > 1
        return codes.PROBES_PARTLY_LOST.finding(
            flow=flow, lost=sent - answered, sent=sent, source=source, destination=destination
        ).qualified_if(not is_failing, Qualifier.DEGRADED)
    errors = Counter(outcome for outcome in outcomes if outcome)
    if UNROUTABLE in errors and hops and not any(hop.probe_count for hop in hops):
        return codes.PROBES_NO_ROUTE.finding(flow=flow, source=source, destination=destination)
    if errors:
        return _locate_rejection(flow, errors.most_common(1)[0][0], source, hops)
    if (
        probed.protocol == "udp"
        and all(hop.probe_count for hop in hops[-1:])
        and not any(hop.reply_count for hop in hops)
    ):
        # Probes to a service are counted only at the first hop, which is their sender.
        if len(hops) > 1 and hops[-1].host == remote_host:
            return codes.UDP_ARRIVED.finding(flow=flow, sent=sent, hop=hops[-1])
        return codes.UDP_UNCONFIRMED.finding(flow=flow, sent=sent, destination=destination)
    return _locate_loss(flow, sent, names, hops, remote_host, is_hairpin=is_hairpin)


def explain_lan_probe_loss(packets: ProbeResult, address: IPAddress, owner: str, *, is_overlay: bool) -> Finding | None:
    """Return a trace step that explains why LAN probes did not reach `address`; None if no cause is found.

    If `address` is a VIP, `owner` is the host that owns the VIP.
    """
    (local, *remote), flow = packets.hops, packets.flow_name
    if any(hop.probe_count for hop in remote) or not (packets.has_passed or packets.has_failed):
        return None
    if owner and not local.probe_count:
        return codes.VIP_NO_ARP_REPLY.finding(flow=flow, host=local.host, address=address, owner=owner)
    if owner and remote and packets.has_passed:
        return codes.VIP_ANSWERED_BY_OTHER.finding(flow=flow, address=address, owner=owner, host=local.host)
    if is_overlay and not packets.answered_count and not packets.verdict.has_code(codes.HANDSHAKE_INCOMPLETE):
        return codes.NOT_AN_EXTERNAL_IP.finding(flow=flow, address=address)
    if not owner and packets.verdict.has_code(codes.PROBES_REJECTED):  # they passed the sender's firewall
        return codes.REJECTED_UPSTREAM.finding(flow=flow, address=address, host=local.host)
    return None


def third_party_dnat_finding(
    status: RouterStatus, flow: str, destination: TraceEndpoint, host: Host, target: IPAddress, port: int
) -> Finding | None:
    """Return the verdict on probes that another program's NAT rule on `host` sent to `target`; None if harmless.

    kube-proxy DNATs other addresses to pods, and a published port DNATs a host's address to a container. Neither DNATs
    a container's address. A REDIRECT selects the bridge's address.
    """
    endpoint, name = endpoint_at(status, target), destination.display_name
    if target.is_loopback or (endpoint.is_host and endpoint.host == host):
        return codes.REDIRECTED_BY_HOST.finding(flow=flow, host=host, port=port, destination=name)
    is_container = destination.overlay_endpoint is not None and not destination.is_host
    if endpoint.overlay_endpoint is not None and not is_container:
        is_pod = pod_key_of(endpoint.overlay_endpoint.labels) is not None
        if is_pod or destination.is_host or destination.address in hosts_by_underlay_ip(status):
            return None
    return codes.DNAT_BY_HOST.finding(flow=flow, host=host, target=target, port=port, destination=name)


def explain_loss_by_snat(
    probes: ProbeResult, source: TraceEndpoint, snat_address: IPAddress, *, is_host_address: bool
) -> Finding:
    """Return the verdict on probes that an external server did not answer, given their source after SNAT."""
    if snat_address == source.address:
        evidence = f"{source.host} does not masquerade the packets, so the server needs a route to {snat_address}"
        remedy = f"unless the network routes container addresses, run `weave expose` on {source.host}"
        return replace(probes.verdict, evidence=evidence, remedy=f"{remedy}; otherwise {probes.verdict.remedy}")
    if is_host_address:
        return replace(probes.verdict, evidence=f"{source.host} SNATs the packets to {snat_address}")
    return codes.SNAT_TO_FOREIGN_ADDRESS.finding(flow=probes.flow_name, host=source.host, address=snat_address)


def explain_partial_external_failure(verdict: Finding, passed: Sequence[int], failed: Sequence[int]) -> Finding:
    """Return the verdict on an external server that accepted only some probes, given their source ports after SNAT.

    The probes are concurrent, so they may have tripped a connection limit that the check cannot see.
    """
    verdict = verdict.qualified(Qualifier.DEGRADED)
    if not (passed and failed):
        return verdict
    accepted, lost = (", ".join(map(str, sorted(ports))) for ports in (passed, failed))
    return replace(
        verdict,
        remedy="check the path for a connection limit, a dead ECMP path, or an ACL by source port",
        fix_command="",
        evidence=f"after SNAT, the source ports {accepted} passed, and {lost} failed",
    )


def egress_ip_findings(
    probes: ProbeResult, source: TraceEndpoint, egress_ip: IPAddress, owner: str, snat_address: IPAddress | None
) -> list[Finding]:
    """Return a finding if answered probes were not seen with the egress IP as their source.

    `snat_address` is their source according to conntrack on the host of `source`; None if it is unknown.
    If the capture on `owner` failed or timed out, the egress IP is reported as not tested.
    """
    captures = [hop for hop in probes.hops if hop.capture_point.kind is HopKind.EGRESS_IP]
    is_seen = any(hop.probe_count for hop in captures)
    if not probes.is_answered or probes.is_answered_by_http_proxy or is_seen:
        return []
    if snat_address == egress_ip:  # SNAT has changed the source ports, by which the capture recognises probes
        return []
    name = source.display_name
    if snat_address in (None, source.address):
        if not captures:
            reason = f"the packet capture on {owner} failed or timed out"
            return [codes.ADDRESS_NOT_TESTED.finding(target=f"the egress IP {egress_ip}", error=reason)]
        return [codes.EGRESS_IP_NOT_SEEN.finding(address=egress_ip, source=name, owner=owner, mark=VIA_EGRESS_IP.value)]
    return [
        codes.EGRESS_IP_BYPASSED.finding(
            address=egress_ip, host=source.host, source=name, actual=snat_address, mark=VIA_EGRESS_IP.value
        )
    ]


def explain_send_error(display_name: str, flow: str, exc: Exception, nsenter: str) -> Finding:
    """Return the trace step for a probe that could not be sent."""
    if isinstance(exc, OSError) and exc.errno in _NO_PORT:
        return codes.EPHEMERAL_PORTS_EXHAUSTED.finding(container=display_name, strerror=exc.strerror, nsenter=nsenter)
    return codes.PROBES_FAILED.finding(flow=flow, container=display_name, error=exc)


def _locate_rejection(flow: str, error: str, source: str, hops: Sequence[HopPacketCounts]) -> Finding:
    """Determine where probes were rejected: in the sender's kernel, or after the last interface that saw them."""
    if not any(hop.probe_count for hop in hops):
        return codes.PROBES_NOT_SENT.finding(flow=flow, source=source, error=error)
    last = [hop for hop in hops if hop.probe_count][-1]
    rejection = codes.PROBES_REJECTED.finding(flow=flow, hop=last, error=error, host=last.host)
    if last.capture_point.kind is HopKind.EGRESS_IP:  # the probes have passed the firewalls of weave's hosts
        return replace(
            rejection, remedy="check what the gateway and the server allow for the egress IP", fix_command=""
        )
    return rejection


def _locate_loss(
    flow: str, sent: int, names: tuple[str, str], hops: Sequence[HopPacketCounts], remote_host: str, *, is_hairpin: bool
) -> Finding:
    """Return the two interfaces between which probes were lost. `remote_host` is the host of the destination."""
    source, destination = names
    last = None
    for hop in hops:
        if not hop.probe_count:
            return _explain_loss_between_hops(flow, sent, "packets", source, last, hop)
        last = hop
    if last is None:
        return codes.PROBES_BYPASS_WEAVE.finding(flow=flow, sent=sent, source=source)
    if not remote_host and not last.reply_count:
        via = f" via {last}" if len(hops) > 1 else ""
        return codes.PROBES_LOST_OUTSIDE.finding(flow=flow, source=source, via=via, sent=sent, destination=destination)
    if remote_host and last.host != remote_host:
        return codes.PROBES_LOST_UNCOUNTED.finding(flow=flow, host=last.host, remote_host=remote_host, sent=sent)
    if not last.reply_count:
        if last.capture_point != CapturePoint(HopKind.VETH, destination):
            lost = codes.PROBES_LOST_BEFORE_BACKEND.finding(flow=flow, hop=last, sent=sent, destination=destination)
            return replace(lost, remedy=HAIRPIN_REMEDY) if is_hairpin else lost
        return codes.PROBES_UNANSWERED.finding(flow=flow, destination=destination, sent=sent)
    for hop in reversed(hops):
        if not hop.reply_count:
            return _explain_loss_between_hops(flow, sent, "replies", destination, last, hop)
        last = hop
    return codes.REPLIES_DROPPED_BY_CLIENT.finding(flow=flow, source=source, sent=sent)


def _explain_loss_between_hops(
    flow: str, sent: int, packets: str, sender: str, last: HopPacketCounts | None, hop: HopPacketCounts
) -> Finding:
    """Return the verdict on `packets` (probes or replies) that passed the interface `last`, but not `hop`."""
    if last is None:
        return codes.PROBES_LOST_IN_SENDER.finding(flow=flow, packets=packets, sender=sender, hop=hop, sent=sent)
    if last.host == hop.host:
        return codes.PROBES_LOST_ON_HOST.finding(
            flow=flow, packets=packets, host=hop.host, first=last.capture_point, second=hop.capture_point, sent=sent
        )
    if hop.capture_point.kind is not HopKind.TUNNEL:
        return codes.PROBES_LOST_ON_LAN.finding(
            flow=flow, packets=packets, first=last, second=hop, sent=sent, before=last.host, after=hop.host
        )
    return codes.PROBES_LOST_IN_TUNNEL.finding(flow=flow, packets=packets, before=last.host, after=hop.host, sent=sent)
