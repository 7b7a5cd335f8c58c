"""Build the report of a VIP. No I/O."""

from collections.abc import Iterable, Iterator, Mapping

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.api.traffic.vip import ANY_OWNER, VipCandidateReport, VipOwnerPolicy, VipReport, format_ineligibility_reasons
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.traffic.vip.core.election import VipClaim, highest_term_claimant, owner_of, select_successor
from weave.traffic.vip.core.reasons import NO_CLAIM, IneligibilityReason


def vip_report(
    address: IPAddress,
    purposes: Iterable[str],
    claims: Mapping[PeerName, VipClaim],
    reachable: frozenset[PeerName],
    preferred: frozenset[PeerName],
    nicknames: Mapping[PeerName, str],
    owners: VipOwnerPolicy = ANY_OWNER,
) -> VipReport:
    """Report the owner of a VIP, and the state of every other host."""
    owner = owner_of(address, claims)
    standby = select_successor(address, claims, reachable, preferred, owner)

    def state_of(peer: PeerName) -> tuple[str, IneligibilityReason | None]:
        claim = claims.get(peer, VipClaim(ineligibility_reason=NO_CLAIM))
        if peer not in reachable:
            return "unreachable", None
        if peer == owner:
            return "holds", None
        if claim.is_anycast:
            return "by BGP", None
        if claim.ineligibility_reason is not None:
            return "cannot", claim.ineligibility_reason
        if claim.term and peer == highest_term_claimant(address, claims):
            return "takes it", None
        return "next" if peer == standby else "ready", None

    def describe(peer: PeerName) -> VipCandidateReport:
        state, reason = state_of(peer)
        return {
            "NickName": nicknames.get(peer) or peer,
            "State": state,
            "Reason": "" if reason is None else reason.message,
            "Code": "" if reason is None else reason.code.value,
        }

    hosts = sorted(map(describe, reachable | ({owner} if owner else set())), key=lambda host: host["NickName"])
    report: VipReport = {
        "Address": str(address),
        "For": sorted(set(purposes)),
        "Holder": "" if owner is None else nicknames.get(owner) or owner,
        "Hosts": hosts,
    }
    if owners != ANY_OWNER:
        report["PreferredHosts"] = [*owners.preferred_hosts]
        report["ExcludedHosts"] = [*owners.excluded_hosts]
    return report


def find_vips_without_eligible_host(reports: Iterable[VipReport]) -> dict[str, str]:
    """Return the VIPs for which every reachable host has reported that it is ineligible, with the reasons."""
    return {
        report["Address"]: format_ineligibility_reasons(report)
        for report in reports
        if all(host["State"] in ("cannot", "unreachable") and host["Code"] != NO_CLAIM.code for host in report["Hosts"])
    }


def explain_ownerless_vip(reports: Iterable[VipReport], address: IPAddress) -> Iterator[Finding]:
    """Yield a failed step of a connection trace if the address is a VIP that no host owns or advertises by BGP."""
    for report in reports:
        if report["Address"] == str(address) and all(
            host["State"] not in ("holds", "by BGP") for host in report["Hosts"]
        ):
            reasons = dict.fromkeys(host["Reason"] or host["State"] for host in report["Hosts"])
            yield codes.VIP_OWNERLESS.finding(address=address, reasons="; ".join(reasons))
