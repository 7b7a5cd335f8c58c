"""The registry of weave's routing tables, ip rule priorities and packet queues.

A number must be unique among those of its kind in a network namespace. The rule of the main table has priority 32766.
"""

from dataclasses import dataclass
from enum import Enum


class Namespace(Enum):
    """The network namespace in which weave uses a number."""

    HOST = "host"
    CONTAINER = "container"
    PROXY = "HTTP proxy"


class NumberKind(Enum):
    """A number space of the kernel."""

    TABLE = "routing table"
    PRIORITY = "rule priority"
    QUEUE = "NFQUEUE"
    LOG_GROUP = "NFLOG group"


@dataclass(frozen=True, slots=True)
class Reservation:
    """Consecutive numbers that one feature uses."""

    kind: NumberKind
    namespace: Namespace
    first: int
    count: int | None
    """None if the feature uses as many numbers as it needs."""
    purpose: str


RESERVATIONS: list[Reservation] = []


def _reserve(kind: NumberKind, namespace: Namespace, first: int, purpose: str, count: int | None = 1) -> int:
    RESERVATIONS.append(Reservation(kind, namespace, first, count, purpose))
    return first


MAX_UPLINKS = 15
"""The number of secondary uplinks. Each needs a routing table and a value of the packet mark."""

RP_FILTER_TABLE = _reserve(NumberKind.TABLE, Namespace.HOST, 6790, "the route to the bridge, for reverse path filters")
FIRST_UPLINK_TABLE = _reserve(
    NumberKind.TABLE, Namespace.HOST, 6791, "the default route of each secondary uplink", MAX_UPLINKS
)
VIP_PRIORITY = _reserve(NumberKind.PRIORITY, Namespace.HOST, 6790, "the fwmark rules of external IPs and egress IPs")
POLICY_REPORTS = _reserve(NumberKind.LOG_GROUP, Namespace.HOST, 6781, "denied packets, for weave-npc")
NAME_REPLIES = _reserve(NumberKind.LOG_GROUP, Namespace.HOST, 6782, "DNS replies, for domain name rules")
DNS_FALLBACK_TABLE = _reserve(NumberKind.TABLE, Namespace.CONTAINER, 6753, "DNS queries that have no route")
HIDDEN_ROUTES_TABLE = _reserve(
    NumberKind.TABLE, Namespace.CONTAINER, 6784, "overlapping routes, while Docker adds an interface"
)
REROUTE_TABLE = _reserve(NumberKind.TABLE, Namespace.CONTAINER, 6785, "the default route of an egress client")
FIRST_REPLY_TABLE = _reserve(
    NumberKind.TABLE, Namespace.CONTAINER, 7000, "replies from each address of a backend", count=None
)
HIDDEN_ROUTES_PRIORITY = _reserve(
    NumberKind.PRIORITY, Namespace.CONTAINER, 100, "overlapping routes, while Docker adds an interface"
)
REROUTE_PRIORITY = _reserve(NumberKind.PRIORITY, Namespace.CONTAINER, 6785, "outbound connections of an egress client")
OVERLAY_PRIORITY = _reserve(
    NumberKind.PRIORITY, Namespace.CONTAINER, 6788, "packets of a backend that keep their route"
)
REPLY_PRIORITY = _reserve(NumberKind.PRIORITY, Namespace.CONTAINER, 6789, "replies to external clients")
REPLY_FALLBACK_PRIORITY = _reserve(
    NumberKind.PRIORITY, Namespace.CONTAINER, 32788, "replies that have no route in the main table"
)
DNS_FALLBACK_PRIORITY = _reserve(NumberKind.PRIORITY, Namespace.CONTAINER, 40000, "DNS queries that have no route")
DNS_QUEUE = _reserve(NumberKind.QUEUE, Namespace.CONTAINER, 6783, "DNS queries while the DNS process is replaced")
STANDBY_QUEUE = _reserve(NumberKind.QUEUE, Namespace.CONTAINER, 6784, "DNS queries, for the DNS process")
RESOLVER_REPLIES = _reserve(NumberKind.LOG_GROUP, Namespace.CONTAINER, 6783, "DNS replies, for the names in flows")
TPROXY_TABLE = _reserve(NumberKind.TABLE, Namespace.PROXY, 100, "local delivery of redirected connections")
