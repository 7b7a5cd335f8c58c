"""Rewrite the rows of earlier releases when the router opens the state file, so that each table has one format.

The migration is idempotent, and runs at every start, because a restored backup can be of any release. 4.0.0 reads its
result. It names tables and fields literally: they are those of the earlier releases, whatever the code calls them now.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import cast

from store import Store
from store.changes import Change, Delete, Put
from weave.model.addresses import strip_zone_id
from weave.model.containers.labels import LABELS_UNKNOWN
from weave.wire import Plain, WireError, expect_list, expect_map, expect_str, pack, unpack

_EXPOSED = "router.exposed"
_UNUSED = "router.containers_format"


def _migrate_addresses(addresses: object) -> Plain:
    """Remove IPv6 zone identifiers, which the releases before 3.0.0rc3 accepted."""
    return [strip_zone_id(expect_str(address, "an address")) for address in expect_list(addresses, "addresses")]


def _migrate_attach_request(row: object) -> dict[str, Plain]:
    request = cast("dict[str, Plain]", expect_map(row, "an attach request"))
    return {**request, "addresses": _migrate_addresses(request.get("addresses"))}


def _migrate_attachment(row: object) -> Plain:
    attachment = _migrate_attach_request(row)
    if "gateway" not in attachment:  # before 3.0.0rc1
        attachment["gateway"] = None
        if attachment.get("netns") is None and not attachment.get("labels"):  # recovered without its labels
            attachment["labels"] = {LABELS_UNKNOWN: "true"}
    return attachment


_MIGRATION_BY_TABLE: Mapping[str, Callable[[object], Plain]] = {
    "router.containers": _migrate_attachment,
    "router.returning": _migrate_attach_request,
    "router.docker.last": _migrate_addresses,
    "router.docker.temporary": _migrate_addresses,
    "router.docker.inherited": _migrate_addresses,
    "router.preferred_addresses": _migrate_addresses,
    "router.quarantined_addresses": _migrate_addresses,
}


async def migrate_state(store: Store) -> None:
    """Bring all rows into the current format, in one transaction."""
    changes: list[Change] = [Delete(_UNUSED, key) for key in await store.read(_UNUSED)]
    for key, value in (await store.read(_EXPOSED)).items():
        if b"%" in key:
            changes += [Delete(_EXPOSED, key), Put(_EXPOSED, strip_zone_id(key.decode()).encode(), value)]
    for table, migrate in _MIGRATION_BY_TABLE.items():
        for key, value in (await store.read(table)).items():
            with suppress(WireError):  # the table's reader reports an invalid row
                row = unpack(value)
                if (migrated := migrate(row)) != row:
                    changes.append(Put(table, key, pack(migrated)))
    if changes:
        await store.commit(changes)
