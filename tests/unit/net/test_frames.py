"""The announcements of a new interface, octet by octet."""

from ipaddress import IPv4Address, IPv6Address

from weave.net.containers.frames import gratuitous_arp_ndp_frame
from weave.system.checksum import checksum

MAC = bytes.fromhex("021122334455")


def test_gratuitous_arp_targets_its_own_address() -> None:
    assert gratuitous_arp_ndp_frame(MAC, IPv4Address("10.32.0.1").packed).hex() == (
        "ffffffffffff021122334455080600010800060400010211223344550a2000010000000000000a200001"
    )


def test_neighbour_advertisement_overrides_and_has_a_right_checksum() -> None:
    frame = gratuitous_arp_ndp_frame(MAC, IPv6Address("fd00::1").packed)
    ip, icmp = frame[14:54], frame[54:]
    assert frame[:14].hex() == "33330000000102112233445586dd"
    assert (ip[6], ip[7], int.from_bytes(ip[4:6])) == (58, 255, len(icmp))
    assert (icmp[0], icmp[4]) == (136, 0x20)
    assert icmp[24:] == bytes([2, 1]) + MAC
    assert checksum(ip[8:40] + len(icmp).to_bytes(4) + bytes([0, 0, 0, 58]) + icmp) == 0
