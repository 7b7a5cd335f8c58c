"""Find the problems of the underlay network and the hosts' NICs, and settings that differ between hosts. No I/O."""

from collections.abc import Collection, Iterator, Mapping
from itertools import combinations

from weave.api.check import FindingReport, finding
from weave.api.trace import BROKEN, WARNING
from weave.features.diagnosis.facts import ArpReplies, LossCauses, SharedSettings

FILTER, MTU, QUEUE = "filter", "mtu", "queue"
"""The finding categories that are common on healthy hosts, and reported only as the cause of another finding."""


def loss_cause_findings(host: str, found: LossCauses) -> Iterator[FindingReport]:
    """Yield findings for the tc filters, qdiscs and IPsec policies that may drop or delay packets."""
    for device, direction in found.filters:
        yield finding(
            WARNING,
            FILTER,
            host,
            f"a tc filter on {device} ({direction}) may drop packets",
            "if the filter is left over from another network plugin, remove it",
            f"tc qdisc del dev {device} clsact",
        )
    for device, kind in found.shapers:
        yield finding(
            WARNING,
            QUEUE,
            host,
            f"the {kind} qdisc on {device} may delay, drop or rate-limit packets",
            "if the qdisc is not intended, remove it",
            f"tc qdisc del dev {device} root",
        )
    for selector, direction, action in found.policies:
        yield finding(
            WARNING,
            FILTER,
            host,
            f"an IPsec policy may drop packets ({selector}, {direction}, {action})",
            "if the policy is stale, remove it",
            f"ip xfrm policy delete {selector} dir {direction}",
        )


def neighbour_findings(
    host: str,
    arp_replies: Mapping[str, ArpReplies],
    settings: Mapping[str, SharedSettings | None],
    unresponsive: Collection[str],
) -> Iterator[FindingReport]:
    """Yield a finding for each host with a duplicate MAC or IP address.

    `settings` has the settings of all hosts, including this host.
    """
    known = {name: frozenset(reported.macs) for name, reported in settings.items() if reported is not None}
    for one, other in combinations(sorted(known), 2):
        for mac in sorted(known[one] & known[other]):
            yield _same_mac(one, other, mac)
    for one, other in combinations(sorted(arp_replies), 2):
        shared = set(arp_replies[one].macs) & set(arp_replies[other].macs)
        if shared and {one, other} & set(unresponsive) and not (one in known and other in known):
            yield _same_mac(one, other, min(shared))
    for name, found in arp_replies.items():
        unknown = set(found.macs) - known.get(name, frozenset())
        if len(found.macs) > 1 and unknown:
            owner, other = ("this host", "") if name == host else (name, name)
            yield finding(
                BROKEN,
                "underlay",
                host,
                f"address conflict: {len(found.macs)} machines answer ARP for "
                f"{found.address}, the address of {owner}: {', '.join(found.macs)}",
                "change the address of the other machine, or disable proxy_arp on that machine",
                other=other,
            )


def _same_mac(one: str, other: str, mac: str) -> FindingReport:
    return finding(
        BROKEN,
        "underlay",
        other,
        f"{one} and {other} have the same MAC {mac} on the underlay, so packets reach the wrong host",
        f"change the MAC of {other} in the VM's settings, or with `ip link set DEVICE address ...`",
        other=one,
    )


def mismatch_findings(
    host: str, local: SharedSettings, others: Mapping[str, SharedSettings | None]
) -> Iterator[FindingReport]:
    """Yield a finding for each setting that differs between this host and `others`.

    A host whose router is too old to report its settings has the value None in `others`, and is skipped.
    """
    for name, remote in others.items():
        if remote is None:
            continue
        if remote.vxlan_port != local.vxlan_port:
            yield finding(
                BROKEN,
                "underlay",
                name,
                f"{name} uses UDP {remote.vxlan_port} for VXLAN, but {host} uses "
                f"UDP {local.vxlan_port}, so their traffic uses the slower sleeve tunnel or is lost",
                f"start both routers with the same --vxlan-port, such as {local.vxlan_port}",
                other=host,
            )
        if remote.dns_domain and local.dns_domain and remote.dns_domain != local.dns_domain:
            yield finding(
                BROKEN,
                "names",
                name,
                f"{name} uses the DNS domain {remote.dns_domain.rstrip('.')}, but "
                f"{host} uses {local.dns_domain.rstrip('.')}, so they cannot resolve each other's containers",
                "start both routers with the same --dns-domain",
                other=host,
            )
