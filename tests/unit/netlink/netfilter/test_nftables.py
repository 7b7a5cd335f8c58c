"""Elements of nftables as octets for the kernel, and its notices read without trust."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from weave.netlink.codec import KernelReply, MalformedNetlink, Message, attribute, encode_message, split_datagram
from weave.netlink.netfilter.nftables import (
    ELEMENTS_PER_MESSAGE,
    NFPROTO_BRIDGE,
    NFPROTO_INET,
    NftSetElement,
    TableFingerprint,
    changed_table_name,
    changed_tables_and_sets,
    element_transaction,
    get_element,
    get_generation,
    get_table,
    read_generation,
    read_table_fingerprint,
)

BEGIN, ADD, REMOVE, END, GENERATION = 0x10, 0xA0C, 0xA0E, 0x11, 0xA0F


def elements(count: int, name: str = "admitted4") -> list[NftSetElement]:
    return [
        NftSetElement(NFPROTO_BRIDGE, "weave-npc", name, (0x0A200000 + number).to_bytes(4)) for number in range(count)
    ]


def kinds(messages: list[Message]) -> list[int]:
    return [message.message_type for message in messages]


def test_a_transaction_removes_before_it_adds() -> None:
    assert kinds(element_transaction(elements(1), elements(1))) == [BEGIN, REMOVE, ADD, END]


def test_generation_is_requested_and_decoded() -> None:
    assert get_generation() == Message(0xA10, 0, bytes(4))
    assert read_generation(bytes(4) + attribute(1, b"\0\0\1\2") + attribute(2, b"\0\0\0\7")) == 258


def test_elements_of_one_set_share_a_message() -> None:
    assert kinds(element_transaction([], [*elements(2), *elements(1, "admitted6")])) == [BEGIN, ADD, ADD, END]


def test_many_elements_are_several_messages() -> None:
    assert kinds(element_transaction([], elements(ELEMENTS_PER_MESSAGE + 1))) == [BEGIN, ADD, ADD, END]


def test_an_element_of_a_map_names_its_chain() -> None:
    [_, message, _] = element_transaction(
        [], [NftSetElement(NFPROTO_INET, "weave-npc", "ingress4", bytes(4), "ingress-abc")]
    )
    assert b"ingress-abc\0" in message.body
    assert (-4).to_bytes(4, "big", signed=True) in message.body
    assert message.body[0] == NFPROTO_INET


def test_element_request_is_encoded_like_an_addition() -> None:
    [element] = elements(1)
    [_, added, _] = element_transaction([], [element])
    assert get_element(element).body == added.body


def test_table_is_requested_by_name_and_identified_by_handle() -> None:
    assert get_table(NFPROTO_BRIDGE, "weave-npc").body.endswith(b"weave-npc\0\0\0")
    assert read_table_fingerprint(bytes(4) + attribute(4, b"h") + attribute(3, b"u")) == TableFingerprint(b"h", b"u")


def test_notification_names_its_table() -> None:
    body = bytes(4) + attribute(1, b"weave-npc\0")
    assert changed_table_name(KernelReply(ADD, 0, 0, body)) == "weave-npc"
    assert changed_table_name(KernelReply(GENERATION, 0, 0, body)) == ""
    assert changed_table_name(KernelReply(ADD & 0xFF, 0, 0, body)) == ""


def test_a_batch_of_notifications_is_decoded_once() -> None:
    [_, message, _] = element_transaction([], elements(1))
    batch = split_datagram(encode_message(message, 7) * 3)
    changes = changed_tables_and_sets(tuple(batch))
    assert changes == {(bytes([NFPROTO_BRIDGE]), "weave-npc", "admitted4")}
    assert changed_tables_and_sets(tuple(batch)) is changes


def test_a_frame_is_split_into_what_it_was() -> None:
    assert split_datagram(encode_message(Message(ADD, 5, b"abcde"), 7)) == [KernelReply(ADD, 5, 7, b"abcde")]


@given(st.binary(max_size=80))
def test_garbled_notifications_are_rejected(data: bytes) -> None:
    for read in (
        lambda: [changed_table_name(notice) for notice in split_datagram(data)],
        lambda: read_table_fingerprint(data),
    ):
        try:
            read()
        except MalformedNetlink:
            continue


def test_an_attribute_that_claims_too_much_is_refused() -> None:
    with pytest.raises(MalformedNetlink):
        read_table_fingerprint(bytes(4) + b"\xff\xff\x01\x00")
