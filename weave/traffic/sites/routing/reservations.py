"""Reserve the paths of a Traefik router, so that `weave.site` does not serve them while the router is down. No I/O.

The router's container may be the site's login. A reservation is a durable setting that the site's host writes. It
follows the labels of the router's workload, and lasts until `weave sites release`. It restricts only its own project.
"""

from dataclasses import dataclass

from weave.traffic.sites.gossip import MAX_ARGUMENTS, MAX_NAME, Arguments

MAX_RULE_CHARACTERS = (MAX_ARGUMENTS - 1) * MAX_NAME
"""What the arguments of a setting can store beside the project. Peers reject longer settings."""


@dataclass(frozen=True, slots=True)
class Reservation:
    """The part of a host name that belongs to the Traefik routers of one workload."""

    host_name: str
    workload: str
    project: str
    unrouted_paths: str
    """A rule for the paths that `weave.site` may serve; empty for none."""

    @classmethod
    def from_setting(cls, name: str, arguments: Arguments) -> Reservation:
        """Parse an entry of the channel `sites`."""
        host_name, _, workload = name.partition(" ")
        return cls(host_name, workload, "".join(arguments[:1]), "".join(arguments[1:]))

    @property
    def name(self) -> str:
        """Return the name of the setting."""
        return f"{self.host_name} {self.workload}"

    @property
    def arguments(self) -> Arguments:
        """Return the arguments of the setting. A rule that they cannot store reserves all paths."""
        rule = self.unrouted_paths
        if len(rule) > MAX_RULE_CHARACTERS or not rule.isprintable():
            return (self.project,)
        return self.project, *(rule[start : start + MAX_NAME] for start in range(0, len(rule), MAX_NAME))
