"""The objects of one container as the site table takes them, and what each of its routers depends on. No I/O."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from weave.traffic.sites.state import Member
from weave.traffic.sites.traefik.labels import Options
from weave.traffic.sites.traefik.objects import MIDDLEWARES, ROUTERS, ObjectName, ProxyObject

Dependencies = Mapping[ObjectName, Options | None]
"""The services and middlewares that an object uses, directly or indirectly. None if no container provides one."""


@dataclass(slots=True, eq=False)
class Declarations:
    """The objects in the labels of a container, under the names that they have in its project."""

    member: Member
    objects: dict[ObjectName, ProxyObject] = field(default_factory=dict)
    rejected: set[ObjectName] = field(default_factory=set)
    """The objects that were not admitted."""
    closed: set[ObjectName] = field(default_factory=set)
    """The rejected routers whose paths the table closes."""
    copies: set[ObjectName] = field(default_factory=set)
    """The copies of other projects' middlewares. A copy applies only to this container."""

    @property
    def replica_set(self) -> tuple[str, str]:
        """Return what replicas have in common. Without Compose, their workloads differ."""
        return self.member.container.project, self.member.container.service

    def routers(self) -> list[ProxyObject]:
        """Return the routers of all protocols, including the rejected ones."""
        return [router for name, router in self.objects.items() if name.kind == ROUTERS]


def resolve(
    user: ProxyObject, defaults: Mapping[ObjectName, ProxyObject], own: Declarations | None = None
) -> Dependencies:
    """Return the dependencies of an object. A container's own definition precedes the default, even a rejected one."""
    dependencies: dict[ObjectName, Options | None] = {}
    pending = user.references()
    while pending:
        if (name := pending.pop()) in dependencies:
            continue
        definition = defaults.get(name)
        if own is not None and name in own.objects:
            definition = None if name in own.rejected else own.objects[name]
        dependencies[name] = definition.options if definition else None
        pending += definition.references() if definition else ()
    return dependencies


def is_complete(dependencies: Dependencies) -> bool:
    """Return whether all dependencies are defined. Those of other providers count as defined."""
    return all(options is not None or "@" in name.name for name, options in dependencies.items())


def includes_middlewares(applied: Dependencies, required: Dependencies) -> bool:
    """Return whether `applied` has each middleware of `required`, with the same definition."""
    return all(row in applied.items() for row in required.items() if row[0].kind == MIDDLEWARES)
