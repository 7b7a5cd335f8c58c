"""Running containers keep their records whatever happens to the state file, or their labels are marked unknown."""

from dataclasses import replace
from ipaddress import ip_address

import pytest

from store.changes import Put
from tests.unit.codes.assertions import assert_replayed
from tests.unit.controllers.host import FakeKernel, SlowStore, fake_router, spec
from weave.api.control import DetachSpec
from weave.api.diagnosis.severity import BROKEN
from weave.controllers.containers import names, records
from weave.controllers.containers.records import attachment_copies
from weave.model.containers.labels import LABELS_UNKNOWN
from weave.router.state_migration import migrate_state
from weave.wire import pack, unpack

UNKNOWN = {LABELS_UNKNOWN: "true"}
TABLES = (records.TABLE, names.TABLE, "ipam.ring", "ipam.used", "ipam.seed")


@pytest.fixture
def start(tmp_path):
    """Return a function that starts a router on a state file. All routers share one host."""
    kernel, copies = FakeKernel(), attachment_copies(tmp_path / "weave.sock")
    return lambda store, **options: fake_router(store, kernel, copies, **options)


def labelled(container, app, *requests):
    return replace(spec(container, *requests, fqdns=[f"{app}.weave.local"]), labels={"app": app})


async def backup_of(store, tables=TABLES):
    backup = SlowStore()
    await backup.commit([Put(table, *row) for table in tables for row in (await store.read(table)).items()])
    return backup


async def write_as_earlier_release(store, **changes):
    for key, value in (await store.read(records.TABLE)).items():
        row = {name: field for name, field in unpack(value).items() if name != "gateway"}
        await store.commit([Put(records.TABLE, key, pack(row | changes))])
    await migrate_state(store)


def labels_of(host):
    return [
        dict(endpoint.labels) for endpoint in host.endpoint_publisher.local_endpoints() if endpoint.container == "blue"
    ]


async def test_a_restart_keeps_the_whole_attachment(start):
    async with start(SlowStore()) as host:
        attached = await host.containers.attach(labelled("blue", "db"))
    async with start(host.store) as host:
        assert attached.gateway is not None
        assert host.containers.attachments() == [attached]


@pytest.mark.parametrize("tables", [TABLES, ()], ids=["restored", "deleted"])
async def test_running_containers_override_an_outdated_state_file(start, tables):
    async with start(SlowStore()) as host:
        for container, address in (("blue", "10.32.0.5/24"), ("gone", "10.32.0.6/24")):
            await host.containers.attach(labelled(container, "old", address))
        backup = await backup_of(host.store, tables)
        for container in ("blue", "gone"):
            await host.containers.detach(DetachSpec(container))
        await host.containers.attach(labelled("blue", "db", "10.32.0.6/24"))
        await host.containers.attach(labelled("added", "web", "10.32.0.5/24"))
        before = await host.state()
    async with start(backup, is_outdated=bool(tables)) as host:
        await host.containers.recovery.claim_orphaned_addresses()
        assert await host.state() == before
        assert not list(host.containers.recovery.warnings())


@pytest.mark.parametrize("tables", [TABLES, ()], ids=["restored", "deleted"])
@pytest.mark.parametrize("damage", [lambda path: path.unlink(), lambda path: path.write_bytes(path.read_bytes()[:-1])])
async def test_without_a_copy_labels_are_unknown_until_they_are_given_again(start, tables, damage):
    async with start(SlowStore()) as host:
        await host.containers.attach(labelled("blue", "db"))
    damage(*host.copies.directory.iterdir())
    async with start(await backup_of(host.store, tables), is_outdated=bool(tables)) as host:
        await host.containers.recovery.claim_orphaned_addresses()
    async with start(host.store) as host:
        await host.containers.attach(spec("blue"))
        assert labels_of(host) == [UNKNOWN]
        [warning] = (warning.text for warning in host.containers.recovery.warnings())
        assert "container blue (10.32.0.2)" in warning
        assert_replayed("labels-unknown", BROKEN, host.containers.recovery.warnings())
        await host.containers.attach(labelled("blue", "db"))
        assert (labels_of(host), list(host.containers.recovery.warnings())) == ([{"app": "db"}], [])


async def test_an_upgrade_copies_the_records_of_an_earlier_release(start):
    async with start(SlowStore()) as host:
        await host.containers.attach(labelled("blue", "db"))
    host.copies.wipe()
    await write_as_earlier_release(host.store)
    backup = await backup_of(host.store)
    async with start(host.store) as host:
        assert labels_of(host) == [{"app": "db"}]
        await host.containers.attach(labelled("blue", "web"))
    async with start(backup) as host:
        assert labels_of(host) == [{"app": "web"}]


async def test_labels_that_an_earlier_release_lost_are_unknown(start):
    async with start(SlowStore()) as host:
        await host.containers.attach(labelled("blue", "db"))
    host.copies.wipe()
    await write_as_earlier_release(host.store, labels={}, netns=None)
    async with start(host.store) as host:
        assert labels_of(host) == [UNKNOWN]


async def test_copies_of_ended_containers_are_deleted(start):
    async with start(SlowStore()) as host:
        await host.containers.attach(labelled("blue", "db"))
    host.kernel.inside.clear()
    async with start(SlowStore()) as host:
        assert (host.containers.attachments(), host.copies.read()) == ([], [])


async def test_containers_attach_if_the_copy_cannot_be_written(start):
    async with start(SlowStore()) as host:
        host.copies.directory.write_text("not a directory")
        await host.containers.attach(labelled("blue", "db"))
    async with start(host.store) as host:
        assert labels_of(host) == [{"app": "db"}]


@pytest.mark.parametrize("is_added_again", [False, True])
async def test_a_restore_revives_no_removed_name(start, is_added_again):
    address = ip_address("192.0.2.1")
    async with start(SlowStore()) as host:
        await host.name_registrar.add("unattached", "printer", address)
        backup = await backup_of(host.store)
        await host.name_registrar.remove(None, "printer", None)
        if is_added_again:
            await host.name_registrar.add("unattached", "printer", address)
    async with start(backup, is_outdated=True) as host:
        assert host.name_registrar.resolve("printer") == ([address] if is_added_again else [])


@pytest.mark.parametrize(
    "domains",
    [
        ("weave.local.", "weave.internal."),
        ("a.example.", "b.example.", "weave.local."),
        ("weave.local.", "a.weave.local."),
    ],
)
async def test_names_move_to_a_new_domain(start, domains):
    store = SlowStore()
    async with start(store, domain=domains[0]) as host:
        await host.containers.attach(spec("blue", fqdns=[f"db.prod.{domains[0]}"]))
        await host.name_registrar.add("unattached", "printer", ip_address("192.0.2.1"))
    for domain in domains[1:]:
        async with start(store, domain=domain) as host:
            assert [entry.fqdn for entry in host.record_store.entries()] == [f"db.prod.{domain}", f"printer.{domain}"]
            assert [row.fqdns for row in await records.read_attachments(store)] == [(f"db.prod.{domain}",)]
    async with start(store, domain=domains[-1]) as host:
        request = host.containers.move_names_to_current_domain(spec("blue", fqdns=[f"db.prod.{domains[0]}"]))
        assert (await host.containers.attach(request)).fqdns == (f"db.prod.{domains[-1]}",)
        await host.containers.detach(DetachSpec("blue"))
        assert len(await store.read(names.TABLE)) == 1


async def test_a_restore_after_a_change_of_the_domain_revives_no_removed_name(start):
    async with start(SlowStore()) as host:
        await host.name_registrar.add("unattached", "printer", ip_address("192.0.2.1"))
        backup = await backup_of(host.store)
    async with start(host.store, domain="weave.internal.") as host:
        await host.name_registrar.remove(None, "printer", None)
    async with start(backup, is_outdated=True, domain="weave.internal.") as host:
        assert host.record_store.entries() == []
