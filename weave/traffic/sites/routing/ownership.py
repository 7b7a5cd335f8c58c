"""Decide which projects may route the requests for a host name. No I/O.

    a router for                  claims              other projects get
    the whole host name           NAME                nothing
    some paths (a *path route*)   NAME path DIGEST    the other paths, with a router for the whole host name

The digest pins the paths, so a path route cannot grow once another project has the rest of the host name.
`weave sites share` lifts these limits among some projects. A router that needs this grant claims nothing, so it is
dropped when the grant is withdrawn.
"""

from collections.abc import Collection, Mapping
from hashlib import blake2s

from weave.api.traffic.sites import normalise_host_name
from weave.traffic.sites.traefik.objects import ProxyObject
from weave.traffic.sites.traefik.rules import has_negation, match_unrouted_paths

PATH_SEPARATOR = " path "


def host_name_of(claim: str) -> str:
    """Return the host name of a claim; empty for the claim of an object or a UDP entry point."""
    return normalise_host_name(claim.partition(PATH_SEPARATOR)[0])


def claim_for(router: ProxyObject, host_name: str) -> str:
    """Return the claim that a router needs for one of its host names."""
    if _is_exclusive(router) or has_negation(router.rule):
        return host_name
    other_paths = match_unrouted_paths([router.rule], host_name)
    if not isinstance(other_paths, str):
        return host_name
    return f"{host_name}{PATH_SEPARATOR}{blake2s(other_paths.encode(), digest_size=8).hexdigest()}"


def _is_exclusive(router: ProxyObject) -> bool:
    return router.name.protocol != "http" or router.has_tls_options


class Ownership:
    """The stored claims, and those that the running containers are about to make."""

    def __init__(self, claims: Mapping[str, str], shares: Mapping[str, Collection[str]]) -> None:
        self.owners: dict[str, str] = {}
        self._shares = shares
        self._projects_by_host_name: dict[str, set[str]] = {}
        for name, project in claims.items():
            self.claim(name, project)

    def claim(self, name: str, project: str) -> bool:
        """Give a name to a project unless it has an owner; return whether the project owns the name."""
        if name not in self.owners and (host_name := host_name_of(name)):
            self._projects_by_host_name.setdefault(host_name, set()).add(project)
        return self.owners.setdefault(name, project) == project

    def list_rivals(self, router: ProxyObject, host_name: str, project: str) -> list[str]:
        """Return the projects that must share a host name for this router to apply."""
        claim, owner = claim_for(router, host_name), self.owners.get(host_name)
        others = self._projects_by_host_name.get(host_name, set()).union(filter(None, [owner])) - {project}
        if _is_exclusive(router):
            return sorted(others)
        if project in (owner, self.owners.get(claim)):
            return []
        if owner is not None:
            return [owner]
        return [] if claim == host_name else sorted(others)

    def is_shared(self, host_name: str, *projects: str) -> bool:
        """Return whether these are all one project, or the operator lets them share a host name."""
        return len(set(projects)) == 1 or set(projects).issubset(self._shares.get(host_name, ()))

    def list_sharing_projects(self, host_name: str, project: str) -> list[str]:
        """Return the other projects with which a project shares a host name."""
        projects = self._shares.get(host_name, ())
        return sorted(set(projects) - {project}) if project in projects else []

    def list_foreign_host_names(self, project: str) -> dict[str, list[str]]:
        """Return the host names that are closed to a project's catch-all routers, each with its other projects."""
        return {
            host_name: sorted(projects - {project})
            for host_name, projects in sorted(self._projects_by_host_name.items())
            if self.owners.get(host_name) != project and not self.is_shared(host_name, project, *projects)
        }
