"""Judge the probes that plain `weave check` sends to service IPs and VIPs. No I/O.

No client has asked for these connections, so a block that weave enforces on purpose is no fault.
"""

from collections.abc import Sequence
from dataclasses import replace

from weave.api import codes
from weave.api.diagnosis.check import PACKETS
from weave.api.diagnosis.findings import NO_HOST, Finding, Qualifier
from weave.api.text.formatting import abbreviate_list
from weave.diagnosis.judge.check_result import build_check_result
from weave.diagnosis.judge.reassessment import LOSSES_BEYOND_GATEWAY
from weave.diagnosis.observations import AddressObservations
from weave.diagnosis.render.messages import name_failing_target
from weave.diagnosis.results import CheckResult

MAX_LISTED = 3
"""The maximum number of untested addresses that the note names."""
INTENDED_BLOCKS = (codes.POLICY_DENIES, codes.NETWORKS_ISOLATED, codes.SERVICE_IN_OTHER_SUBNET, codes.SUBNET_ISOLATED)
"""The faults that apply only to the sender of the probes, and that weave enforces on purpose."""
ALLOW_LISTS = (codes.FIREWALL_DROPS_SOURCE, codes.FIREWALL_DROPS_ROUTED_SOURCE, codes.FIREWALL_MAY_DROP)
"""The firewall rules that drop the probes, but may accept real clients."""
PROBE_FILTERS = (codes.CONNECTION_LIMIT, codes.FIREWALL_FILTERS_MAC, codes.FIREWALL_MATCHES_CLIENT)
INCONCLUSIVE = (codes.ADDRESS_NOT_TESTED, codes.PADDED_SYNS_DROPPED)
LOSSES_BEFORE_INGRESS = (codes.PROBES_LOST_ON_LAN, *LOSSES_BEYOND_GATEWAY)
"""The verdicts that a switch ACL, a security group or a router without hairpinning causes for the probing host."""
PARTIAL_FAILURES = (codes.PROBES_PARTLY_LOST, codes.HANDSHAKE_INCOMPLETE)
"""The verdicts that are warnings if only one probe failed."""
STOPPED_IN_SENDER = (
    codes.PROBES_LOST_IN_SENDER,
    codes.PROBES_NOT_SENT,
    codes.PROBES_REJECTED_IN_SENDER,
    codes.PROBES_NO_ROUTE,
    codes.PROBES_BYPASS_WEAVE,
)


def address_findings(observed: AddressObservations) -> list[Finding]:
    """Return the first fault of an address, or why its probes prove nothing."""
    result, sender = build_check_result(observed.paths), observed.paths[0].trace.source
    denials = [
        codes.EXTERNAL_IP_DENIED.finding(error.host, target=observed.target, sender=sender.address).with_root_cause(
            error
        )
        for error in result.errors
        if error.has_code(codes.POLICY_DENIES) and not sender.is_on_overlay
    ]
    ownerless = [
        replace(error, qualifiers=frozenset({Qualifier.UNCONFIRMED}))  # the VIP controller decides whether it lasts
        for error in result.errors
        if error.has_code(codes.VIP_OWNERLESS)
    ]
    return first_unintended_path_fault(result, observed.target) or ownerless[:1] or denials[:1]


def untested_address_notes(external_addresses: Sequence[str], probed: Sequence[AddressObservations]) -> list[Finding]:
    """Return a note that lists the external addresses that no host has probed through the LAN."""
    tested = {
        str(path.trace.destination.address)
        for path in (address.paths[0] for address in probed)
        if not any(finding.has_code(codes.LAN_NOT_TESTED) for finding in path.dns_and_quality_findings)
    }
    if untested := [address for address in external_addresses if address not in tested]:
        return [codes.EXTERNAL_PATH_NOT_TESTED.finding(addresses=abbreviate_list(untested, MAX_LISTED))]
    return []


def first_unintended_path_fault(result: CheckResult, target: str) -> list[Finding]:
    """Return a path's first fault, skipping intended blocks. Also skip the faults that the hosts report themselves."""
    may_hide_denial = any(finding.category == "router" for finding in result.findings)
    for fault in result.errors:
        if fault.has_code(*INTENDED_BLOCKS, codes.VIP_OWNERLESS):
            continue
        if _may_affect_only_probes(fault, result):
            return [codes.PROBES_NOT_ALLOWED.finding(fault.host, target=target).with_root_cause(fault)]
        failure = replace(name_failing_target(fault, target), other_host=NO_HOST, is_safe_to_fix=False)
        failure = replace(failure, path_hosts=fault.path_hosts or frozenset({fault.host, fault.other_host}) - {NO_HOST})
        return [failure.qualified(Qualifier.EXPLAINS_FAILURE).qualified_if(may_hide_denial, Qualifier.ROUTER_SILENT)]
    if untested := [finding for finding in result.findings if finding.has_code(*INCONCLUSIVE)]:
        return untested[:1]
    if rules := [rule for rule in result.findings if rule.has_code(*PROBE_FILTERS)]:
        return [codes.PROBES_NOT_ALLOWED.finding(rules[0].host, target=target).with_root_cause(rules[0])]
    return [finding for finding in result.findings if finding.has_code(*PARTIAL_FAILURES) and not result.errors][:1]


def _may_affect_only_probes(fault: Finding, result: CheckResult) -> bool:
    """Return whether a fault may be a filter that drops the probes, but passes the traffic of real clients."""
    path = result.path_results[0]
    is_from_lan = not path.trace.source.is_on_overlay
    if fault.has_code(codes.PROBES_LOST_ON_LAN) or (is_from_lan and fault.has_code(*LOSSES_BEFORE_INGRESS)):
        return not any(hop.probe_count for probes in path.probe_results for hop in probes.hops[1:])
    return fault.has_code(*ALLOW_LISTS) or (
        fault.category in ("firewall", "route", PACKETS) and _is_dropped_at_source(result)
    )


def _is_dropped_at_source(result: CheckResult) -> bool:
    """Return whether no probe left its sender, whose own firewall or routes may allow only some outbound traffic."""
    verdicts = [probes.verdict for path in result.path_results for probes in path.probe_results]
    return bool(verdicts) and all(verdict.has_code(*STOPPED_IN_SENDER) for verdict in verdicts)
