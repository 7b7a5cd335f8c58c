"""A change of a table costs in proportion to the change."""

from weave.model.addresses import parse_address, parse_network
from weave.nft.hooks import SERVICES
from weave.traffic.balancing.frontend_table import MAX_TRANSACTION_BYTES, FrontendTable, decode_frontends
from weave.traffic.balancing.pools import BackendAddress, Frontend, Pool
from weave.traffic.balancing.slots import HashSlotAssignment, assign_hash_slots

WEBS = tuple(BackendAddress(parse_address("10.32.0.0") + number, 8080) for number in range(1, 101))
FRONTENDS = [Frontend(parse_address("10.40.0.0") + number, "tcp", 80) for number in range(1000)]
TWO = assign_hash_slots(Pool(WEBS[:2]))


def test_a_change_sends_the_same_messages_among_10_and_among_1000_services() -> None:
    few, many = (
        [
            *FrontendTable(SERVICES, dict.fromkeys(FRONTENDS[:count], TWO)).apply(
                {FRONTENDS[0]: assign_hash_slots(Pool(WEBS[:3])), FRONTENDS[1]: TWO}
            )
        ]
        for count in (10, 1000)
    )
    assert few == many
    assert len(few) == 1


def test_a_large_pool_is_split_into_transactions_that_fit_the_socket() -> None:
    transactions = [*FrontendTable(SERVICES).apply({FRONTENDS[0]: assign_hash_slots(Pool(WEBS))})]
    assert len(transactions) > 1
    assert all(sum(len(item.body) for item in batch) < 1.5 * MAX_TRANSACTION_BYTES for batch in transactions)


def test_only_port_ranges_and_source_restrictions_change_the_rules() -> None:
    ports = FRONTENDS[0]._replace(last_port=90)
    content = FrontendTable(SERVICES, {ports: TWO, FRONTENDS[1]: TWO})
    assert not content.needs_rule_reload({ports: HashSlotAssignment(), FRONTENDS[1]: None, FRONTENDS[2]: TWO})
    assert content.needs_rule_reload({ports: None})
    assert content.needs_rule_reload({FRONTENDS[1]: TWO._replace(source_ranges=(parse_network("10.0.0.0/8"),))})


def test_a_frontend_that_is_left_to_the_host_changes_the_rules() -> None:
    for frontend in (FRONTENDS[0], FRONTENDS[0]._replace(last_port=90)):
        content = FrontendTable(SERVICES, {frontend: TWO})
        assert content.needs_rule_reload({frontend: HashSlotAssignment(is_left_to_host=True)})


def test_only_the_first_and_the_last_sticky_frontend_change_the_rules() -> None:
    sticky, empty = (assign_hash_slots(Pool(webs, is_sticky=True)) for webs in (WEBS[:2], ()))
    content = FrontendTable(SERVICES, {FRONTENDS[0]: TWO})
    assert content.needs_rule_reload({FRONTENDS[1]: sticky})
    content.apply({FRONTENDS[1]: sticky})
    assert not content.needs_rule_reload({FRONTENDS[1]: empty})
    assert not content.needs_rule_reload({FRONTENDS[2]: sticky})
    assert content.needs_rule_reload({FRONTENDS[1]: TWO})


def test_the_maps_of_a_loaded_table_are_decoded() -> None:
    key = FRONTENDS[0].address.packed + bytes((6, 0, 0, 0, 0, 80, 0, 0))
    maps = {"slots4": [(key + bytes(4), WEBS[0].address.packed)], "ports4": [(key, (8080).to_bytes(2))]}
    frontends = decode_frontends(maps.keys(), lambda name: maps.get(name, []))
    assert frontends == {FRONTENDS[0]: HashSlotAssignment((WEBS[0].packed,))}
