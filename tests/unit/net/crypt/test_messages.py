"""Keys, features, the messages of keys and probes, and the gate."""

from dataclasses import replace
from ipaddress import ip_address

import pytest
from hypothesis import given
from hypothesis import strategies as st

from weave.errors import RemoteError
from weave.model.names import PeerName
from weave.net.crypt import key_messages, keys, probe_messages
from weave.net.crypt.candidates import (
    KernelCapabilities,
    KernelTunnel,
    TunnelSupport,
    build_tunnel_support,
    common_tunnels,
    features_of,
    read_features,
    unsupported_reason,
)
from weave.net.crypt.key_messages import KeyExchangeParameters, UnderlayAddressPair
from weave.net.crypt.probe_messages import TunnelProbe
from weave.wire import Plain, WireError, pack, unpack

ONE, TWO, SIX = ip_address("192.0.2.1"), ip_address("192.0.2.2"), ip_address("2001:db8::1")
SECRET = b"s" * 32
CLAIM = TunnelSupport(b"k" * 32, 6785, frozenset({4, 6}))
ABLE = KernelCapabilities("", "", "")
UNABLE = KernelCapabilities("no WireGuard here", "no ESP here", "no ESP over IPv6 here")


# Keys


def test_every_purpose_has_a_key_of_its_own() -> None:
    derived = [
        keys.wireguard_key_pair(SECRET).private,
        keys.key_exchange_psk(SECRET),
        keys.wireguard_psk(SECRET, b"a" * 32, b"b" * 32),
        keys.confirmation_key(SECRET),
        keys.probe_key(SECRET),
        keys.esp_key(SECRET, 256)[:32],
        keys.esp_key(SECRET, 257)[:32],
        SECRET,
    ]
    assert len(set(derived)) == len(derived)


@pytest.mark.parametrize("number", range(8))
def test_the_wireguard_key_is_as_the_kernel_gives_it_back(number: int) -> None:
    private = keys.wireguard_key_pair(bytes([number]) * 32).private
    assert private[0] & 0b111 == 0, "clamped (RFC 7748, section 5)"
    assert private[31] & 0b11000000 == 0b01000000, "clamped (RFC 7748, section 5)"


def test_both_ends_of_a_pair_derive_the_same_key() -> None:
    assert keys.wireguard_psk(SECRET, b"a" * 32, b"b" * 32) == keys.wireguard_psk(SECRET, b"b" * 32, b"a" * 32)
    assert keys.wireguard_psk(SECRET, b"a" * 32, b"b" * 32) != keys.wireguard_psk(SECRET, b"a" * 32, b"c" * 32)
    assert keys.wireguard_psk(SECRET, b"a" * 32, b"b" * 32) != keys.wireguard_psk(b"t" * 32, b"a" * 32, b"b" * 32)


def test_each_peer_has_its_inner_address() -> None:
    assert str(keys.inner_address(PeerName("7a:9f:eb:b6:0c:6e"))) == "fd77:6561:7665::7a9f:ebb6:c6e"
    assert keys.inner_address(PeerName("ff:ff:ff:ff:ff:ff")) in keys.INNER_NETWORK


# What both can


@pytest.mark.parametrize("claim", [CLAIM, replace(CLAIM, esp=frozenset()), TunnelSupport(b"", 0, frozenset({6}))])
def test_claim_round_trips(claim: TunnelSupport) -> None:
    read = read_features(unpack(pack({"encrypted": True, **features_of(claim)})))  # type: ignore[arg-type]
    assert read == claim


def test_a_kernel_without_any_of_it_claims_nothing() -> None:
    assert features_of(build_tunnel_support(UNABLE, b"k" * 32, 6785)) == {}
    assert read_features({"encrypted": True}) == TunnelSupport()


@pytest.mark.parametrize(
    "features",
    [{"wg": b"short", "wgp": 1}, {"wg": bytes(32)}, {"wg": bytes(32), "wgp": 70000}, {"esp": [5, 5, 5]}, {"esp": [3]}],
)
def test_invalid_features_are_rejected(features: dict[str, object]) -> None:
    with pytest.raises(WireError):
        read_features(features)


@pytest.mark.slow
@given(
    st.builds(TunnelSupport, st.sampled_from([b"", b"k" * 32]), st.just(6785), st.frozensets(st.sampled_from([4, 6]))),
    st.builds(TunnelSupport, st.sampled_from([b"", b"o" * 32]), st.just(6785), st.frozensets(st.sampled_from([4, 6]))),
    st.sampled_from([4, 6]),
    st.booleans(),
)
def test_both_ends_come_to_the_same_candidates(
    local: TunnelSupport, remote: TunnelSupport, version: int, translated: bool
) -> None:
    found = common_tunnels(local, remote, version, is_behind_nat=translated)
    assert found == common_tunnels(remote, local, version, is_behind_nat=translated)
    assert list(found) == sorted(found)
    for mode in set(KernelTunnel) - set(found):
        assert unsupported_reason(mode, local, remote, version, UNABLE)


# Messages

TERMS = KeyExchangeParameters(0x1234, UnderlayAddressPair(ONE, TWO), 3, 9, b"e" * 8, "")


@pytest.mark.parametrize(
    "terms",
    [
        TERMS,
        KeyExchangeParameters(),
        replace(TERMS, address_pair=UnderlayAddressPair(SIX, SIX + 1)),
        replace(TERMS, esp_unavailable_reason="x" * 200),
    ],
)
def test_terms_are_read_as_they_were_packed(terms: KeyExchangeParameters) -> None:
    assert key_messages.unpack_parameters(key_messages.pack_parameters(terms)) == terms


@pytest.mark.parametrize(
    "change",
    [{"spi": 5}, {"spi": 1 << 32}, {"from": b"odd"}, {"from": bytes(16)}, {"why": "\n"}, {"n": -1}, {"cur": bytes(9)}],
)
def test_invalid_terms_are_rejected(change: dict[str, object]) -> None:
    body = {**unpack(key_messages.pack_parameters(TERMS)), **change}  # type: ignore[dict-item]
    with pytest.raises(RemoteError):
        key_messages.unpack_parameters(pack(body))  # type: ignore[arg-type]


@pytest.mark.parametrize("floor", [None, 1, [], [1], [1, 2, 3], [-1, 1], [1 << 32, 1], [1, (1 << 48) - 1], [1, "1"]])
def test_invalid_or_maximal_floor_is_rejected(floor: Plain) -> None:
    assert key_messages.unpack_min_offer_sequence(key_messages.pack_min_offer_sequence((9, 120))) == (9, 120)
    with pytest.raises(RemoteError):
        key_messages.unpack_min_offer_sequence(pack({"floor": floor}))
    with pytest.raises(RemoteError):
        key_messages.unpack_min_offer_sequence(key_messages.pack_parameters(TERMS))


def test_a_message_cut_off_anywhere_is_refused_or_harmless() -> None:
    whole = key_messages.encode(key_messages.ACCEPT, b"i" * 8, b"body")
    for size in range(10):
        with pytest.raises(WireError):
            key_messages.decode(whole[:size])
    assert key_messages.decode(whole).body == b"body"


def test_address_pairs_fit_when_they_mirror_each_other() -> None:
    assert UnderlayAddressPair(ONE, TWO).matches_remote_view(UnderlayAddressPair(TWO, ONE))
    assert not UnderlayAddressPair(ONE, TWO).matches_remote_view(UnderlayAddressPair(TWO, SIX))
    assert not UnderlayAddressPair(ONE, TWO).matches_remote_view(None)


PROBE = TunnelProbe(probe_messages.REQUEST, KernelTunnel.IPSEC, True, b"e" * 8, b"t" * 8)


def test_a_probe_is_read_as_it_was_made_and_only_its_key_fits() -> None:
    data = probe_messages.encode(PROBE, SECRET).ljust(1300, b"\0")
    assert len(data) == 1300
    assert probe_messages.decode(data) == PROBE
    assert probe_messages.is_authentic(data, SECRET)
    assert not probe_messages.is_authentic(data, b"t" * 32)


@given(st.integers(0, probe_messages.PROBE_BYTES - 1), st.integers(1, 255))
def test_a_changed_probe_is_not_genuine(place: int, change: int) -> None:
    data = bytearray(probe_messages.encode(PROBE, SECRET))
    data[place] ^= change
    assert not probe_messages.is_authentic(bytes(data), SECRET)


@pytest.mark.parametrize("data", [b"", bytes(35), bytes(36), b"\3" + bytes(40)])
def test_what_is_no_probe_is_refused(data: bytes) -> None:
    with pytest.raises(WireError):
        probe_messages.decode(data)


def test_the_overhead_is_that_of_the_tunnel_that_adds_most() -> None:
    esp, esp_over_ipv4 = KernelCapabilities("no", "", ""), KernelCapabilities("no", "", "no")
    assert [ability.max_encryption_overhead_bytes for ability in (ABLE, esp, esp_over_ipv4, UNABLE)] == [100, 60, 40, 0]
