"""Evaluate DNS resolution in a container: its resolver files, its search list and the responses of its servers.

No I/O.
"""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from shlex import quote

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Host, NameLookup, Qualifier
from weave.defaults import EXTERN_OWNER_ID
from weave.diagnosis.facts import DOCKER_DNS, RouteLookup
from weave.diagnosis.findings.hosts.host import local_underlay_ips
from weave.diagnosis.firewall.required_flows import (
    MAX_COMMANDS,
    RequiredFlow,
    firewall_findings,
    input_hooks,
    output_hooks,
)
from weave.diagnosis.status import Endpoint, RouterStatus
from weave.model.addresses import IPAddress, int_to_address, ip_address, is_address
from weave.model.containers.labels import COMPOSE_PROJECT
from weave.model.dns.resolv_conf import parse_name_servers
from weave.model.protocols import DNS_PORT
from weave.nft.foreign.evaluator import TracedPacket
from weave.nft.foreign.ruleset import FirewallRuleset

DEFAULT_NDOTS = 1
DEFAULT_NAMESERVER = "127.0.0.1"
"""The server that glibc, musl and Go query if resolv.conf lists none."""
SLOW_UPSTREAM_S = 1.0
"""The threshold for a slow upstream server. A recursive lookup may normally take several hundred milliseconds."""

REFUSALS = ("REFUSED", "SERVFAIL")
SLOW_S = 0.7
"""The threshold for a slow response to a container. Such a response delays every new connection noticeably."""
MAX_SERVERS = 3
"""The maximum number of nameservers that glibc reads from resolv.conf."""


@dataclass(frozen=True, slots=True)
class ResolvConf:
    """The relevant parts of a resolv.conf(5)."""

    servers: tuple[str, ...] = ()
    search: tuple[str, ...] = ()
    ndots: int = DEFAULT_NDOTS
    options: frozenset[str] = frozenset()
    """The options without a value, such as `rotate`, `use-vc` and `edns0`."""
    docker_upstream: tuple[str, ...] = ()
    """The servers to which Docker's resolver forwards queries. Docker 26 and later list them in a comment."""
    docker_container_upstream: tuple[str, ...] = ()
    """Those of the servers that Docker queries from the container's network namespace, and not from the host's."""


@dataclass(frozen=True, slots=True)
class ResolverFiles:
    """The resolver configuration of a container: resolv.conf, hosts and nsswitch.conf."""

    resolv_conf: ResolvConf
    hosts_file_ips: tuple[str, ...] = ()
    """The addresses for the name in /etc/hosts."""
    nsswitch_enables_dns: bool = True
    """The container's nsswitch.conf enables DNS."""
    is_resolv_conf_world_readable: bool = True
    has_crlf_nameserver: bool = False


@dataclass(frozen=True, slots=True)
class DnsResponse:
    """The response of one DNS server to one query."""

    server: str
    name: str
    addresses: tuple[str, ...] = ()
    lookup_error: str = ""
    """The error of a failed lookup, such as NXDOMAIN."""
    duration_s: float = 0.0
    """The response time."""
    is_server_unroutable: bool = False
    """The query was not sent, because the client has no route to the server."""
    is_dropped_by_client_firewall: bool = False
    """The query was not sent, because a firewall in the client's network namespace dropped it."""
    is_truncated: bool = False
    """The answer does not fit into a UDP response (TC bit)."""
    uses_tcp: bool = False
    """The query needed TCP, because of a truncated response or `options use-vc`."""
    search_names_without_address: tuple[str, ...] = ()
    """The names of the search list for which the server answered that they have no address."""

    @property
    def is_unresponsive(self) -> bool:
        """Return whether the server sent no response. An error code is a response."""
        return self.lookup_error not in ("", "NXDOMAIN", *REFUSALS)


def parse_resolv_conf(text: str) -> ResolvConf:
    """Parse a resolv.conf."""
    lines = [line.split() for line in text.splitlines()]
    search = next((tokens[1:] for tokens in reversed(lines) if tokens[:1] in (["search"], ["domain"])), [])
    options = [token for tokens in lines if tokens[:1] == ["options"] for token in tokens[1:]]
    ndots = next(
        (token[6:] for token in reversed(options) if token.startswith("ndots:") and token[6:].isdecimal()),
        DEFAULT_NDOTS,
    )
    flags = frozenset(token for token in options if ":" not in token)
    comment = next((" ".join(tokens[2:]) for tokens in lines if tokens[:2] == ["#", "ExtServers:"]), "")
    upstream = tuple(filter(is_address, re.split(r"[][() ]", comment)))
    from_container = tuple(server for server in upstream if f"host({server})" not in comment)
    return ResolvConf(
        parse_name_servers(text)[:MAX_SERVERS], tuple(search), int(ndots), flags, upstream, from_container
    )


def has_crlf_nameserver(text: str) -> bool:
    """Return whether a carriage return follows the address of a nameserver. glibc ignores that line; musl does not."""
    return re.search(r"^nameserver[ \t]+\S+\r", text, re.MULTILINE) is not None


def parse_hosts_file(text: str, names: Collection[str]) -> tuple[str, ...]:
    """Return the addresses for these names in a hosts(5) file."""
    normalised = {name.lower().rstrip(".") for name in names}
    rows = [line.partition("#")[0].lower().split() for line in text.splitlines()]
    return tuple(dict.fromkeys(row[0] for row in rows if normalised & set(row[1:]) and is_address(row[0])))


def is_dns_enabled_in_nsswitch(nsswitch: str, *, has_systemd_resolved: bool) -> bool:
    """Return whether an nsswitch.conf(5) enables DNS, as it does by default. `resolve` needs systemd-resolved."""
    lines = [line.partition("#")[0].lower().replace(":", ": ").split() for line in nsswitch.splitlines()]
    sources = next((" ".join(tokens[1:]) for tokens in lines if tokens[:1] == ["hosts:"]), "dns")
    dns_sources = {"dns", "resolve"} if has_systemd_resolved else {"dns"}
    return bool(dns_sources & set(sources.partition("files [notfound=return]")[0].split()))


def resolver_file_findings(
    display_name: str, name: str, files: ResolverFiles, known: Collection[str], *, is_requested: bool
) -> list[Finding]:
    """Return a trace step if a container's /etc/hosts or nsswitch.conf keeps a name from being resolved by DNS.

    Otherwise return an empty list.
    """
    conflicting = [address for address in files.hosts_file_ips if address not in known]
    if conflicting and known:
        return [
            codes.HOSTS_FILE_CONFLICT.finding(
                container=display_name,
                name=name,
                conflicting=", ".join(conflicting),
                known=", ".join(sorted(known)),
                entry=conflicting[0],
            )
        ]
    if files.hosts_file_ips:
        return [codes.HOSTS_FILE_OK.finding(container=display_name, name=name, listed=", ".join(files.hosts_file_ips))]
    if not files.nsswitch_enables_dns:
        return [codes.DNS_DISABLED.finding(container=display_name).qualified_if(not is_requested, Qualifier.UNUSED)]
    return []


def expand_search_list(conf: ResolvConf, name: str) -> list[str]:
    """Return the fully qualified names that the resolver queries, in order."""
    if name.endswith("."):
        return [name]
    searched = [f"{name}.{domain.rstrip('.')}." for domain in conf.search]
    return [f"{name}.", *searched] if name.count(".") >= conf.ndots else [*searched, f"{name}."]


def dns_resolution_findings(
    display_name: str,
    name: str,
    conf: ResolvConf,
    responses: Sequence[DnsResponse],
    known: Collection[str],
    weave_dns: Collection[str],
    *,
    is_requested: bool,
    lost: str = "",
    upstream: Collection[str] = (),
    tcp_blocked: Collection[str] = (),
    needs_weave_dns: bool = True,
) -> list[Finding]:
    """Return the trace steps that report whether a container can resolve a name.

    `known` has the addresses that are registered for the name, and `weave_dns` the addresses of weave DNS.
    `is_requested` means that the user gave this name as the destination, so a failure is an error rather than a
    warning. `lost` names the host that registered the name, if that host is unreachable. `upstream` has the upstream
    DNS servers if the name is external, and `tcp_blocked` those that truncate the answer but accept no TCP connection.
    Without `needs_weave_dns`, any nameserver may know the name.
    """
    if not conf.servers and not any(response.addresses for response in responses):
        return [codes.DNS_NO_NAMESERVER.finding(container=display_name)]
    failed = [response for response in responses if response.lookup_error not in ("", "NXDOMAIN")]
    if (answer := next((response for response in responses if response.addresses), None)) is not None:
        findings = _answered_lookup_findings(display_name, name, conf, responses, failed, answer, known)
    elif lost and not failed:
        findings = [codes.DNS_HOST_UNREACHABLE.finding(container=display_name, name=name, lost=lost)]
    elif conf.servers == (DOCKER_DNS,) and not known:
        findings = [_explain_docker_resolver_failure(display_name, name, conf, failed)]
    elif set(conf.servers).isdisjoint(weave_dns) and not needs_weave_dns:
        findings = [_explain_server_failure(display_name, name, conf, failed)]
    elif set(conf.servers).isdisjoint(weave_dns):
        findings = [_explain_foreign_server_failure(display_name, name, conf, failed, weave_dns)]
    elif failed and tcp_blocked:
        findings = [codes.DNS_TCP_BLOCKED.finding(container=display_name, name=name, upstream=", ".join(tcp_blocked))]
    elif failed:
        findings = [_explain_weave_dns_failure(display_name, name, failed[0], upstream)]
    else:
        findings = [_explain_missing_record(display_name, name, conf, upstream)]
    return [
        finding.qualified_if(not (is_requested or finding.has_code(codes.DNS_OK)), Qualifier.UNUSED)
        for finding in findings
    ]


def select_docker_response(upstream: Sequence[DnsResponse]) -> DnsResponse:
    """Return what Docker's resolver makes of the responses of its upstream servers: it relays the first response."""
    first = next((response for response in upstream if not response.is_unresponsive), upstream[0])
    return replace(first, server=DOCKER_DNS)


def add_unresponsive_servers(lookup: NameLookup, conf: ResolvConf, responses: Sequence[DnsResponse]) -> NameLookup:
    """Return a lookup with the servers on whose paths its first failed query may have been lost."""
    failed = next((response for response in responses if response.lookup_error not in ("", "NXDOMAIN")), None)
    if failed is None:
        return lookup
    servers = [failed.server] if failed.is_unresponsive else []
    if failed.server == DOCKER_DNS:
        servers += conf.docker_container_upstream[:1]
    addresses = tuple(ip_address(server) for server in servers if is_address(server) and "%" not in server)
    return replace(lookup, unresponsive_servers=addresses, uses_tcp=failed.uses_tcp)


def _answered_lookup_findings(
    display_name: str,
    name: str,
    conf: ResolvConf,
    responses: Sequence[DnsResponse],
    failed: Sequence[DnsResponse],
    answer: DnsResponse,
    known: Collection[str],
) -> list[Finding]:
    """Return the trace steps for a name that at least one nameserver resolves. `answer` is the first such response."""
    # A negative answer is final: the resolver asks the next nameserver only after an error or a timeout.
    asked = responses if "rotate" in conf.options else responses[: responses.index(answer) + 1]
    deniers = [response for response in responses if answer.name in response.search_names_without_address]
    if deniers and deniers[0] in asked:
        return [
            codes.DNS_SERVER_ORDER.finding(
                container=display_name, name=name, first=deniers[0].server, server=answer.server
            )
        ]
    wrong = next((response for response in asked if set(response.addresses) - set(known)), answer)
    return [
        *_slow_lookup_findings(display_name, responses, failed, answer),
        *_compare_answer_to_records(display_name, name, wrong, known),
        *(
            codes.DNS_SERVERS_DISAGREE.finding(container=display_name, name=name, other=denier.server)
            for denier in deniers
        ),
    ]


def _explain_docker_resolver_failure(
    display_name: str, name: str, conf: ResolvConf, failed: Sequence[DnsResponse]
) -> Finding:
    """Return the reason why Docker's resolver does not resolve a name that weave DNS does not have."""
    if not failed:
        return _explain_missing_record(display_name, name, conf, ())
    if failed[0].is_dropped_by_client_firewall:
        return codes.DNS_BLOCKED_IN_CONTAINER.finding(container=display_name, name=name, server=DOCKER_DNS)
    upstream = ", ".join(conf.docker_upstream) or "its upstream DNS server"
    return codes.DNS_DOCKER_UPSTREAM_FAILED.finding(
        container=display_name, name=name, upstream=upstream, failure=failed[0].lookup_error
    )


def _explain_server_failure(display_name: str, name: str, conf: ResolvConf, failed: Sequence[DnsResponse]) -> Finding:
    """Return the reason why a nameserver that rightly is not weave DNS, such as the cluster DNS, gave no address."""
    if not failed:
        return _explain_missing_record(display_name, name, conf, ())
    if not failed[0].is_unresponsive:
        return _rejected_query_finding(display_name, name, failed[0], "check the name, and that nameserver")
    return codes.DNS_SERVER_DOWN.finding(
        container=display_name, name=name, server=failed[0].server, failure=failed[0].lookup_error
    )


def _explain_foreign_server_failure(
    display_name: str, name: str, conf: ResolvConf, failed: Sequence[DnsResponse], weave_dns: Collection[str]
) -> Finding:
    """Return the reason why a container that does not list weave DNS cannot resolve a name."""
    expected = ", ".join(weave_dns) or "disabled on this host"
    if not failed:
        servers, queried = ", ".join(conf.servers), " or ".join(expand_search_list(conf, name))
        finding = codes.DNS_FOREIGN_SERVER.finding(
            container=display_name, name=name, servers=servers, queried=queried, expected=expected
        )
    elif failed[0].is_unresponsive:
        finding = codes.DNS_FOREIGN_SERVER_DOWN.finding(
            container=display_name,
            name=name,
            server=failed[0].server,
            failure=failed[0].lookup_error,
            expected=expected,
        )
    else:
        remedy = "check that nameserver, or start the container with the options that `weave dns args` prints"
        finding = _rejected_query_finding(display_name, name, failed[0], remedy)
    return finding if weave_dns else replace(finding, remedy="check the name, and that nameserver")


def _rejected_query_finding(display_name: str, name: str, response: DnsResponse, remedy: str) -> Finding:
    return codes.DNS_QUERY_REJECTED.finding(
        container=display_name, name=name, server=response.server, rcode=response.lookup_error, remedy=remedy
    )


def _explain_missing_record(display_name: str, name: str, conf: ResolvConf, upstream: Collection[str]) -> Finding:
    """Return the finding for a name that has no address in weave DNS, or at the `upstream` servers."""
    if upstream:
        return codes.DNS_UPSTREAM_NO_RECORD.finding(container=display_name, name=name, upstream=", ".join(upstream))
    servers, queried = ", ".join(conf.servers), " or ".join(expand_search_list(conf, name))
    return codes.DNS_NO_RECORD.finding(container=display_name, name=name, servers=servers, queried=queried)


def _explain_weave_dns_failure(
    display_name: str, name: str, response: DnsResponse, upstream: Collection[str]
) -> Finding:
    """Return the reason why weave DNS gave no answer to a container."""
    if response.is_dropped_by_client_firewall:
        return codes.DNS_BLOCKED_IN_CONTAINER.finding(container=display_name, name=name, server=response.server)
    if response.uses_tcp and response.lookup_error not in REFUSALS:
        return codes.DNS_SERVER_TCP_DOWN.finding(
            container=display_name, name=name, server=response.server, failure=response.lookup_error
        )
    if response.lookup_error == "REFUSED" or (response.lookup_error in REFUSALS and not upstream):
        remedy = "check the name and the search list: weave DNS relays the upstream server's error for other domains"
        if response.lookup_error == "REFUSED":
            remedy += ". weave DNS itself refuses clients outside the container range"
        return _rejected_query_finding(display_name, name, response, remedy)
    if not response.is_unresponsive:
        return codes.DNS_UPSTREAM_FAILED.finding(container=display_name, name=name, upstream=", ".join(upstream))
    if response.is_server_unroutable:
        return codes.DNS_SERVER_UNROUTABLE.finding(
            container=display_name, name=name, server=response.server, failure=response.lookup_error
        )
    return codes.DNS_SERVER_DOWN.finding(
        container=display_name, name=name, server=response.server, failure=response.lookup_error
    )


def host_resolver_findings(
    host: Host, name: str, address: IPAddress, steps: Sequence[Finding], *, is_resolved: bool
) -> list[Finding]:
    """Return the steps of a host's lookup of a weave name. The fixes for a container's resolver do not apply."""
    if is_resolved or any(step.has_code(codes.DNS_NOT_CHECKED) for step in steps):
        kept = (codes.DNS_OK, codes.HOSTS_FILE_OK, codes.DNS_WRONG_ANSWER, codes.HOSTS_FILE_CONFLICT)
        return [step for step in steps if step.has_code(*kept, codes.DNS_NOT_CHECKED)]
    return [codes.DNS_HOST_RESOLVER.finding(host=host, name=name, address=address)]


def other_project_findings(
    status: RouterStatus, client: Endpoint, display_name: str, name: str, answer: Collection[IPAddress]
) -> list[Finding]:
    """Return a warning if a Compose container resolves a name to a container of another project.

    A name that includes the other project's name, such as `infra-db-1`, is unambiguous.
    """
    project, ips = client.labels.get(COMPOSE_PROJECT, ""), set(map(str, answer))
    warnings = (
        codes.DNS_OTHER_PROJECT.finding(container=display_name, name=name, address=ip, other=other, project=project)
        for endpoint in status.endpoints
        if (other := endpoint.labels.get(COMPOSE_PROJECT, project)) != project
        for ip in endpoint.ips
        if ip in ips and not re.search(rf"(^|[-_.]){re.escape(other)}($|[-_.])", name.lower())
    )
    return list(warnings)[:1] if project else []


def search_list_findings(display_name: str, expanded: DnsResponse, absolute: DnsResponse) -> list[Finding]:
    """Return a warning if a search domain hides a name that also resolves as an absolute name, to other addresses."""
    if not absolute.addresses or set(absolute.addresses) & set(expanded.addresses):
        return []
    return [
        codes.DNS_SEARCH_SHADOWS_NAME.finding(
            container=display_name,
            name=absolute.name.rstrip("."),
            expanded=expanded.name,
            address=expanded.addresses[0],
            intended=absolute.addresses[0],
        )
    ]


def escalate_if_dns_down_for_all(faults_by_container: Sequence[Sequence[Finding]]) -> list[Finding]:
    """Return the DNS faults of a host's containers, as errors if weave DNS responds to none of several containers.

    The failure of a single container is only a warning, because that container may not need DNS.
    """
    is_outage = len(faults_by_container) > 1 and all(
        any(fault.has_code(codes.DNS_SERVER_DOWN) for fault in faults) for faults in faults_by_container
    )
    return [
        fault.qualified_if(is_outage and fault.has_code(codes.DNS_SERVER_DOWN), Qualifier.BLOCKS_PATH)
        for faults in faults_by_container
        for fault in faults
    ]


def _slow_lookup_findings(
    display_name: str, responses: Sequence[DnsResponse], failed: Sequence[DnsResponse], answer: DnsResponse
) -> Iterator[Finding]:
    """Yield a warning for a slow nameserver, and for a dead nameserver that the resolver tries first."""
    if (slow := next((response for response in responses if response.duration_s >= SLOW_S), None)) is not None:
        yield codes.DNS_SERVER_SLOW.finding(server=slow.server, seconds=slow.duration_s, container=display_name)
    if (first := responses[0]) in failed:
        yield codes.DNS_FIRST_SERVER_DOWN.finding(
            container=display_name, dead=first.server, failure=first.lookup_error, server=answer.server
        )


def fqdn_policy_resolver_findings(status: RouterStatus, display_name: str, conf: ResolvConf) -> list[Finding]:
    """Return a warning if a container with domain name rules queries a server from which policy learns no IPs.

    Policy trusts weave DNS, servers on the container's host, and the cluster DNS, whose search list a pod has.
    """
    shared = [] if status.dns is None else status.dns.anycast_server_ips
    trusted = {*shared, *map(str, status.bridge.ips), *map(str, local_underlay_ips(status).values())}
    if not conf.servers or any(domain.startswith("svc.") for domain in conf.search):
        return []
    server = conf.servers[0]
    if server in trusted or (is_address(server) and ip_address(server).is_loopback):
        return []
    return [codes.DOMAIN_RULES_UNTRUSTED_DNS.finding(container=display_name, server=server)]


def are_all_unresponsive(responses: Sequence[DnsResponse]) -> bool:
    """Return whether servers were queried, and none responded."""
    return bool(responses) and all(response.is_unresponsive for response in responses)


def upstream_dns_findings(
    host: Host, responses: Sequence[DnsResponse], *, are_clients_failing: bool = False
) -> Iterator[Finding]:
    """Yield a finding for each upstream DNS server that is down or slow, or if none resolves public names.

    A server with an allow list drops the test query, so no response is an error only if `are_clients_failing`.
    """
    dead = [response.server for response in responses if response.is_unresponsive]
    if not any(response.lookup_error == "" for response in responses):
        yield from (
            codes.DNS_UPSTREAM_REFUSES.finding(host, server=response.server, host=host, rcode=response.lookup_error)
            for response in responses
            if response.lookup_error in REFUSALS
        )
    if dead:
        what, are_all_dead = "some lookups may take seconds", are_all_unresponsive(responses)
        if are_all_dead:
            what = f"external names {'do' if are_clients_failing else 'may'} not resolve"
        yield codes.DNS_UPSTREAM_DOWN.finding(host, dead=", ".join(dead), host=host, effect=what).qualified_if(
            not (are_all_dead and are_clients_failing), Qualifier.UNCONFIRMED
        )
    for response in responses:
        if not response.lookup_error and response.duration_s >= SLOW_UPSTREAM_S:
            yield codes.DNS_UPSTREAM_SLOW.finding(host, server=response.server, host=host, seconds=response.duration_s)


def explain_upstream_failure(
    failure: Finding, rules: FirewallRuleset, routes: Mapping[IPAddress, RouteLookup]
) -> Finding:
    """Return the host's firewall rule in place of `failure`, if the firewall blocks each DNS server in `routes`."""
    drops = []
    for server, route in routes.items():
        findings = firewall_findings(rules, _upstream_dns_flows(server, route) if route.device else ())
        certain = [finding for finding in findings if finding.has_code(codes.FIREWALL_DROPS)]
        if not certain:
            return failure
        drops += certain
    if not drops:
        return failure
    blocked = codes.DNS_UPSTREAM_BLOCKED.finding(
        failure.host,
        upstream=", ".join(map(str, routes)),
        cause=drops[0].cause,
        command="; ".join(list(dict.fromkeys(drop.fix_command for drop in drops if drop.fix_command))[:MAX_COMMANDS]),
        symptom=failure.cause,
    )
    return replace(blocked, remedy=drops[0].remedy, qualifiers=failure.qualifiers)


def _upstream_dns_flows(server: IPAddress, route: RouteLookup) -> Iterator[RequiredFlow]:
    """Yield a host's query to a DNS server, and the reply. Packets on loopback pass the output and the input hooks."""
    query = TracedPacket("udp", DNS_PORT, route.source or int_to_address(server.version, 0), server)
    device, is_local = route.device, route.device == "lo"
    outbound, inbound = output_hooks(server.version, device), input_hooks(server.version, device)
    yield RequiredFlow(query, outbound + inbound if is_local else outbound, "DNS queries", iif=device, oif=device)
    yield RequiredFlow(
        query.reply_packet, outbound + inbound if is_local else inbound, "DNS replies", iif=device, oif=device
    )


def stale_record_findings(status: RouterStatus, service_ips: Collection[str]) -> Iterator[Finding]:
    """Yield a warning for each record of this host whose address is unused, beside a record whose address is in use."""
    used = {*service_ips, *(ip for endpoint in status.endpoints for ip in endpoint.ips)}
    live_names = {record.hostname for record in status.dns_records if record.ip in used}
    for record in status.dns_records:
        is_suspect = record.peer == status.peer_name and record.hostname in live_names and record.ip not in used
        if is_suspect and any(ip_address(record.ip) in ipam.range for ipam in status.ipam_statuses):
            owner = record.ip if record.container_id == EXTERN_OWNER_ID else f"{record.ip} {quote(record.container_id)}"
            yield codes.DNS_RECORD_STALE.finding(
                status.host, name=record.hostname.rstrip("."), address=record.ip, owner=owner
            )


def _compare_answer_to_records(
    display_name: str, name: str, response: DnsResponse, known: Collection[str]
) -> list[Finding]:
    """Compare a DNS answer with the addresses that are registered in weave DNS."""
    if all(ip_address(address).is_unspecified for address in response.addresses):
        return [codes.DNS_SINKHOLE.finding(container=display_name, name=name, address=response.addresses[0])]
    conflicting = sorted(set(response.addresses) - set(known))
    if conflicting and known:
        return [
            codes.DNS_WRONG_ANSWER.finding(
                container=display_name,
                name=name,
                conflicting=", ".join(conflicting),
                server=response.server,
                known=", ".join(sorted(known)),
            )
        ]
    return [
        codes.DNS_OK.finding(
            container=display_name, name=name, addresses=", ".join(response.addresses), server=response.server
        )
    ]
