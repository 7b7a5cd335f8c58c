"""`ManagedTable` on a mock clock, with a fake kernel that records transactions."""

import pytest
import trio
from trio.testing import MockClock

from tests.unit.nft.fake_kernel import FakeKernel
from weave.netlink.codec import Message
from weave.netlink.netfilter.nftables import (
    NFPROTO_BRIDGE,
    NFPROTO_INET,
    NftSetElement,
    add_elements,
    delete_table,
    element_transaction,
)
from weave.nft import conntrack
from weave.nft.conntrack import ConntrackCleaner, StaleEntryFilter
from weave.nft.hooks import TableName
from weave.nft.managed import ManagedTable
from weave.nft.table import (
    REVISION,
    Chain,
    NftSet,
    SetUpdateMethod,
    Table,
    TableSchema,
    listing_has_desired_elements,
    parse_elements,
    table_deletion_script,
    table_replacement_script,
)

NAME = TableName("inet", "test")
UPDATE = element_transaction([], [NftSetElement(NFPROTO_INET, "test", "ports", b"\0P")])


def table(*peers: str, rule: str = "accept") -> Table:
    return Table(
        NAME,
        [
            NftSet("peers", "type ipv4_addr;", frozenset(peers)),
            NftSet("seen", "type ipv4_addr; flags dynamic;", update_method=SetUpdateMethod.DYNAMIC),
        ],
        [Chain("check", [rule])],
    )


def table_schema_of(loaded: Table) -> TableSchema:
    return TableSchema(frozenset({"peers", "seen"}), {"check": 1, REVISION: 1}, loaded.digest)


class Owner:
    def __init__(self) -> None:
        self.kernel = FakeKernel()
        self.desired: list[Table] | None = [table("10.0.0.1")]
        self.managed = ManagedTable(
            "test", [NAME], lambda: self.desired, impact="rules are not applied", kernel=self.kernel
        )

    async def start(self, nursery: trio.Nursery) -> None:
        await nursery.start(self.managed.run)
        self.kernel.actual, self.kernel.stored = table_schema_of(table()), {"peers": ["10.0.0.1"]}
        self.kernel.log.clear()


@pytest.fixture
def owner() -> Owner:
    return Owner()


async def test_elements_are_updated_by_difference(owner: Owner, autojump_clock: MockClock) -> None:
    await owner.managed.apply()
    owner.desired = [table("10.0.0.2")]
    await owner.managed.apply()
    await owner.managed.apply()
    assert owner.kernel.log == [
        table_replacement_script(table("10.0.0.1")),
        "delete element inet test peers { 10.0.0.1 }\nadd element inet test peers { 10.0.0.2 }\n",
    ]


async def test_restart_keeps_the_table_and_its_dynamic_elements(owner: Owner, autojump_clock: MockClock) -> None:
    owner.kernel.actual = table_schema_of(table())
    await owner.managed.apply()
    assert owner.kernel.log == ["flush set inet test peers\nadd element inet test peers { 10.0.0.1 }\n"]


async def test_a_reload_copies_dynamic_sets_in_the_same_transaction(owner: Owner, autojump_clock: MockClock) -> None:
    owner.kernel.actual, owner.kernel.stored = TableSchema(frozenset({"seen"}), {"old": 3}), {"seen": ["10.9.9.9"]}
    await owner.managed.apply()
    assert owner.kernel.log == [
        table_replacement_script(table("10.0.0.1")) + "add element inet test seen { 10.9.9.9 }\n"
    ]


async def test_elements_that_do_not_fit_do_not_block_the_table(owner: Owner, autojump_clock: MockClock) -> None:
    owner.kernel.actual, owner.kernel.stored = TableSchema(frozenset({"seen"})), {"seen": ["fd00::9"]}
    owner.kernel.refuses = "fd00::9"
    await owner.managed.apply()
    assert owner.kernel.log == [table_replacement_script(table("10.0.0.1"))]


async def test_table_stays_while_the_desired_state_is_unknown(owner: Owner, autojump_clock: MockClock) -> None:
    owner.kernel.actual, owner.desired = TableSchema(), None
    await owner.managed.apply()
    assert owner.kernel.log == []
    owner.desired = []
    await owner.managed.apply()
    assert owner.kernel.log == [table_deletion_script(NAME)]


async def test_a_table_waits_for_the_table_that_must_be_restored_first(
    owner: Owner, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    first = ManagedTable("first", [NAME], lambda: [table("10.9.9.9")], impact="packets leak", kernel=owner.kernel)
    owner.managed.restore_after(first)
    await owner.start(nursery)
    owner.kernel.actual = None
    owner.kernel.notify(delete_table(NFPROTO_INET, "test"))
    await trio.sleep(1)
    assert owner.kernel.log == [
        table_replacement_script(table("10.9.9.9")),
        table_replacement_script(table("10.0.0.1")),
    ]


async def test_deleted_table_is_restored_within_a_second_without_polling(
    owner: Owner, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    await owner.start(nursery)
    owner.kernel.actual = None
    await trio.sleep(3600)
    assert owner.managed.reconciler.reconcile_count == 1
    owner.kernel.notify(delete_table(NFPROTO_INET, "test"))
    await trio.sleep(0.5)
    assert owner.kernel.log == [table_replacement_script(table("10.0.0.1"))]


@pytest.mark.parametrize(
    "change",
    [
        delete_table(NFPROTO_INET, "other"),
        delete_table(NFPROTO_BRIDGE, "test"),
        *add_elements([NftSetElement(NFPROTO_INET, "test", "seen", b"1234")]),
    ],
)
async def test_other_tables_and_dynamic_elements_are_not_damage(
    owner: Owner, nursery: trio.Nursery, change: Message, autojump_clock: MockClock
) -> None:
    await owner.start(nursery)
    owner.kernel.notify(change)
    await trio.sleep(60)
    assert owner.managed.reconciler.reconcile_count == 1


@pytest.mark.parametrize(("peers", "loads"), [(["10.0.0.1"], 0), ([], 1)])
async def test_lost_notifications_cause_a_load_only_if_the_table_differs(
    owner: Owner, nursery: trio.Nursery, peers: list[str], loads: int, autojump_clock: MockClock
) -> None:
    await owner.start(nursery)
    owner.kernel.stored["peers"] = peers
    owner.kernel.watcher(None)
    await trio.sleep(60)
    assert len(owner.kernel.log) == loads


async def test_own_element_updates_are_not_reported_as_another_programs(
    owner: Owner, nursery: trio.Nursery, caplog: pytest.LogCaptureFixture, autojump_clock: MockClock
) -> None:
    await owner.start(nursery)
    owner.managed.update_elements(UPDATE)
    owner.kernel.stored["peers"] = ["10.0.0.1", "10.0.0.2"]
    owner.kernel.watcher(None)
    await trio.sleep(60)
    assert "another program" not in caplog.text
    assert not any("delete table" in text for text in owner.kernel.log)


async def test_conntrack_is_scanned_after_each_load_and_only_then(
    nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    kernel, scans = FakeKernel(), list[StaleEntryFilter]()
    monkeypatch.setattr(conntrack, "delete_stale_on_host", scans.append)
    autojump_clock.autojump_threshold = 0.01  # the scan runs in a thread
    cleaner = ConntrackCleaner[str]("test", lambda _removed: StaleEntryFilter(bool))
    managed = ManagedTable("test", [NAME], lambda: [table()], impact="no NAT", kernel=kernel, conntrack=cleaner)
    await nursery.start(managed.run)
    await trio.sleep(1)
    await managed.apply()
    await trio.sleep(1)
    assert len(scans) == 1
    kernel.notify(delete_table(NFPROTO_INET, "test"))
    await trio.sleep(1)
    await trio.sleep(1)
    assert len(scans) == 2


async def test_scans_look_for_a_removed_rule_until_the_retry_window_ends(
    nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    removed = list[frozenset[str]]()
    cleaner = ConntrackCleaner[str]("test", removed.append)
    nursery.start_soon(cleaner.run)
    cleaner.record_removed_rules(["rule"])
    for delay_s in (1, conntrack.RETRY_WINDOW_S, 1):
        cleaner.trigger()
        await trio.sleep(delay_s)
    assert removed == [{"rule"}, {"rule"}, set()]


async def test_failed_load_is_reported_and_retried(
    owner: Owner, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    owner.kernel.refuses = "table"
    await nursery.start(owner.managed.run)
    assert "rules are not applied: cannot load the nftables table inet test" in str(owner.managed.reconciler.error)
    owner.kernel.refuses = "nothing"
    await trio.sleep(1)
    assert owner.managed.reconciler.error is None
    assert owner.managed.loaded_table(NAME) == table("10.0.0.1")


async def test_netlink_update_during_a_load_is_repeated_after_it(
    owner: Owner, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    nursery.start_soon(owner.managed.apply)
    await trio.sleep(0.01)
    owner.managed.update_elements(UPDATE)
    await trio.sleep(1)
    assert owner.kernel.log == ["netlink", table_replacement_script(table("10.0.0.1")), "netlink"]


async def test_netlink_update_of_a_missing_table_loads_the_table(
    owner: Owner, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    await owner.start(nursery)
    owner.kernel.actual, owner.kernel.refuses = None, "netlink"
    owner.managed.update_elements(UPDATE)
    await trio.sleep(1)
    assert owner.kernel.log == [table_replacement_script(table("10.0.0.1"))]


def test_digest_depends_on_rules_but_not_on_elements() -> None:
    assert table("10.0.0.1").digest == table().digest != table(rule="drop").digest


def test_listing_with_the_described_elements_is_recognised() -> None:
    listing = "table inet test {\n\tset peers {\n\t\telements = { 10.0.0.1 }\n\t}\n\n\tset seen {\n\t}\n}"
    assert listing_has_desired_elements(listing, table("10.0.0.1"))
    assert not listing_has_desired_elements(listing, table("10.0.0.2"))
    assert not listing_has_desired_elements(listing, table())


def test_listed_elements_keep_counters_and_lifetimes() -> None:
    listing = "set s {\n\telements = { 10.0.0.1 counter packets 1 bytes 2 expires 5s,\n\t\t 10.0.0.2 }\n}"
    assert parse_elements(listing) == ["10.0.0.1 counter packets 1 bytes 2 expires 5s", "10.0.0.2"]
    assert parse_elements("set s { type ipv4_addr }") == []
