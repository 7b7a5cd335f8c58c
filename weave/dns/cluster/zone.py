"""Serve the DNS zone of a Kubernetes cluster, according to the Kubernetes DNS specification 1.1.0.

                                   web.shop.svc.cluster.local   A, AAAA   cluster IPs, or all pod IPs if headless
                        _http._tcp.web.shop.svc.cluster.local   SRV       a named port
                             web-0.web.shop.svc.cluster.local   A, AAAA   one pod
                         10-32-0-5.shop.pod.cluster.local       A         any address in the pod subnets
                               dns-version.cluster.local        TXT
                               9.0.96.10.in-addr.arpa           PTR       the service, or the pod of a headless service

The zone `clusterset.local` has the same form. Its pods are named `web-0.CLUSTER` and have no PTR records, and a
service's own name also has the SRV records of all ports.

This module handles names and records, not DNS messages.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import chain

from weave.dns import rtypes
from weave.dns.cluster.services import ClusterService, NamedPort, ServiceEndpoint
from weave.dns.labels import Labels, labels_of, labels_to_wire, reverse_name_of
from weave.dns.records.finding import FOREIGN, LookupOutcome, LookupResult
from weave.errors import LocalError
from weave.model.addresses import IPAddress, IPNetwork, parse_address

SCHEMA_VERSION = b"1.1.0"
CLUSTERSET_SCHEMA_VERSION = b"1.0.0"
_SRV_PREFERENCE = (0).to_bytes(2) + (100).to_bytes(2)
"""The priority and weight of all SRV records."""
_TYPE_OF = {4: rtypes.A, 6: rtypes.AAAA}
_IPV4_LABEL = re.compile(rb"\d+-\d+-\d+-\d+")
_IPV6_LABEL = re.compile(rb"[0-9a-f]*(-[0-9a-f]*){2,7}")

type Record = tuple[Labels, int, bytes]
"""A resource record: owner name, type and RDATA."""


class ClusterZone:
    """The DNS zone of one cluster."""

    def __init__(self, domain: str, ranges: Sequence[IPNetwork], *, is_clusterset: bool = False) -> None:
        """Create the zone for `domain`. `ranges` are the pod subnets."""
        self.apex = labels_of(domain)
        self._pod_ranges = tuple(ranges)
        self._is_clusterset = is_clusterset
        version = CLUSTERSET_SCHEMA_VERSION if is_clusterset else SCHEMA_VERSION
        self._records_by_service: dict[str, tuple[Record, ...]] = {}
        """Records by service."""
        self._rrsets: defaultdict[tuple[Labels, int], Counter[bytes]] = defaultdict(Counter)
        self._subtree_record_counts: Counter[Labels] = Counter()
        """The number of records at or below each name."""
        for record in (
            (self.apex, 0, b""),
            ((b"svc", *self.apex), 0, b""),
            ((b"pod", *self.apex), 0, b""),
            ((b"dns-version", *self.apex), rtypes.TXT, bytes((len(version),)) + version),
        ):
            self.add_record(record)

    @property
    def service_count(self) -> int:
        """Return the number of Kubernetes services. A large service that was sent in several parts counts once."""
        return sum(1 for key in self._records_by_service if key.count("/") < 2)

    def set_service_records(self, key: str, service: ClusterService | None) -> None:
        """Replace the records of a service; None deletes them."""
        for record in self._records_by_service.pop(key, ()):
            self.remove_record(record)
        if service is not None:
            self._records_by_service[key] = tuple(_records_of(service, self.apex, is_clusterset=self._is_clusterset))
            for record in self._records_by_service[key]:
                self.add_record(record)

    def lookup(self, name: Labels, qtype: int) -> LookupResult:
        """Look up a lower-case name and a record type. A CNAME matches every type."""
        if name[-1:] == (b"arpa",):
            names = self._rrsets.get((name, rtypes.PTR))
            if not names:
                return FOREIGN
            return (
                LookupResult(LookupOutcome.RECORDS, name, rtypes.PTR, tuple(sorted(names)))
                if qtype in (rtypes.PTR, rtypes.ANY)
                else LookupResult(LookupOutcome.NODATA, name)
            )
        if name[-len(self.apex) :] != self.apex:
            return FOREIGN
        for rtype in (qtype, rtypes.CNAME, *((rtypes.A, rtypes.AAAA, rtypes.SRV) if qtype == rtypes.ANY else ())):
            rrset = self._rrsets.get((name, rtype))
            if rrset and rtype:
                return LookupResult(LookupOutcome.RECORDS, self.apex, rtype, tuple(sorted(rrset)))
        if name in self._subtree_record_counts:
            return LookupResult(LookupOutcome.NODATA, self.apex)
        return self._lookup_pod(name, qtype)

    def _lookup_pod(self, name: Labels, qtype: int) -> LookupResult:
        """Look up a pod record such as `10-32-0-5.shop.pod`, whose first label encodes the pod's IP address."""
        label, *rest = name[: -len(self.apex)]
        if len(rest) != 2 or rest[1] != b"pod":
            return LookupResult(LookupOutcome.NXDOMAIN, self.apex)
        address = _address_in_label(label)
        if address is None or not any(address in net for net in self._pod_ranges):
            return LookupResult(LookupOutcome.NXDOMAIN, self.apex)
        if qtype not in (_TYPE_OF[address.version], rtypes.ANY):
            return LookupResult(LookupOutcome.NODATA, self.apex)
        return LookupResult(LookupOutcome.RECORDS, self.apex, _TYPE_OF[address.version], (address.packed,))

    def list_service_records(self) -> Iterator[Record]:
        """Yield the records of all services."""
        return chain.from_iterable(self._records_by_service.values())

    def add_record(self, record: Record) -> None:
        """Add one record, or another reference to it."""
        name, rtype, data = record
        self._rrsets[name, rtype][data] += 1
        for depth in range(len(name)):
            self._subtree_record_counts[name[depth:]] += 1

    def remove_record(self, record: Record) -> None:
        """Remove one reference to a record."""
        name, rtype, data = record
        _decrement(self._rrsets[name, rtype], data)
        if not self._rrsets[name, rtype]:
            del self._rrsets[name, rtype]
        for depth in range(len(name)):
            _decrement(self._subtree_record_counts, name[depth:])


def _decrement[T](counter: Counter[T], key: T) -> None:
    counter[key] -= 1
    if not counter[key]:
        del counter[key]


def _address_in_label(label: bytes) -> IPAddress | None:
    """Return the address in a label such as `10-32-0-5`, None if there is none."""
    if _IPV4_LABEL.fullmatch(label):
        separator = "."
    elif _IPV6_LABEL.fullmatch(label):
        separator = ":"
    else:
        return None
    try:
        return parse_address(label.decode().replace("-", separator))
    except LocalError:
        return None


def _records_of(service: ClusterService, apex: Labels, *, is_clusterset: bool) -> Iterator[Record]:
    owner = (service.name.encode(), service.namespace.encode(), b"svc", *apex)
    if service.external_name:
        yield owner, rtypes.CNAME, labels_to_wire(labels_of(service.external_name))
        return
    for address in service.cluster_ips:
        yield owner, _TYPE_OF[address.version], address.packed
        yield reverse_name_of(address), rtypes.PTR, labels_to_wire(owner)
    for port in service.ports if service.cluster_ips else ():
        yield from _srv_records(port, owner, owner, is_clusterset=is_clusterset)
    for endpoint in service.endpoints:
        yield from _endpoint_records(endpoint, owner, is_headless=not service.cluster_ips, is_clusterset=is_clusterset)


def _endpoint_records(
    endpoint: ServiceEndpoint, service: Labels, *, is_headless: bool, is_clusterset: bool
) -> Iterator[Record]:
    owner = (*endpoint.hostname.encode().split(b"."), *service)
    for address in endpoint.addresses:
        yield owner, _TYPE_OF[address.version], address.packed
        if is_headless:
            yield service, _TYPE_OF[address.version], address.packed
        if is_headless and not is_clusterset:
            yield reverse_name_of(address), rtypes.PTR, labels_to_wire(owner)
    for port in endpoint.ports if is_headless else ():
        yield from _srv_records(port, service, owner, is_clusterset=is_clusterset)


def _srv_records(port: NamedPort, service: Labels, target: Labels, *, is_clusterset: bool) -> Iterator[Record]:
    data = _SRV_PREFERENCE + port.number.to_bytes(2) + labels_to_wire(target)
    if port.name:
        yield (f"_{port.name}".encode(), f"_{port.protocol}".encode(), *service), rtypes.SRV, data
    if is_clusterset:
        yield service, rtypes.SRV, data
