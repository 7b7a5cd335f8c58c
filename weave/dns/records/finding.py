"""The result of looking up a name in the local DNS records."""

from dataclasses import dataclass
from enum import Enum, auto

from weave.dns.labels import Labels


class LookupOutcome(Enum):
    """The outcome of a DNS lookup in the local records."""

    RECORDS = auto()
    NODATA = auto()
    """The name, or a name below it, exists, but has no records of this type."""
    NXDOMAIN = auto()
    SERVFAIL = auto()
    """The name has no address, but the router has just started and may not have received the name yet."""
    FOREIGN = auto()
    """The name is not in a local zone. The query goes upstream, or to the container's own name server."""


@dataclass(frozen=True, slots=True)
class LookupResult:
    """The result of a DNS lookup for one name and record type."""

    outcome: LookupOutcome
    zone: Labels = ()
    """The local zone that contains the name. Empty for a name in a public zone, whose SOA weave does not have."""
    rtype: int = 0
    """The type of the records. It differs from the requested type for ANY and for aliases."""
    rdatas: tuple[bytes, ...] = ()
    """The RDATA of each record in wire format, sorted."""
    pinned_count: int = 0
    """The number of leading records that round-robin rotation leaves in place."""


FOREIGN = LookupResult(LookupOutcome.FOREIGN)
