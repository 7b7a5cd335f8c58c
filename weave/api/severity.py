"""The rules that give each finding its severity. No other module assigns a severity. No I/O.

Collectors and the judge add qualifiers to a finding: facts such as "the probes on this path passed". The first rule in
`RULES` whose qualifier a finding has decides its severity, so the order in which the qualifiers were added does not
matter. If no rule applies, the code decides: see `FAILURES`, `NOTES` and `PASSES`. Any other code is a warning.

Collectors must not import this module. docs/reference/findings.md is generated from its tables.
"""

from typing import Final, Literal, NamedTuple

from weave.api.findings import Finding, Qualifier

Severity = Literal["broken", "doubt", "note", "ok"]
BROKEN: Final = "broken"
"""Something declared stays dead, a probe or real traffic failed, or a policy is not enforced."""
WARNING: Final = "doubt"
"""A risk, or something that could not be tested. The value is kept for JSON compatibility."""
NOTE: Final = "note"
"""A condition that is unusual but harmless."""
OK: Final = "ok"
"""A test that passed."""


class Rule(NamedTuple):
    """The severity of the findings that have a qualifier, and when a finding gets that qualifier."""

    qualifier: Qualifier
    severity: Severity
    condition: str


RULES: Final = (
    Rule(Qualifier.STARTING, WARNING, "The container has just started, or is in the start period of its health check."),
    Rule(Qualifier.STOPPED, WARNING, "What has failed is stopped, drained or scaled to zero."),
    Rule(
        Qualifier.PROBES_FILTERED,
        WARNING,
        "The probes may have tripped a connection limit, their own host's reverse path filter or another "
        "program's network policy, and no other fault was found.",
    ),
    Rule(Qualifier.ROUTER_SILENT, WARNING, "A router did not send the probes, or did not evaluate its policies."),
    Rule(
        Qualifier.PORT_NOT_SPECIFIED,
        WARNING,
        "No port was specified, the probed port is closed, and the client may use another port.",
    ),
    Rule(Qualifier.OTHER_ADDRESS_WORKS, WARNING, "The connection works at another address of the same name."),
    Rule(
        Qualifier.SENT_FROM_HOST,
        WARNING,
        "A host sent the probes in place of an external client, and the LAN did not deliver them.",
    ),
    Rule(Qualifier.EXPLAINS_FAILURE, BROKEN, "The finding is the cause of a failed probe, or of another error."),
    Rule(Qualifier.PROBES_PASSED, WARNING, "The probes that the fault would stop have passed."),
    Rule(
        Qualifier.UNCONFIRMED,
        WARNING,
        "No failed probe of the affected protocol, and no failed link, confirms the fault.",
    ),
    Rule(
        Qualifier.BLOCKS_PATH,
        BROKEN,
        "The tested connection, or DNS for all containers of a host, depends on what has failed.",
    ),
    Rule(
        Qualifier.UNUSED,
        WARNING,
        "No known traffic depends on what has failed, as with a drained host, a host without containers, or a VIP "
        "without backends.",
    ),
    Rule(
        Qualifier.DEGRADED, WARNING, "Most packets pass, a redundant session is up, or a resource is not yet exhausted."
    ),
    Rule(Qualifier.EXPLAINS_WARNING, WARNING, "The finding is the cause of a warning."),
    Rule(
        Qualifier.HARMLESS,
        NOTE,
        "The condition is normal, as with a route through a VPN, or a denied client that does not fail.",
    ),
    Rule(Qualifier.REPORTED_FAILURE, BROKEN, "A router has reported the finding as a failure, without naming a rule."),
    Rule(Qualifier.REPORTED_WARNING, WARNING, "The same, as a warning."),
    Rule(Qualifier.REPORTED_NOTE, NOTE, "The same, as a note."),
    Rule(Qualifier.REPORTED_PASS, OK, "The same, as a test that passed."),
)
_REPORTED_AS: Final = {
    BROKEN: Qualifier.REPORTED_FAILURE,
    WARNING: Qualifier.REPORTED_WARNING,
    NOTE: Qualifier.REPORTED_NOTE,
    OK: Qualifier.REPORTED_PASS,
}
FAILURES: Final = {
    "address-duplicate",
    "address-in-no-cluster",
    "address-lost",
    "address-missing",
    "address-unknown",
    "arp-disabled",
    "bgp-session-down",
    "bridge-address-missing",
    "bridge-port-blocked",
    "bridge-port-down",
    "bridge-port-isolated",
    "cause-unknown",
    "client-blocked",
    "client-denied",
    "cluster-address-unknown",
    "cluster-ignored",
    "cluster-left",
    "cluster-link-down",
    "cluster-peer-failed",
    "cluster-split",
    "cluster-subnet-isolated",
    "cluster-unreachable",
    "cluster-unrouted",
    "cni-config-overridden",
    "connection-refused",
    "conntrack-full",
    "container-not-running",
    "container-outside-weave",
    "container-start-failed",
    "default-route-missing",
    "disk-full",
    "disk-read-only",
    "dns-blocked-in-container",
    "dns-disabled",
    "dns-docker-upstream-failed",
    "dns-foreign-server",
    "dns-foreign-server-down",
    "dns-host-unreachable",
    "dns-no-record",
    "dns-query-denied",
    "dns-query-rejected",
    "dns-server-down",
    "dns-server-order",
    "dns-server-tcp-down",
    "dns-server-unroutable",
    "dns-sinkhole",
    "dns-tcp-blocked",
    "dns-upstream-blocked",
    "dns-upstream-down",
    "dns-upstream-failed",
    "dns-upstream-no-record",
    "docker-network-unusable",
    "docker-subnet-mismatch",
    "egress-family-missing",
    "egress-foreign-snat",
    "egress-gateway-down",
    "egress-host-unreachable",
    "egress-ip-bypassed",
    "egress-ip-ownerless",
    "egress-owner-unreachable",
    "egress-probes-lost",
    "egress-wrong-source",
    "endpoint-moved",
    "ephemeral-ports-exhausted",
    "export-refused",
    "fdb-entry-wrong",
    "file-limit-reached",
    "firewall-drops",
    "firewall-drops-routed",
    "firewall-drops-routed-source",
    "firewall-drops-source",
    "firewall-foreign-nat",
    "firewall-notrack",
    "forwarding-disabled",
    "handshake-incomplete",
    "host-cloned",
    "host-no-external-route",
    "host-route-dead",
    "icc-disabled",
    "imported-service-down",
    "interface-down",
    "interface-lost",
    "interface-missing",
    "ipam-awaiting-network",
    "ipam-conflict",
    "ipam-no-quorum",
    "ipam-only-observers",
    "ipam-owners-unreachable",
    "ipam-subnet-full",
    "ipv6-disabled",
    "kube-service-no-endpoints",
    "kube-service-no-local-endpoint",
    "kube-service-not-forwarded",
    "kube-service-not-ready",
    "kube-service-target-port-unknown",
    "labels-unknown",
    "large-pings-lost",
    "large-replies-lost",
    "large-segments-lost",
    "link-down",
    "link-loss",
    "link-no-reply",
    "link-path-mtu",
    "listener-missing",
    "listener-wrong-address",
    "mac-changed",
    "members-file-unreadable",
    "mesh-isolated",
    "mtu-black-hole",
    "neighbour-unresolved",
    "neighbour-wrong",
    "network-covers-address",
    "network-default-not-enforced",
    "network-option-needs-restart",
    "network-option-not-enforced",
    "network-subnets-overlap",
    "networks-isolated",
    "no-link",
    "not-admitted",
    "not-an-external-ip",
    "npc-not-enforcing",
    "npc-stopped",
    "only-proxy-answered",
    "packet-loss",
    "path-flapping",
    "peer-cloned",
    "peer-left",
    "peer-replaced",
    "peer-misrouted",
    "peer-unreachable",
    "peer-unroutable",
    "pod-network-down",
    "pods-not-attached",
    "policy-bypassed-by-interface",
    "policy-change-missed",
    "policy-denies",
    "policy-denies-connection",
    "policy-files-conflict",
    "policy-label-invalid",
    "policy-label-not-attached",
    "policy-label-not-enforced",
    "policy-misses-shared-netns",
    "policy-not-enforced",
    "policy-not-loaded",
    "policy-overridden",
    "policy-rules-missing",
    "policy-set-not-enforced",
    "policy-set-unknown",
    "policy-wiped",
    "port-not-forwarded",
    "probe-response-invalid",
    "probe-router-unresponsive",
    "probes-bypass-weave",
    "probes-failed",
    "probes-lost-before-backend",
    "probes-lost-in-sender",
    "probes-lost-in-tunnel",
    "probes-lost-on-host",
    "probes-lost-on-lan",
    "probes-lost-outside",
    "probes-lost-uncounted",
    "probes-no-route",
    "probes-not-sent",
    "probes-partly-lost",
    "probes-rejected",
    "probes-rejected-in-sender",
    "probes-unanswered",
    "process-stopped",
    "publish-host-ambiguous",
    "publish-host-unknown",
    "published-port-dead",
    "published-port-lost",
    "published-port-redirected",
    "published-port-taken",
    "range-owner-unreachable",
    "reconcile-failed",
    "rejected-upstream",
    "replies-dropped-by-client",
    "replies-fail-rp-filter",
    "replies-from-other-address",
    "return-path-full",
    "return-route-bypasses-weave",
    "reverse-path-filter",
    "route-conflict",
    "route-rejects",
    "router-admits-any-machine",
    "router-exited",
    "router-hung",
    "router-not-running",
    "router-outdated",
    "runtime-interface-lost",
    "server-gone",
    "server-moved",
    "server-not-accepting",
    "server-not-reading",
    "service-down",
    "service-without-forwarder",
    "service-fault",
    "service-in-other-subnet",
    "service-label-invalid",
    "service-netns-unknown",
    "service-table-failed",
    "site-application-error",
    "site-backend-unresponsive",
    "site-certificate-missing",
    "site-config-not-loaded",
    "site-down",
    "site-gateway-error",
    "site-https-closed",
    "site-login-needs-traefik",
    "site-not-routed",
    "site-port-closed",
    "site-probe-failed",
    "site-proxy-closed",
    "site-proxy-restarting",
    "site-proxy-unresponsive",
    "site-without-proxy",
    "snat-between-containers",
    "snat-to-foreign-address",
    "state-not-stored",
    "static-neighbour-wrong",
    "subnet-isolated",
    "subnet-owners-unreachable",
    "too-many-imports",
    "ttl-too-low",
    "underlay-address-conflict",
    "underlay-mac-duplicate",
    "uplink-ipv6-disabled",
    "veth-mtu-too-small",
    "veth-not-on-bridge",
    "vip-answered-by-other",
    "vip-fault",
    "vip-no-arp-reply",
    "vip-ownerless",
}
"""The codes that are `BROKEN` unless a rule applies."""
NOTES: Final = {
    "clusters-joined",
    "connections-denied",
    "dns-denied-by-policy",
    "external-ip-denied",
    "external-path-not-tested",
    "ingress-not-tested",
    "kube-services-not-probed",
    "kube-services-not-read",
    "lan-unreachable",
    "link-behind-nat",
    "link-not-direct",
    "peer-down",
    "peer-restarting",
    "peer-stopped",
    "peer-tunnel-only",
    "pod-network-not-probed",
    "published-port-closed",
    "published-port-closed-by-label",
    "published-port-denied",
    "site-not-probed",
    "site-object-renamed",
    "sources-partly-tested",
    "still-starting",
    "too-many-addresses",
}
"""The codes of harmless conditions, and of what no host can test."""
PASSES: Final = {
    "address-external",
    "address-of-host",
    "bridge-ok",
    "dns-ok",
    "egress-host-ok",
    "egress-ip-ok",
    "fdb-ok",
    "firewall-ok",
    "group-address",
    "host-route-ok",
    "hosts-file-ok",
    "interface-ok",
    "large-segments-ok",
    "link-ok",
    "listener-ok",
    "neighbour-ok",
    "policy-allows",
    "policy-allows-connection",
    "probes-ok",
    "published-port-forwarded",
    "published-port-proxied",
    "repaired",
    "route-on-link",
    "route-outside-weave",
    "route-via-host",
    "same-host",
    "segments-clamped",
    "udp-arrived",
}
"""The codes of the tests that passed."""


def severity_of(finding: Finding) -> Severity:
    """Return the severity of a finding."""
    rule = deciding_rule(finding)
    return default_severity(finding.code) if rule is None else rule.severity


def is_broken(finding: Finding) -> bool:
    """Return whether a finding is an error."""
    return severity_of(finding) == BROKEN


def deciding_rule(finding: Finding) -> Rule | None:
    """Return the first rule that applies to a finding; None if its code decides."""
    return next((rule for rule in RULES if rule.qualifier in finding.qualifiers), None)


def default_severity(code: str) -> Severity:
    """Return the severity of the findings with a code to which no rule applies."""
    if code in FAILURES:
        return BROKEN
    if code in NOTES:
        return NOTE
    return OK if code in PASSES else WARNING


def as_reported(finding: Finding, severity: Severity) -> Finding:
    """Return a finding that a router has reported, with a qualifier if the rules would give it another severity.

    A trace step and the JSON of a finding have no qualifiers, and another version may have other codes and rules.
    """
    return finding.qualified_if(severity_of(finding) != severity, _REPORTED_AS.get(severity, Qualifier.REPORTED_NOTE))
