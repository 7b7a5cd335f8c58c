"""Remember the IPs of the services that labels declare, so that a service that returns gets its IPs again.

The IPs are not reserved in the meantime. Every host keeps its own record, because the service may return on any host.
"""

from collections.abc import Iterable

from store import Store
from weave.controllers.stored_table import TEXT_KEY, InvalidRow, StoredTable
from weave.model.addresses import IPAddress
from weave.schema import PACKED_IP, list_of
from weave.traffic.services.gossip import MAX_ADDRESSES, Service
from weave.wire import pack, unpack

MAX_RECORDS = 2000
"""Twice the limit of services. Beyond this number, the services that have ended are forgotten."""

_IPS = list_of(PACKED_IP, 2 * MAX_ADDRESSES)
PREVIOUS_IPS = StoredTable[str, tuple[IPAddress, ...]](
    "router.previous_service_ips",
    TEXT_KEY,
    lambda ips: pack([ip.packed for ip in ips]),
    lambda row: _IPS.decode(unpack(row), "the IPs of a service"),
    InvalidRow.SKIP,
)


async def record_ips(store: Store, services: Iterable[Service]) -> None:
    """Store the service IPs and the external IPs of these services."""
    current = {
        service.spec.name: (*(address.ip for address in service.addresses), *service.external_ips)
        for service in services
    }
    stored = await PREVIOUS_IPS.read(store)
    merged = stored | current
    if changes := PREVIOUS_IPS.diff(stored, merged if len(merged) <= MAX_RECORDS else current):
        await store.commit(changes)
