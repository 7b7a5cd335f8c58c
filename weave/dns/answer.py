"""Turn a query and the client's view into records, a negative answer, or `FOREIGN`: not weave's name. No I/O.

A `ServerView` belongs to a client of the DNS server. The server forwards a `FOREIGN` query upstream.

A `ContainerView` belongs to a Docker or Podman container, whose queries the router intercepts. A `FOREIGN` query goes
on to the container's own name server, as it would without weave. A name may be written as in a Compose file (`db`,
`db.example.org`, `db.shop_back`) or in the weave domain. Its answer has only addresses in the container's networks.

An answer depends only on the record store, the query and the view, so `Responder` can cache it under these keys.
"""

from collections.abc import Collection
from dataclasses import dataclass, replace

from weave.dns import rtypes
from weave.dns.labels import Labels, find_zone, reverse_name_to_subnet
from weave.dns.message import Query
from weave.dns.records.finding import FOREIGN, LookupOutcome, LookupResult
from weave.dns.records.own_domains import ZoneUpstreams
from weave.dns.records.record_store import RecordStore, ResolvedAddress, address_result, override_addresses
from weave.model.addresses import IPAddress
from weave.model.networks import COMMON

ARPA = b"arpa"
HOME_ARPA: Labels = (b"home", ARPA)
"""The domain for home networks (RFC 8375)."""
PODMAN_DOMAIN: Labels = (b"dns", b"podman")
"""The search domain of Podman's bridge networks. Podman puts it before or after weave's domain at random."""
_ALIAS_TYPES = frozenset((rtypes.A, rtypes.AAAA, rtypes.MX))
"""The types that Docker answers for an alias. A dotted alias may be a public domain, whose other records pass."""
_ZONE_TYPES = frozenset((rtypes.NS, rtypes.SOA, rtypes.DS, rtypes.DNSKEY))
"""The types with which resolvers find a zone's servers. For these types, a single-label name is a TLD."""


@dataclass(frozen=True, slots=True)
class ServerView:
    """The view of all clients of a DNS server: the names outside the isolated networks."""

    lan_zones: ZoneUpstreams | None = None
    """The only domains of a server for the LAN."""


@dataclass(frozen=True, slots=True)
class ContainerView:
    """The view of one Docker or Podman container."""

    networks: frozenset[str]
    bridge_names: frozenset[str] = frozenset()
    """The lower-case names in the container's networks of other drivers, for which its name server answers."""
    project: str = ""
    """The container's Compose project, if it has one."""
    addresses: frozenset[IPAddress] = frozenset()
    """The container's own IPs."""
    container: str = ""
    """The container's ID; empty until its endpoint is published."""


type View = ServerView | ContainerView


def answer_query(store: RecordStore, query: Query, view: View) -> LookupResult:
    """Return weave's answer to a query from a client with this view."""
    name, qtype = query.lower_case_name, query.qtype
    if query.qclass != rtypes.CLASS_IN:
        return FOREIGN
    if isinstance(view, ContainerView):
        return _lookup_for_container(store, name, qtype, view)
    if view.lan_zones is not None:
        zone = find_zone(name, view.lan_zones)
        return store.lookup_for_lan(name, zone, qtype, is_public=bool(view.lan_zones[zone]))
    result = store.lookup(name, qtype)
    if result.outcome is not LookupOutcome.FOREIGN or len(name) != 1 or qtype in _ZONE_TYPES:
        return result
    result = store.lookup_single_label(name, qtype)
    # Do not answer NXDOMAIN for `com`: resolvers would conclude that no name below it exists (RFC 8020).
    return FOREIGN if result.outcome is LookupOutcome.NXDOMAIN else result


def _lookup_for_container(store: RecordStore, name: Labels, qtype: int, view: ContainerView) -> LookupResult:
    if not name:
        return FOREIGN
    if name[-1] == ARPA and name[-2:] != HOME_ARPA:
        return _lookup_reverse(store, name, qtype, view)
    if store.clusterset is not None and COMMON in view.networks and find_zone(name, (store.clusterset.apex,)):
        return store.lookup(name, qtype)
    if name[-len(store.apex) :] == store.apex:
        return _lookup_in_weave_domain(store, name, qtype, view)
    if b".".join(name).decode(errors="replace") in view.bridge_names:
        return FOREIGN
    result = _lookup_short_name(store, name, qtype, view)
    if result is FOREIGN and (addresses := store.resolve_own_name(name, view.networks)) is not None:
        return override_addresses(addresses, qtype)
    return result


def _lookup_reverse(store: RecordStore, name: Labels, qtype: int, view: ContainerView) -> LookupResult:
    """Answer only for an address that has a name, and is not in another isolated network."""
    subnet = reverse_name_to_subnet(name)
    if subnet and subnet.num_addresses == 1 and store.network_of(subnet[0]) not in (COMMON, *view.networks):
        return FOREIGN
    result = store.lookup(name, qtype)
    return result if result.outcome is LookupOutcome.RECORDS else FOREIGN


def _lookup_in_weave_domain(store: RecordStore, name: Labels, qtype: int, view: ContainerView) -> LookupResult:
    if matches := store.resolve_in_networks(name, view.networks, project=view.project, client_ips=view.addresses):
        return _select_addresses(matches, store.apex, qtype)
    result = store.lookup(name, qtype)
    if name in (store.apex, store.name_server):
        return result
    if COMMON not in view.networks and store.resolve_in_networks(name, (COMMON,)):
        return LookupResult(LookupOutcome.NXDOMAIN, store.apex)  # after NODATA, musl skips the other search domains
    return LookupResult(LookupOutcome.NODATA, store.apex) if result.outcome is LookupOutcome.RECORDS else result


def _lookup_short_name(store: RecordStore, name: Labels, qtype: int, view: ContainerView) -> LookupResult:
    """Look up a name that is written without the weave domain."""
    if name[1:][-len(PODMAN_DOMAIN) :] == PODMAN_DOMAIN:
        name = name[: -len(PODMAN_DOMAIN)]
    is_single_host_label = len(name) == 1 and qtype not in _ZONE_TYPES
    name += store.apex
    matches = store.resolve_in_networks(name, view.networks, view.networks, view.project, client_ips=view.addresses)
    if not matches:
        # The container's name server would answer NXDOMAIN for a container whose name has not arrived yet.
        is_premature = is_single_host_label and any(store.is_syncing.all_results())
        return LookupResult(LookupOutcome.SERVFAIL) if is_premature else FOREIGN
    is_alias = store.non_container_ips(name).isdisjoint(match.address for match in matches)
    if is_alias and qtype not in _ALIAS_TYPES and not is_single_host_label:
        return FOREIGN
    return _select_addresses(matches, store.apex, qtype)


def _select_addresses(matches: Collection[ResolvedAddress], zone: Labels, qtype: int) -> LookupResult:
    """Prefer the addresses on this host, as Docker does. If the client has the name itself, its own IPs come first."""
    addresses = {match.address for match in matches if match.is_local} or {match.address for match in matches}
    own = {match.address.packed for match in matches if match.is_client}
    ordered = sorted(addresses, key=lambda address: (address.packed not in own, address.packed))
    result = address_result(ordered, zone, qtype)
    return replace(result, pinned_count=len(own.intersection(result.rdatas)))
