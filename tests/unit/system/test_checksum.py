"""The Internet checksum, by the example of RFC 1071 and beside a sum that adds word by word."""

import struct

from hypothesis import given
from hypothesis import strategies as st

from weave.system.checksum import checksum, ones_complement_sum, with_checksum


def test_the_example_of_the_standard():
    data = bytes.fromhex("0001f203f4f5f6f7")
    assert ones_complement_sum(data) == 0xDDF2
    assert with_checksum(bytes(2) + data, offset=0) == bytes.fromhex("220d") + data


@given(st.binary(min_size=2, max_size=64).filter(any).map(lambda data: data + bytes(len(data) % 2)))
def test_checksum_adds_16_bit_words_with_carry(data):
    total = sum(struct.unpack(f">{len(data) // 2}H", data))
    while total > 0xFFFF:
        total = (total & 0xFFFF) + (total >> 16)
    assert ones_complement_sum(data) == total


def test_data_with_its_checksum_adds_up():
    assert checksum(with_checksum(bytes(2) + b"\xff\xff", offset=0)) == 0
    assert with_checksum(bytes(2) + b"data", offset=0, pseudo_header=b"\x12\x34") != with_checksum(
        bytes(2) + b"data", offset=0
    )
