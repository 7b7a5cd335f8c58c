"""What a user asks for when creating a network, in the same terms for every runtime. No I/O."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from weave.errors import LocalError
from weave.model.addresses import IPNetwork
from weave.model.go_booleans import FALSE, TRUE

SUBNET_OPTION = "subnet"
"""The driver option that selects the common subnet or a dedicated subnet."""
COMMON = "common"
DEDICATED = "own"
SHARED_NETWORK = "weave"
"""The network of this name uses the common subnet by default, as in Weave Net."""
SCOPE_OPTION = "scope"
"""The driver option that merges a network with the networks of the same name on other hosts, or keeps it local."""
GLOBAL = "global"
HOST = "host"
SECONDARY_ADDRESSES_OPTION = "secondary_addresses"
"""The driver option that lets a Docker container with a new primary IP keep its previous IPs."""


@dataclass(frozen=True, slots=True)
class NetworkOptions:
    """The driver options that both runtimes support."""

    wants_dedicated_subnet: bool | None = None
    """None if the user left the choice to weave."""
    is_host_scoped: bool = False
    allows_secondary_addresses: bool = True

    def is_shared_by_default(self, dedicated_subnets: Collection[IPNetwork]) -> bool:
        """Return whether a network uses the common subnet without the option `subnet=common`."""
        return not dedicated_subnets and self.wants_dedicated_subnet is not False


@dataclass(frozen=True, slots=True)
class NetworkSpec:
    """A request for a network."""

    name: str
    ip_versions: frozenset[int]
    requested_subnets: tuple[IPNetwork, ...]
    options: NetworkOptions
    is_internal: bool
    is_from_compose: bool

    def needs_dedicated_subnet(self, *, has_one_elsewhere: bool, is_shared_elsewhere: bool) -> bool:
        """Return whether a network without requested subnets is isolated in a subnet of its own."""
        if self.options.wants_dedicated_subnet is not None:
            return self.options.wants_dedicated_subnet
        if self.is_internal or self.is_from_compose or self.options.is_host_scoped or has_one_elsewhere:
            return True
        return self.name != SHARED_NETWORK and not is_shared_elsewhere


def parse_options(options: Mapping[str, object]) -> NetworkOptions:
    """Parse weave's own driver options; raise `LocalError` for an invalid value."""
    subnet = options.get(SUBNET_OPTION)
    scope = options.get(SCOPE_OPTION, GLOBAL)
    secondary = options.get(SECONDARY_ADDRESSES_OPTION, "true")
    if subnet not in (None, COMMON, DEDICATED):
        raise LocalError(f"the option {SUBNET_OPTION}={subnet} should be {COMMON} or {DEDICATED}")
    if scope not in (GLOBAL, HOST):
        raise LocalError(f"the option {SCOPE_OPTION}={scope} should be {GLOBAL} or {HOST}")
    if str(secondary) not in TRUE | FALSE:
        raise LocalError(f"the option {SECONDARY_ADDRESSES_OPTION}={secondary} should be true or false")
    return NetworkOptions(
        wants_dedicated_subnet=None if subnet is None else subnet == DEDICATED,
        is_host_scoped=scope == HOST,
        allows_secondary_addresses=str(secondary) in TRUE,
    )
