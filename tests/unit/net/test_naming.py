"""Names and MACs follow from their owners; what cannot be a name is refused in words."""

import pytest

from weave.errors import LocalError
from weave.model.names import PeerName
from weave.net import naming

A, B = PeerName("02:00:00:00:00:0a"), PeerName("02:00:00:00:00:0b")


def test_host_end_name_fits_and_identifies_its_container() -> None:
    name = naming.host_veth_name("c" * 64, "eth0")
    assert len(name) == 14
    assert naming.parse_veth_owner(name, naming.veth_alias("c" * 64, "eth0")) == ("c" * 64, "eth0")


@pytest.mark.parametrize("alias", ["", "eth0", "other eth0", "c1 eth1", "c1 eth0 more"])
def test_device_with_a_mismatched_alias_is_foreign(alias: str) -> None:
    assert naming.parse_veth_owner(naming.host_veth_name("c1", "eth0"), alias) is None


def test_macs_are_local_single_stable_and_differ_by_owner() -> None:
    macs = [
        naming.container_mac(container, interface, peer)
        for container in ("c1", "c2")
        for interface in ("eth0", "eth1")
        for peer in (A, B)
    ]
    assert len(set(macs)) == 8
    assert all(int(mac[:2], 16) & 3 == 2 for mac in macs)
    assert macs[0] == naming.container_mac("c1", "eth0", A)


def test_the_bridge_has_the_mac_of_its_peer() -> None:
    assert naming.bridge_mac(A) == A


@pytest.mark.parametrize("name", ["", "lo", ".", "..", "a" * 16, "a/b", "a b", "a:b", "a%d", "a\tb", "üüüüüüüü"])
def test_a_bad_interface_name_is_refused(name: str) -> None:
    with pytest.raises(LocalError, match="eth0 or ethwe"):
        naming.validate_interface_name(name)


@pytest.mark.parametrize("container", ["", "a b", "a\nb", "x" * 201, "é" * 101])
def test_a_bad_container_id_is_refused(container: str) -> None:
    with pytest.raises(LocalError, match="not a valid container id"):
        naming.validate_container_id(container)


@pytest.mark.parametrize("mac", ["", "01:00:5e:00:00:01", "00:00:00:00:00:00", "02:00:00:00:00", "ff:ff:ff:ff:ff:ff"])
def test_a_mac_no_interface_may_have_is_refused(mac: str) -> None:
    with pytest.raises(LocalError, match="not a valid MAC"):
        naming.normalize_unicast_mac(mac)


def test_common_mac_notations_are_accepted() -> None:
    assert naming.normalize_unicast_mac(" 7A-9F-EB-B6-0C-6E ") == "7a:9f:eb:b6:0c:6e"
