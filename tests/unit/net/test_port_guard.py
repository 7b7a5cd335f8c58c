"""The port guard lets each port send only from its own MAC and addresses."""

import pytest

from weave.net.firewall.port_guard import (
    MACS,
    SENDERS4,
    SOURCES4,
    SOURCES6,
    TARGETS6,
    GuardedPort,
    anti_spoofing_elements,
    anti_spoofing_table,
    can_match_nd_target,
    guarded_port_of,
)
from weave.net.model import Attachment, Mac, Packed
from weave.nft.table import table_replacement_script

V4, V6 = Packed(bytes([10, 32, 0, 1])), Packed(bytes.fromhex("fd000032000000000000000000000001"))
PORT = GuardedPort("vethwe1", Mac(bytes.fromhex("020000000001")), frozenset({V4, V6}))
NAME = b"vethwe1".ljust(16, b"\0")


def text_of(*ports: GuardedPort, targets: bool = True) -> str:
    return table_replacement_script(anti_spoofing_table(ports, match_nd_target=targets))


def test_a_port_is_admitted_with_its_mac_and_its_addresses() -> None:
    assert [element[2:4] for element in anti_spoofing_elements(PORT)] == [
        (MACS, NAME + bytes.fromhex("020000000001") + bytes(2)),
        (SENDERS4, NAME + bytes.fromhex("020000000001") + bytes(2) + V4),
        (SOURCES4, NAME + V4),
        (SOURCES6, NAME + V6),
        (TARGETS6, NAME + V6),
    ]


def test_elements_of_one_set_stand_together() -> None:
    many = frozenset(Packed(bytes([number, *rest])) for number in (1, 0xFD) for rest in (bytes(3), bytes(15)))
    names = [element.set_name for element in anti_spoofing_elements(GuardedPort("vethwe1", PORT.mac, many))]
    assert names == [MACS, *[SENDERS4] * 2, *[SOURCES4] * 2, *[SOURCES6] * 2, *[TARGETS6] * 2], (
        "one message to the kernel for each set"
    )


def test_an_attachment_has_the_port_of_its_host_interface() -> None:
    attachment = Attachment("c", "eth0", "02:00:00:00:00:01", (), 1450, "vethwe1")
    assert guarded_port_of(attachment) == GuardedPort("vethwe1", PORT.mac, frozenset())


def test_replacement_is_one_transaction_with_every_port() -> None:
    text = text_of(PORT)
    assert text.startswith("table bridge weave_ports\ndelete table bridge weave_ports\n")
    assert '"vethwe1" . 02:00:00:00:00:01' in text
    assert '"vethwe1" . fd00:32::1' in text
    assert '"vethwe1" . 0xfd000032000000000000000000000001' in text
    assert "element" not in text_of()


def test_a_tag_hides_nothing() -> None:
    rules = [line for line in text_of().splitlines() if "comment" in line]
    tagged = next(number for number, line in enumerate(rules) if "ether type { 0x8100, 0x88a8 } counter drop" in line)
    by_type = [line for line in rules[:tagged] if "ether type" in line]
    assert len(by_type) == 1, "only one rule matches on the EtherType"
    assert by_type[0].startswith("ether type ip "), "which nft reads in the frame, where a tagged one says otherwise"


@pytest.mark.parametrize(
    ("version", "does"),
    [
        ("nftables v1.0.6 (Lester Gooch #5)", True),
        ("nftables v1.0.3 (x)", True),
        ("nftables v1.1.0 (x)", True),
        ("nftables v1.0.2 (Lester Gooch)", False),
        ("nftables v0.9.8 (E.D.S.)", False),
        ("", True),
    ],
)
def test_older_nft_cannot_check_advertised_targets(version: str, does: bool) -> None:
    assert can_match_nd_target(version) is does
    assert ("@th" in text_of(PORT, targets=does)) is does


def test_ports_change_elements_only() -> None:
    assert (
        anti_spoofing_table([PORT]).digest
        == anti_spoofing_table([]).digest
        != anti_spoofing_table([], match_nd_target=False).digest
    )
