"""Evaluate DNS resolution in a container: its resolver files, its search list and the responses of its servers.

No I/O.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from functools import partial

from weave.api.check import FindingReport, finding
from weave.api.trace import BROKEN, WARNING, StepReport, step
from weave.dns.resolv_conf import name_servers

DEFAULT_NDOTS = 1
SLOW_UPSTREAM_S = 1.0
"""The threshold for a slow upstream server. A recursive lookup may normally take several hundred milliseconds."""
UPSTREAM_FIX = "correct the host's /etc/resolv.conf, or select another file with --resolv-conf"
DNS_ARGS_FIX = "start the container with the options that `weave dns-args` prints"
NO_ROUTE_FIX = "run `weave expose net:SUBNET` for the container's subnet, and use that address as its nameserver"
SLOW_S = 0.7
"""The threshold for a slow response to a container. Such a response delays every new connection noticeably."""
MAX_SERVERS = 3
"""The maximum number of nameservers that glibc reads from resolv.conf."""
_step = partial(step, "names")


@dataclass(frozen=True, slots=True)
class ResolvConf:
    """The relevant parts of a resolv.conf(5)."""

    servers: tuple[str, ...] = ()
    search: tuple[str, ...] = ()
    ndots: int = DEFAULT_NDOTS


@dataclass(frozen=True, slots=True)
class ResolverFiles:
    """The resolver configuration of a container: resolv.conf, hosts and nsswitch.conf."""

    conf: ResolvConf
    listed: tuple[str, ...] = ()
    """The addresses for the name in /etc/hosts."""
    uses_dns: bool = True
    """The container's nsswitch.conf enables DNS."""


@dataclass(frozen=True, slots=True)
class DnsResponse:
    """The response of one DNS server to one query."""

    server: str
    name: str
    addresses: tuple[str, ...] = ()
    failure: str = ""
    """The error of a failed lookup, such as NXDOMAIN."""
    seconds: float = 0.0
    """The response time."""


def read_resolv_conf(text: str) -> ResolvConf:
    """Parse a resolv.conf."""
    lines = [line.split() for line in text.splitlines()]
    search = next((tokens[1:] for tokens in reversed(lines) if tokens[:1] in (["search"], ["domain"])), [])
    options = [token for tokens in lines if tokens[:1] == ["options"] for token in tokens[1:]]
    ndots = next(
        (token[6:] for token in options if token.startswith("ndots:") and token[6:].isdecimal()), DEFAULT_NDOTS
    )
    return ResolvConf(name_servers(text)[:MAX_SERVERS], tuple(search), int(ndots))


def read_hosts(text: str, names: Collection[str]) -> tuple[str, ...]:
    """Return the addresses for these names in a hosts(5) file."""
    normalised = {name.lower().rstrip(".") for name in names}
    rows = [line.partition("#")[0].lower().split() for line in text.splitlines()]
    return tuple(dict.fromkeys(row[0] for row in rows if normalised & set(row[1:])))


def uses_dns(nsswitch: str) -> bool:
    """Return whether an nsswitch.conf(5) enables DNS. DNS is enabled by default."""
    row = next((line.split()[1:] for line in nsswitch.splitlines() if line.strip().startswith("hosts:")), None)
    return row is None or bool({"dns", "resolve"} & set(row))


def file_steps(
    display_name: str, name: str, files: ResolverFiles, known: Collection[str], *, is_requested: bool
) -> list[StepReport]:
    """Return a trace step if a container's /etc/hosts or nsswitch.conf keeps a name from being resolved by DNS.

    Otherwise return an empty list.
    """
    conflicting = [address for address in files.listed if address not in known]
    if conflicting and known:
        return [
            _step(
                BROKEN if is_requested else WARNING,
                f"/etc/hosts of {display_name} maps {name} to "
                f"{', '.join(conflicting)}, but its address is {', '.join(sorted(known))}; remove the entry for "
                f"{conflicting[0]} from that file",
            )
        ]
    if files.listed:
        return [_step("ok", f"/etc/hosts of {display_name} maps {name} to {', '.join(files.listed)}")]
    if not files.uses_dns:
        return [
            _step(BROKEN, f"DNS is disabled in /etc/nsswitch.conf of {display_name}; add `dns` to the `hosts:` line")
        ]
    return []


def candidates(conf: ResolvConf, name: str) -> list[str]:
    """Return the fully qualified names that the resolver queries, in order."""
    if name.endswith("."):
        return [name]
    searched = [f"{name}.{domain.rstrip('.')}." for domain in conf.search]
    return [f"{name}.", *searched] if name.count(".") >= conf.ndots else [*searched, f"{name}."]


def names_steps(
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
    denial: str = "",
) -> list[StepReport]:
    """Return the trace steps that report whether a container can resolve a name.

    `known` has the addresses that are registered for the name, and `weave_dns` the addresses of weave DNS.
    `is_requested` means that the user gave this name as the destination, so a failure is an error rather than a
    warning. `lost` names the host that registered the name, if that host is unreachable. `upstream` has the upstream
    DNS servers if the name is external. `denial` explains that network policy blocks queries to weave DNS.
    """

    def failed(why: str) -> list[StepReport]:
        return [_step(BROKEN if is_requested else WARNING, f"{display_name} cannot resolve {name}: {why}")]

    if not conf.servers:
        return [_step(WARNING, f"the resolv.conf of {display_name} lists no nameserver; {DNS_ARGS_FIX}")]
    unresponsive = [response.server for response in responses if response.failure and response.failure != "NXDOMAIN"]
    slow = next((response for response in responses if response.seconds >= SLOW_S), None)
    found = next((response for response in responses if response.addresses), None)
    foreign = (
        ""
        if set(conf.servers) & set(weave_dns)
        else (f", and it is not weave DNS ({', '.join(weave_dns) or 'disabled on this host'})")
    )
    if found is None and unresponsive:
        if denial and not foreign:
            return failed(denial)
        if upstream and not foreign:
            return failed(
                f"the host's upstream DNS server {', '.join(upstream)} does not respond or has no such "
                f"record; {UPSTREAM_FIX}"
            )
        why = next(
            response.failure for response in responses if response.server == unresponsive[0] and response.failure
        )
        fix = (
            DNS_ARGS_FIX
            if foreign
            else NO_ROUTE_FIX
            if "Network is unreachable" in why
            else ("to search the hosts' firewalls for the cause, run: `weave check`")
        )
        return failed(f"its nameserver {unresponsive[0]} does not respond ({why}){foreign}; {fix}")
    if found is None and lost:
        return failed(
            f"its host {lost} is unreachable, and weave DNS omits the records of unreachable hosts; to find "
            "the cause, run: `weave check`"
        )
    if found is None:
        fix = DNS_ARGS_FIX if foreign else "use the fully qualified name, or add its domain to `search` in resolv.conf"
        return failed(
            f"its nameserver {', '.join(conf.servers)} has no record for "
            f"{' or '.join(candidates(conf, name))}{foreign}; {fix}"
        )
    late = (
        []
        if slow is None
        else [
            _step(
                WARNING,
                f"the DNS server {slow.server} takes {slow.seconds:.1f} s to "
                f"respond to {display_name}; check that server, or use another",
            )
        ]
    )
    late += [
        _step(
            WARNING,
            f"the first nameserver of {display_name}, {server}, does not respond, so every lookup takes "
            f"seconds; remove it from the container's resolv.conf, or list {found.server} first",
        )
        for server in unresponsive[:1]
    ]
    return [*late, *_compared(display_name, name, found, known)]


def upstream_findings(host: str, responses: Sequence[DnsResponse]) -> Iterator[FindingReport]:
    """Yield a finding for each upstream DNS server that is down or slow."""
    dead = [response.server for response in responses if response.failure]
    if dead:
        what = "external names do not resolve" if len(dead) == len(responses) else "some lookups take seconds"
        yield finding(
            BROKEN if len(dead) == len(responses) else WARNING,
            "names",
            host,
            f"the upstream DNS server {', '.join(dead)} of {host} does not respond, so {what}",
            UPSTREAM_FIX,
            seen="weave DNS has forwarded client queries upstream, and a test query got no response",
        )
    for response in responses:
        if not response.failure and response.seconds >= SLOW_UPSTREAM_S:
            yield finding(
                WARNING,
                "names",
                host,
                f"the upstream DNS server {response.server} of {host} takes {response.seconds:.1f} s to respond",
                UPSTREAM_FIX,
            )


def _compared(display_name: str, name: str, found: DnsResponse, known: Collection[str]) -> list[StepReport]:
    """Compare a DNS answer with the addresses that are registered in weave DNS."""
    conflicting = sorted(set(found.addresses) - set(known))
    if conflicting and known:
        return [
            _step(
                BROKEN,
                f"{display_name} resolves {name} to {', '.join(conflicting)} via {found.server}, but its "
                f"address on the weave network is {', '.join(sorted(known))}; remove the conflicting record, or "
                "use the fully qualified name",
            )
        ]
    return [_step("ok", f"{display_name} resolves {name} to {', '.join(found.addresses)} via {found.server}")]
