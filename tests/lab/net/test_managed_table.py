"""`ManagedTable` against the kernel, in a network namespace of its own."""

from collections.abc import Iterator
from functools import partial
from ipaddress import ip_address

import pytest
import trio

from tests.lab.net.hosts import LAB, Place, eventually, underlay
from weave.errors import EnvironmentFailure
from weave.net.host.namespace import run_in_netns
from weave.netlink.netfilter.nftables import NFPROTO_INET, NftSetElement, element_transaction
from weave.nft.hooks import TableName
from weave.nft.kernel import Nftables
from weave.nft.managed import ManagedTable
from weave.nft.table import Chain, NftSet, SetUpdateMethod, Table

pytestmark = LAB
NAME = TableName("inet", "test")
FLOWS = "type ipv4_addr . inet_proto . inet_service; flags dynamic,timeout; timeout 1h;"
HOPS = "typeof numgen inc mod 4294967295 : ether saddr; flags dynamic,timeout; timeout 1h;"


class Owner:
    def __init__(self, place: Place) -> None:
        self.place = place
        self.peers = {"10.0.0.1 : 10.1.0.1"}
        self.ports: set[str] = set()
        self.rule = "ip saddr { 10.0.0.7, 10.0.0.9 } counter drop"
        self.managed = ManagedTable(
            "test",
            [NAME],
            self.desired,
            impact="rules are not applied",
            kernel=Nftables(place.descriptor, partial(run_in_netns, place.descriptor)),
        )

    def desired(self) -> list[Table]:
        return [
            Table(
                NAME,
                [
                    NftSet("peers", "type ipv4_addr : ipv4_addr;", frozenset(self.peers)),
                    NftSet("subnets", "type ipv4_addr; flags interval;", frozenset({"10.0.0.0/8"})),
                    NftSet("ports", "type ipv4_addr;", frozenset(self.ports), SetUpdateMethod.NETLINK),
                    NftSet("flows", FLOWS, update_method=SetUpdateMethod.DYNAMIC),
                    NftSet("hops", HOPS, update_method=SetUpdateMethod.DYNAMIC),
                ],
                [Chain("input", [self.rule], "type filter hook input priority 0;")],
            )
        ]

    def listing(self) -> str:
        return self.place.run("nft", "list", "ruleset")


@pytest.fixture
def owner() -> Iterator[Owner]:
    with underlay() as lan:
        yield Owner(lan.place())


@pytest.mark.parametrize(
    "damage",
    ["flush ruleset", "flush chain inet test input", "flush map inet test peers", "insert rule inet test input accept"],
)
async def test_foreign_change_is_repaired_once(owner: Owner, nursery: trio.Nursery, damage: str) -> None:
    await nursery.start(owner.managed.run)
    before = owner.listing()
    owner.place.run("nft", damage)

    async def is_restored() -> bool:
        return owner.listing() == before

    await eventually(is_restored)
    await trio.sleep(0.5)
    assert (owner.managed.transaction_count, owner.managed.reconciler.reconcile_count) == (2, 2)


async def test_own_changes_start_no_repair_even_if_they_overflow_the_socket(
    owner: Owner, nursery: trio.Nursery
) -> None:
    await nursery.start(owner.managed.run)
    owner.peers = {f"{ip_address('10.0.0.1') + number} : 10.1.0.2" for number in range(20_000)}
    await owner.managed.apply()
    owner.ports.add("10.2.0.1")
    owner.managed.update_elements(
        element_transaction([], [NftSetElement(NFPROTO_INET, "test", "ports", bytes([10, 2, 0, 1]))])
    )
    await trio.sleep(0.5)
    await owner.managed.apply(verify=True)
    assert (owner.managed.transaction_count, owner.managed.reconciler.reconcile_count) == (3, 3)


async def test_upgrade_and_restart_keep_dynamic_elements(owner: Owner) -> None:
    owner.place.run(
        "nft",
        f"table inet test {{ set flows {{ {FLOWS} }}; map hops {{ {HOPS} }}; chain old {{ }}; }}; "
        "add element inet test flows { 10.9.9.9 . tcp . 80 counter packets 7 bytes 9 }; "
        "add element inet test hops { 4000000000 timeout 3m : 02:00:00:00:00:01 }",
    )
    await owner.managed.apply()
    handle = owner.place.run("nft", "-a", "list", "ruleset").partition("\n")[0]
    await Owner(owner.place).managed.apply()
    listing = owner.place.run("nft", "-a", "list", "ruleset")
    assert listing.startswith(handle)
    assert "10.9.9.9 . tcp . 80 counter packets 7 bytes 9" in listing
    assert "4000000000 timeout 3m" in listing
    assert "chain old" not in listing


async def test_refused_rules_leave_the_loaded_table_in_place(owner: Owner) -> None:
    await owner.managed.apply()
    before, owner.rule = owner.listing(), "no such statement"
    with pytest.raises(EnvironmentFailure, match=r"cannot load the nftables table inet test: .*syntax error"):
        await owner.managed.apply()
    assert owner.listing() == before
