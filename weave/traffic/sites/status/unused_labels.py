"""Find the labels and the proxy options that declare a site or a login, and have no effect. No I/O.

Traefik's Docker provider reads the same labels. So without a proxy of weave, only `weave.site` and a Traefik that polls
weave's provider prove that the operator means weave.
"""

from collections import ChainMap
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Qualifier
from weave.api.text.formatting import abbreviate_list
from weave.api.traffic.services import ONE_OFF_LABEL
from weave.api.traffic.sites import ENABLE_LABEL, SITE_LABEL, ProxyType, normalise_host_name
from weave.model.containers.labels import compose_service_of
from weave.model.containers.runtime_containers import ContainerDetails
from weave.traffic.sites.routing.declarations import resolve
from weave.traffic.sites.state import Member
from weave.traffic.sites.traefik.objects import MIDDLEWARES, ROUTERS, ObjectName, ProxyObject
from weave.traffic.sites.traefik.rules import guess_host_names

MAX_LISTED = 3
ACCESS_CONTROLS = frozenset({"basicauth", "digestauth", "forwardauth", "ipallowlist", "ipwhitelist"})
LabelFinding = tuple[list[str], Finding]
"""A finding, after the host names that it affects."""


def unused_label_findings(
    running: Sequence[ContainerDetails], attached_ids: Collection[str], proxy_types: Collection[ProxyType]
) -> Iterator[LabelFinding]:
    """Yield the findings about the labels of local containers that this host does not gossip."""
    running = [details for details in running if details.labels.get(ONE_OFF_LABEL) != "True"]
    if not proxy_types:
        yield from _missing_proxy_findings(running)
    for details in running if ProxyType.TRAEFIK in proxy_types else ():
        rules = [value for key, value in details.labels.items() if key.startswith("traefik.") and key.endswith(".rule")]
        is_gossiped = ENABLE_LABEL in details.labels or SITE_LABEL in details.labels
        if rules and not is_gossiped and details.container_id in attached_ids:
            names = sorted({name for rule in rules for name in guess_host_names(rule)}) or [details.name]
            yield names, codes.SITE_LABELS_NOT_ENABLED.finding(container=details.name)


def _missing_proxy_findings(running: Sequence[ContainerDetails]) -> Iterator[LabelFinding]:
    sites = {
        normalise_host_name(details.labels[SITE_LABEL].strip().partition(" ")[0]) or f"the site of {details.name}"
        for details in running
        if SITE_LABEL in details.labels
    }
    traefiks = sorted(
        "/".join(compose_service_of(details.labels) or [details.name]) for details in running if details.polls_provider
    )
    if sites or traefiks:
        finding = codes.SITE_WITHOUT_PROXY.finding(
            name=abbreviate_list(sorted(sites), MAX_LISTED) if sites else "any site"
        )
        command = f"weave sites proxy add {traefiks[0] if traefiks else 'PROJECT/SERVICE'}"
        remedy = "no workload is named as a proxy; to name one, run"
        yield sorted(sites), replace(finding, remedy=remedy, fix_command=command).qualified(Qualifier.UNCONFIRMED)


def find_unused_logins(members: Collection[Member]) -> Iterator[tuple[Member, ObjectName]]:
    """Yield each login or allow list that a container with routers defines, and that no router of its project uses.

    A container may also define a middleware for other projects, which then only refer to it.
    """
    defaults = {own.name: own for member in members for own in member.objects}
    used: set[tuple[str, ObjectName]] = set()
    shared: set[ObjectName] = set()
    for member in members:
        objects = {own.name: own for own in member.objects}
        users = (own for own in member.objects if own.name.kind != MIDDLEWARES)
        names = {name for user in users for name in resolve(user, ChainMap(objects, defaults))}
        used.update((member.container.project, name) for name in names)
        shared.update(names - objects.keys())
    for member in members:
        has_router = any(own.name.kind == ROUTERS for own in member.objects)
        for own in member.objects if has_router else ():
            if (
                _is_login_for(member, own)
                and (member.container.project, own.name) not in used
                and own.name not in shared
            ):
                yield member, own.name


def unused_login_finding(member: Member, login: ObjectName, host_names: Collection[str]) -> Finding:
    """Return the warning for a result of `find_unused_logins`."""
    finding = codes.SITE_MIDDLEWARES_IGNORED.finding(
        proxy="Traefik",
        name=abbreviate_list(sorted(host_names), MAX_LISTED) or "the routers",
        container=member.container.name,
        middlewares=f"the middleware {login.name}, which no router uses",
    )
    label = f"traefik.{login.protocol}.routers.ROUTER.middlewares={login.name}"
    return replace(finding, remedy=f"add the label {label} for a router with the site's rule, or remove the middleware")


def _is_login_for(member: Member, middleware: ProxyObject) -> bool:
    """Return whether an object restricts clients. A server such as Authelia defines the login of other sites."""
    if middleware.name.kind != MIDDLEWARES or ACCESS_CONTROLS.isdisjoint(middleware.options):
        return False
    address = str(middleware.options.get("forwardauth", {}).get("address", ""))
    return not any(name and f"//{name}" in address for name in (member.container.service, member.container.name))
