"""The Internet checksum (RFC 1071) of IP, ICMP, IGMP, TCP and UDP. No I/O."""

MOST = 0xFFFF


def checksum(data: bytes) -> int:
    """Return the Internet checksum (RFC 1071) of `data`, whose length must be even."""
    return MOST ^ ones_complement_sum(data)


def with_checksum(data: bytes, *, offset: int, pseudo_header: bytes = b"") -> bytes:
    """Return `data` with the checksum of the pseudo-header and `data` written at `offset`.

    The checksum field in `data` must be zero.
    """
    return data[:offset] + checksum(pseudo_header + data).to_bytes(2) + data[offset + 2 :]


def ones_complement_sum(data: bytes) -> int:
    """Return the ones' complement sum of the data's 16-bit words.

    Ones' complement addition is addition modulo 65535. Because 65536 mod 65535 is 1, the data read as one big integer
    has the same remainder as the sum of its words. A remainder of 0 is returned as 0xFFFF, which is correct for all
    data except all zeros.
    """
    return int.from_bytes(data) % MOST or MOST
