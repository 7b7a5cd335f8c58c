"""The Services of the specification's examples, and the zone's answers for them."""

import dns.rdata
import dns.rdatatype

from weave.dns.cluster.zone import ClusterZone
from weave.dns.labels import labels_of
from weave.dns.records.finding import LookupOutcome

KUBERNETES = {
    "namespace": "default",
    "name": "kubernetes",
    "addresses": ["10.3.0.1", "fd00:3::1"],
    "ports": [["https", "tcp", 443]],
}
HEADLESS = {
    "namespace": "default",
    "name": "headless",
    "endpoints": [
        {"hostname": "my-pet", "addresses": ["10.32.0.100"], "ports": [["https", "tcp", 8443]]},
        {"hostname": "10-32-0-101", "addresses": ["10.32.0.101"], "ports": [["https", "tcp", 8443]]},
    ],
}
ALIAS = {"namespace": "default", "name": "foo", "external_name": "www.Example.com"}
STATEFUL = {
    "namespace": "shop",
    "name": "db",
    "addresses": ["10.3.0.2"],
    "ports": [["sql", "tcp", 5432]],
    "endpoints": [{"hostname": "db-0", "addresses": ["10.32.0.7"]}],
}
DOCUMENTS = (KUBERNETES, HEADLESS, ALIAS, STATEFUL)


def answer(zone: ClusterZone, name: str, qtype: str = "A") -> list[str] | str:
    """Return the records of a name as text, or how else the question ends."""
    full = name if name.endswith("arpa") else f"{name}.cluster.local" if name else "cluster.local"
    found = zone.lookup(labels_of(full), dns.rdatatype.from_text(qtype))
    if found.outcome is not LookupOutcome.RECORDS:
        return found.outcome.name
    return [
        f"{dns.rdatatype.to_text(dns.rdatatype.RdataType(found.rtype))} "
        f"{dns.rdata.from_wire('IN', found.rtype, data, 0, len(data)).to_text()}"
        for data in found.rdatas
    ]
