"""List each host name with its containers, and find the sites that no proxy can serve. No I/O."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace

from weave.api import codes
from weave.api.diagnosis.findings import Qualifier
from weave.api.traffic.sites import BackendState, SiteBackendReport, SiteReport
from weave.model.names import PeerName
from weave.traffic.sites.proxies.scope import ProxyScope
from weave.traffic.sites.routing.definitions import Definition
from weave.traffic.sites.routing.table import Problem, SiteTable
from weave.traffic.sites.state import Member, SiteSettings
from weave.traffic.sites.traefik.objects import Server


@dataclass(slots=True)
class SiteList:
    """The sites of a table."""

    rows: list[SiteReport] = field(default_factory=list)
    problems: list[Problem] = field(default_factory=list)
    """The problems of the table, and the containers that share no network with a proxy."""
    proxies_by_host_name: dict[str, set[Member]] = field(default_factory=dict)
    """The proxies that share a network with a container of each site."""


def list_sites(table: SiteTable, settings: SiteSettings, nicknames: Mapping[PeerName, str]) -> SiteList:
    """Return the sites, sorted by host name and project."""
    sites = SiteList(problems=list(table.problems))
    backends: dict[tuple[str, str], dict[tuple[str, str], SiteBackendReport]] = {}

    def add(name: str, project: str, member: Member, row: SiteBackendReport) -> None:
        row["NickName"] = nicknames.get(member.peer) or member.peer
        backends.setdefault((name, project), {}).setdefault((row["ContainerID"], row["Port"]), row)

    isolated: dict[Member, set[str]] = {}
    for router in table.routers():
        names = router.proxy_object.rule.host_names or {str(router.proxy_object.name)}
        proxies = _list_proxies(table, settings, router)
        if router.is_suppressed and not proxies:
            continue
        service = table.service_of(router)
        for member, server in (service or router).servers.items():
            row, connected = _describe_backend(table, member, server, router, proxies)
            if row["State"] == BackendState.ISOLATED:
                isolated.setdefault(member, set()).update(names)
            for name in names:
                add(name, router.author.container.project, member, row)
                sites.proxies_by_host_name.setdefault(name, set()).update(connected)
    for problem in table.problems:
        if problem.state is None:
            continue
        for name in problem.host_names or {problem.member.container.name}:
            key = name, problem.member.container.project
            backends.get(key, {}).pop((problem.member.container.container_id, ""), None)
            add(*key, problem.member, _backend_row(problem.member, problem.state))
    sites.problems += [Problem.of(codes.SITE_NO_SHARED_NETWORK, member, names) for member, names in isolated.items()]
    sites.problems += _list_restarting_proxies(table, {name for name, _ in backends})
    sites.rows = [
        {"Name": name, "Project": project, "Backends": sorted(rows.values(), key=_backend_sort_key)}
        for (name, project), rows in sorted(backends.items())
    ]
    return sites


def _list_proxies(table: SiteTable, settings: SiteSettings, router: Definition) -> list[Member]:
    """Return the containers of the proxies that get a router, on the hosts that serve."""
    return [
        proxy
        for proxy, workload in table.proxies.items()
        if proxy.peer in table.hosts.serving
        and not proxy.container.is_restarting
        and router.applies_to(settings.proxies[workload])
    ]


def _list_restarting_proxies(table: SiteTable, host_names: set[str]) -> Iterator[Problem]:
    """Yield an error for each proxy that has exited; a warning if another proxy runs."""
    proxies = [proxy for proxy in table.proxies if proxy.peer in table.hosts.serving]
    restarting = [proxy for proxy in proxies if proxy.container.is_restarting]
    for proxy in restarting:
        problem = Problem.of(codes.SITE_PROXY_RESTARTING, proxy, host_names)
        yield replace(problem, finding=problem.finding.qualified_if(restarting != proxies, Qualifier.DEGRADED))


def _describe_backend(
    table: SiteTable, member: Member, server: Server | None, router: Definition, proxies: list[Member]
) -> tuple[SiteBackendReport, list[Member]]:
    """Return the row of a container, and the proxies that can reach the container."""
    row = _backend_row(member, table.hosts.state_of(member))
    if member.container.is_restarting and row["State"] == BackendState.UNHEALTHY:  # it is in no network until then
        return _backend_row(member, BackendState.RESTARTING), []
    if member.container.is_paused and row["State"] == BackendState.UNHEALTHY:
        row["State"] = BackendState.PAUSED.value
    if server is None or not server.port:
        in_scope = [proxy for proxy in proxies if ProxyScope.of(table, proxy).includes(router)]
        if proxies and not in_scope and member not in table.proxies:
            row["State"] = BackendState.ISOLATED.value
        return row, in_scope
    row["Port"] = f"{'udp' if router.proxy_object.name.protocol == 'udp' else 'tcp'}/{server.port}"
    addresses = {proxy: address for proxy in proxies if (address := table.find_backend_ip(member, proxy.memberships))}
    if addresses:
        address = next(iter(addresses.values()))
        sources = (own for proxy in addresses for own, _ in proxy.container.addresses)
        row["Address"] = str(address)
        row["ProxyAddresses"] = [str(own.ip) for own in sources if table.networks.can_reach([own.network], address)]
    elif proxies:
        row["State"] = BackendState.ISOLATED.value
    return row, list(addresses)


def _backend_row(member: Member, state: BackendState) -> SiteBackendReport:
    return {
        "Container": member.container.name,
        "ContainerID": member.container.container_id,
        "NickName": "",
        "State": state.value,
        "Address": "",
        "Port": "",
        "ProxyAddresses": [],
    }


def _backend_sort_key(row: SiteBackendReport) -> tuple[str, ...]:
    return row["NickName"], row["Container"], row["Port"]
