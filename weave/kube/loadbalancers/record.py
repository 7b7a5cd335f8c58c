"""Encode and decode the allocation record, which maps services to their external IPs. No I/O.

The record is written by compare-and-swap, so no IP is allocated twice. A lost or corrupt record is rebuilt from the
status of the services.
"""

import json

from weave.errors import LocalError
from weave.kube.loadbalancers.assignment import IpAssignment, Record
from weave.kube.resource import as_mapping, as_text
from weave.model.addresses import parse_address

NAME = "weave-load-balancers"
"""The name of the ConfigMap."""
KEY = "addresses"


def encode_allocations(record: Record) -> str:
    """Return the record of allocated external IPs as text, with one line for each service."""
    return json.dumps(
        {key: " ".join([entry.service_uid, *map(str, entry.addresses)]) for key, entry in sorted(record.items())},
        indent=0,
    )


def decode_allocations(content: str) -> dict[str, IpAssignment]:
    """Parse the record of which external IPs are allocated to which services, skipping invalid entries."""
    try:
        document = as_mapping(json.loads(content)) if content else {}
    except ValueError, RecursionError:
        return {}
    assignments = {}
    for key, value in document.items():
        uid, *addresses = as_text(value).split() or [""]
        try:
            assignments[key] = IpAssignment(uid, tuple(map(parse_address, addresses)))
        except LocalError:
            continue
    return assignments
