"""The migration gives the rows of earlier releases the current format. `tests/unit/released` opens whole files."""

from ipaddress import ip_address, ip_interface

import pytest

from store import MemoryStore
from store.changes import Put
from weave.api.address_request import StaticIpRequest
from weave.controllers.containers.ips.exposure import EXPOSED
from weave.controllers.containers.records import ATTACHMENTS
from weave.controllers.networks import previous_addresses
from weave.errors import LocalError
from weave.router.state_migration import migrate_state
from weave.runtimes.docker.containers.reattach import SPECS
from weave.wire import pack

ADDRESS = ip_interface("fd00::50/64")
KEY = b"web\0ethwe"
REQUEST = {"container": "web", "interface": "ethwe", "fqdns": [], "labels": {}, "addresses": ["fd00::50%eth0/64"]}
ATTACHMENT = REQUEST | {"mac": "02:00:00:00:00:01", "mtu": 1376, "netns": "/run/netns/web", "network": None}


async def migrated(*rows: Put) -> MemoryStore:
    store = MemoryStore()
    await store.commit(rows)
    await migrate_state(store)
    return store


async def test_stored_addresses_lose_their_zone_identifier() -> None:
    store = await migrated(
        Put(ATTACHMENTS.name, KEY, pack(ATTACHMENT)),
        Put(SPECS.name, KEY, pack(REQUEST)),
        Put(EXPOSED.name, b"fd00::50%eth0/64", pack({"masquerade": True})),
    )
    assert (await ATTACHMENTS.read(store))["web", "ethwe"].addresses == (ADDRESS,)
    assert (await SPECS.read(store))["web", "ethwe"].address_requests == (StaticIpRequest(ADDRESS),)
    assert await EXPOSED.read(store) == {ADDRESS: True}


@pytest.mark.parametrize("table", previous_addresses.TABLES.values())
async def test_reservations_lose_their_zone_identifier(table: str) -> None:
    store = await migrated(Put(table, b"web", pack(["fd00::50%eth0"])))
    assert previous_addresses.decode_addresses((await store.read(table))[b"web"]) == (ip_address("fd00::50"),)


async def test_a_current_row_without_labels_stays_unchanged() -> None:
    row = pack(ATTACHMENT | {"addresses": [str(ADDRESS)], "netns": None, "gateway": None})
    store = await migrated(Put(ATTACHMENTS.name, KEY, row))
    assert await store.read(ATTACHMENTS.name) == {KEY: row}


@pytest.mark.parametrize("row", [b"\xc1", pack([]), pack({"addresses": [1]})])
async def test_an_invalid_row_is_left_to_its_table(row: bytes) -> None:
    store = await migrated(Put(ATTACHMENTS.name, KEY, row))
    with pytest.raises(LocalError, match="is damaged"):
        await ATTACHMENTS.read(store)
