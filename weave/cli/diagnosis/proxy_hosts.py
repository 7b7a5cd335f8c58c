"""Find what stops the requests of clients before they reach a proxy, for `weave check HOSTNAME`."""

from collections.abc import Sequence
from dataclasses import replace

from weave.api import codes
from weave.api.findings import Qualifier
from weave.api.legacy_text import upgrade_legacy_check_report
from weave.api.sites import ProxyReport
from weave.cli.common import router_client
from weave.diagnosis.judge.verdict import judge
from weave.diagnosis.observations import NetworkObservations, SiteObservations
from weave.diagnosis.recording import parse_observations


def add_forwarding_faults(site: SiteObservations, proxies: Sequence[ProxyReport]) -> SiteObservations:
    """Run the plain check unless the site has failed, and add each finding that a proxy's host does not forward.

    Such a finding is unconfirmed for the site, because its clients may use another proxy, or a VIP.
    """
    if judge(site).errors:
        return site
    report = upgrade_legacy_check_report(router_client().request_json("GET", "check", query={"record": "true"}))
    network = parse_observations(report.get("Observations"))
    assert isinstance(network, NetworkObservations), "a check without arguments observes the network"
    hosts = {host for proxy in proxies for host in proxy["Hosts"]}
    faults = [
        finding.qualified(Qualifier.UNCONFIRMED)
        for finding in network.findings
        if finding.host in hosts and finding.has_code(codes.FORWARDING_DISABLED, codes.FIREWALL_DROPS_ROUTED)
    ]
    return replace(site, findings=[*site.findings, *faults])
