"""An egress rule that is newer than a restored state file stays in effect until a sync shows its removal."""

from pathlib import Path

import pytest

from weave.api.traffic.egress import EgressRule, parse_egress_rule
from weave.controllers.lww import LwwMap, VersionedValue
from weave.model.addresses import IPAddress, ip_address
from weave.model.names import PeerName
from weave.traffic.egress.rule_copies import RuntimeEgressRuleCache

ME, AUTHOR, OTHER = (PeerName(f"fe:00:00:00:00:0{number}") for number in (1, 2, 3))
ADDRESS = ip_address("192.168.1.60")
RULE = parse_egress_rule(str(ADDRESS), ["label:app=bank"])


class Host:
    """One router process, which starts with a state file without rules."""

    def __init__(self, directory: Path, *, is_state_outdated: bool = False) -> None:
        self.rules = LwwMap[IPAddress, EgressRule]()
        self.copies = RuntimeEgressRuleCache(directory / "weave.sock", ME, self.rules)
        self.copies.load_cached_rules(is_state_outdated=is_state_outdated)

    def receive(self, writer: PeerName, entry: VersionedValue[EgressRule] | None) -> None:
        self.rules.set(writer, ADDRESS, entry)
        self.copies.cache_rules([ADDRESS])


def restored_host(directory: Path, author: PeerName = AUTHOR) -> Host:
    Host(directory).receive(author, VersionedValue(2, RULE))
    return Host(directory, is_state_outdated=True)


def test_a_rule_outlasts_a_restore_and_later_restarts(tmp_path: Path) -> None:
    assert restored_host(tmp_path).rules.get(ADDRESS) == RULE
    assert Host(tmp_path).rules.get(ADDRESS) == RULE


def test_a_current_state_file_takes_precedence(tmp_path: Path) -> None:
    Host(tmp_path).receive(AUTHOR, VersionedValue(2, RULE))
    assert Host(tmp_path).rules.get(ADDRESS) is None
    assert Host(tmp_path, is_state_outdated=True).rules.get(ADDRESS) is None


@pytest.mark.parametrize(
    ("entry", "is_provisional"),
    [(VersionedValue(1, None), True), (VersionedValue(2, RULE), False), (VersionedValue(3, None), False)],
)
def test_gossip_supersedes_a_provisional_rule_unless_it_is_older(
    tmp_path: Path, entry: VersionedValue[EgressRule], is_provisional: bool
) -> None:
    host = restored_host(tmp_path)
    host.receive(OTHER, entry)
    assert host.copies.is_provisional(ADDRESS) is host.copies.has_provisional_rules is is_provisional
    assert host.rules.get(ADDRESS) == (RULE if is_provisional else entry.value)


@pytest.mark.parametrize(
    ("author", "peers", "stays"),
    [(AUTHOR, [OTHER], True), (AUTHOR, [AUTHOR], False), (ME, [], True), (ME, [OTHER], False)],
)
def test_a_sync_with_its_author_ends_a_provisional_rule(
    tmp_path: Path, author: PeerName, peers: list[PeerName], stays: bool
) -> None:
    host = restored_host(tmp_path, author)
    host.copies.remove_unconfirmed_rules([ME, *peers])
    assert host.rules.get(ADDRESS) == Host(tmp_path).rules.get(ADDRESS) == (RULE if stays else None)
