"""Store what the takeover from Weave Net has found on this host.

The takeover runs before the router can query Docker. It stores only the names of the devices that it deletes, and the
controller replaces them with the facts about the containers as soon as Docker responds.
"""

from dataclasses import dataclass

from store import Store
from weave.controllers.stored_table import TEXT_KEY, InvalidRow, StoredTable
from weave.model.addresses import IPInterface
from weave.schema import IP_INTERFACE, TEXT, Key, Record, list_of, nullable


@dataclass(frozen=True, slots=True)
class TakeoverRecord:
    """The effects of the takeover on Docker's containers. The record is empty on a host that never had Weave Net."""

    deleted_devices: frozenset[str] = frozenset()
    """The devices that have not been matched to containers yet."""
    disconnected: frozenset[str] = frozenset()
    """The ids of the containers that lost their interface, and have not been attached since."""
    dns_clients: frozenset[str] = frozenset()
    """The ids of the containers whose name server is `dns_address`."""
    dns_address: IPInterface | None = None
    """The IP of Docker's bridge, if a container had that name server at the takeover."""


_NAMES = list_of(TEXT).convert(frozenset[str], lambda names: tuple(sorted(names)))
_RECORD = Record(
    TakeoverRecord,
    deleted_devices=Key("devices", _NAMES),
    disconnected=Key("disconnected", _NAMES),
    dns_clients=Key("dns_clients", _NAMES),
    dns_address=Key("dns_address", nullable(IP_INTERFACE)),
)
TAKEOVERS = StoredTable("router.weave_net", TEXT_KEY, _RECORD.pack, _RECORD.unpack, InvalidRow.SKIP)
_KEY = "takeover"


async def read_record(store: Store) -> TakeoverRecord:
    """Load the record from the state file."""
    return await TAKEOVERS.get(store, _KEY) or TakeoverRecord()


async def write_record(store: Store, record: TakeoverRecord) -> None:
    """Replace the record in the state file."""
    await store.commit([TAKEOVERS.put(_KEY, record)])
