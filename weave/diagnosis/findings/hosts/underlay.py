"""Find the problems of the underlay network and the hosts' NICs, and settings that differ between hosts. No I/O."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import combinations

from weave.api import codes
from weave.api.diagnosis.findings import NO_HOST, Finding, Host, Qualifier
from weave.diagnosis.facts import ArpReplies, ComparedHostSettings, GatewayArpReplies, TcAndXfrmState
from weave.model.addresses import IPAddress


def tc_and_xfrm_findings(host: Host, causes: TcAndXfrmState) -> Iterator[Finding]:
    """Yield findings for the tc filters, qdiscs and IPsec policies that may drop or delay packets."""
    for device, direction in causes.tc_filters:
        yield codes.TC_FILTER.finding(host, device=device, direction=direction)
    for device, kind in causes.non_default_qdiscs:
        if kind == "tbf" and device in causes.tbf_bursts_below_mtu:
            yield codes.TBF_BURST_TOO_SMALL.finding(host, device=device, burst=causes.tbf_bursts_below_mtu[device])
        else:
            yield codes.QDISC.finding(host, kind=kind, device=device)
    for selector, direction, action in causes.ipsec_policies:
        yield codes.IPSEC_POLICY.finding(host, selector=selector, direction=direction, action=action)


def duplicate_address_findings(
    host: Host,
    arp_replies: Mapping[Host, ArpReplies],
    settings: Mapping[Host, ComparedHostSettings],
    failing: Collection[Host],
    reported: Sequence[Finding] = (),
) -> Iterator[Finding]:
    """Yield a finding for each host with a duplicate MAC or IP address.

    `settings` has the settings of all hosts, including this host. `failing` hosts are unreachable, or have a degraded
    link. Without such a symptom, equal MACs are on different LANs or on ipvlan, and a second MAC may forward.
    Packet loss among the `reported` findings is the evidence of an address conflict, unless the second MAC is a router.
    """
    macs = {name: frozenset(reported.underlay_macs) for name, reported in settings.items() if reported is not None}
    for first, second in combinations(sorted(macs), 2):
        for mac in sorted(macs[first] & macs[second]) if first in failing or second in failing else ():
            yield _duplicate_mac_finding(first, second, mac)
    for first, second in combinations(sorted(arp_replies), 2):
        shared = set(arp_replies[first].macs) & set(arp_replies[second].macs)
        if shared and any(name in failing and name not in macs for name in (first, second)):
            yield _duplicate_mac_finding(first, second, min(shared))
    for name, replies in arp_replies.items():
        unknown = set(replies.macs) - _all_macs(settings.get(name))
        if len(replies.macs) > 1 and unknown:
            conflict = codes.UNDERLAY_ADDRESS_CONFLICT.finding(
                host,
                other_host=NO_HOST if name == host else name,
                count=len(replies.macs),
                address=replies.address,
                owner="this host" if name == host else name,
                macs=", ".join(replies.macs),
            ).qualified_if(name not in failing, Qualifier.UNCONFIRMED)
            loss = None if unknown.issubset(replies.proxy_arp_macs) else _find_measured_loss(name, reported)
            yield (
                conflict
                if loss is None
                else replace(conflict, evidence=loss.cause).qualified(Qualifier.EXPLAINS_FAILURE)
            )


def _find_measured_loss(host: Host, findings: Sequence[Finding]) -> Finding | None:
    """Return the packet loss on a link of a host; None if there is none, or if a limit on pings may explain it."""
    limited = {finding.host for finding in findings if finding.has_code(codes.PING_LIMITED)}
    for loss in findings:
        pair = {loss.host, loss.other_host}
        if loss.has_code(codes.PACKET_LOSS, codes.PATH_FLAPPING) and host in pair and pair.isdisjoint(limited):
            return loss
    return None


def proxy_arp_findings(
    host: Host,
    arp_replies: Mapping[Host, ArpReplies],
    settings: Mapping[Host, ComparedHostSettings],
    failing: Collection[Host],
) -> Iterator[Finding]:
    """Yield a warning for each `failing` host for which only a proxy answers ARP. In a cloud, a proxy is normal."""
    for peer, replies in arp_replies.items():
        proxies = set(replies.proxy_arp_macs) - _all_macs(settings.get(peer))
        if peer in failing and replies.macs and proxies.issuperset(replies.macs):
            mac = replies.macs[0]
            yield codes.PROXY_ARP.finding(host, mac=mac, peer=peer, address=replies.address)


def add_gateway_fault(failure: Finding, gateway: GatewayArpReplies | None) -> Finding:
    """Return a failure beyond the gateway, preceded by the gateway's fault if not exactly one MAC answers for it."""
    if gateway is not None and len(gateway.macs) > 1:
        fault = f"address conflict: {', '.join(gateway.macs)} answer ARP for the gateway {gateway.address}"
        remedy = f"unless these MACs belong to the gateway, remove {gateway.address} from the other machine"
    elif gateway is not None and not gateway.macs and gateway.is_unresolved:
        fault = f"the gateway {gateway.address} does not answer ARP"
        remedy = "check the gateway, its link, and the host's route"
    else:
        return failure
    return replace(
        failure, cause=f"{fault}; {failure.cause}", remedy=f"{remedy}. If that is not the cause: {failure.remedy}"
    )


def default_route_findings(
    vip_owners: Mapping[IPAddress, str], settings: Mapping[Host, ComparedHostSettings]
) -> Iterator[Finding]:
    """Yield a warning for each VIP whose owner has no default route, although another host has one."""
    hosts = {host.nickname: host for host in settings}
    for vip, nickname in vip_owners.items():
        owner = hosts.get(nickname)
        routed = sorted(name for name, host in settings.items() if vip.version in host.default_route_ip_versions)
        if routed and owner is not None and owner not in routed:
            peer = routed[0]
            yield codes.VIP_OWNER_NO_DEFAULT_ROUTE.finding(owner, owner=owner, address=vip, peer=peer)


def _all_macs(settings: ComparedHostSettings | None) -> set[str]:
    return set() if settings is None else {*settings.underlay_macs, *settings.nic_macs}


def _duplicate_mac_finding(one: Host, other: Host, mac: str) -> Finding:
    return codes.UNDERLAY_MAC_DUPLICATE.finding(other, other_host=one, first_host=one, second_host=other, mac=mac)


def setting_mismatch_findings(
    host: Host, local: ComparedHostSettings, others: Mapping[Host, ComparedHostSettings]
) -> Iterator[Finding]:
    """Yield a finding for each setting that differs between this host and `others`."""
    for name, remote in others.items():
        if remote.vxlan_port != local.vxlan_port:
            yield codes.VXLAN_PORT_MISMATCH.finding(
                name, other_host=host, peer=name, remote_port=remote.vxlan_port, host=host, local_port=local.vxlan_port
            )
        if remote.dns_domain and local.dns_domain and remote.dns_domain != local.dns_domain:
            yield codes.DNS_DOMAIN_MISMATCH.finding(
                name,
                other_host=host,
                peer=name,
                remote_domain=remote.dns_domain.rstrip("."),
                host=host,
                local_domain=local.dns_domain.rstrip("."),
            )
