"""All hosts choose the same definition of a service, in whatever order they receive the entries."""

from itertools import permutations

import pytest

from weave.api.traffic.services import HealthCheck, ServicePort, ServiceSpec, parse_service_label
from weave.controllers.lww import VersionedValue
from weave.model.addresses import parse_address, parse_ip_interface
from weave.model.names import PeerName
from weave.traffic.services.gossip import (
    Backend,
    BackendState,
    Service,
    decode_backends,
    decode_definition,
    encode_backends,
    encode_definition,
)
from weave.traffic.services.state import ServiceState
from weave.wire import WireError, pack

H1, H2, H3 = (PeerName(f"00:00:00:00:00:0{number}") for number in (1, 2, 3))
SPEC = ServiceSpec(
    "shop",
    (ServicePort(80, 8080), ServicePort(53, 53, "udp")),
    "label:app=web",
    HealthCheck("http", 8080, "/"),
    is_sticky=True,
)


def shop(address: str) -> Service:
    return Service(SPEC, (parse_ip_interface(address),))


FIRST, SECOND = shop("10.32.0.9/12"), shop("10.40.0.9/12")


def test_the_newest_definition_counts_in_whatever_order_they_arrive() -> None:
    entries = [(H1, VersionedValue(1, FIRST)), (H2, VersionedValue(2, None)), (H3, VersionedValue(3, SECOND))]
    for order in permutations(entries):
        state = ServiceState()
        for owner, definition in order:
            state.definitions.set(owner, "shop", definition)
        assert state.services() == {"shop": SECOND}
        assert state.definitions.next_version("shop") == 4
        assert state.definitions.is_obsolete("shop", H1)
        assert not state.conflicting_definitions("shop")


def test_two_halves_of_a_split_network_choose_the_same_one_and_report_the_other() -> None:
    for order in permutations([(H1, VersionedValue(1, FIRST)), (H2, VersionedValue(1, SECOND))]):
        for me in (H1, H2):
            state = ServiceState()
            for owner, definition in order:
                state.definitions.set(owner, "shop", definition)
            assert state.definitions.get("shop") == FIRST
            assert state.conflicting_definitions("shop") == [SECOND]
            assert state.service_ips() == {parse_address("10.32.0.9"), parse_address("10.40.0.9")}, "both may be in use"
            assert not state.definitions.is_obsolete("shop", me), "it is still reported"
            state.definitions.set(H3, "shop", VersionedValue(2, FIRST))
            assert not state.conflicting_definitions("shop")
            assert state.definitions.is_obsolete("shop", me)


def test_a_removal_stays_until_no_older_entry_is_left() -> None:
    state = ServiceState()
    state.definitions.set(H1, "shop", VersionedValue(1, FIRST))
    state.definitions.set(H2, "shop", VersionedValue(2, None))
    assert not state.services()
    assert not state.service_ips()
    assert not state.definitions.is_obsolete("shop", H2), "h1 would bring the service back"
    state.definitions.set(H1, "shop", None)
    assert state.definitions.is_obsolete("shop", H2)
    state.definitions.set(H2, "shop", None)
    assert state.definitions.next_version("shop") == 1


def test_a_withdrawal_concerns_its_owner_alone() -> None:
    state = ServiceState()
    state.definitions.set(H2, "shop", VersionedValue(1, FIRST))
    state.definitions.set(H3, "shop", None)
    assert state.services() == {"shop": FIRST}


def test_backends_are_listed_by_host() -> None:
    state, up = ServiceState(), (Backend(parse_address("10.32.0.2"), BackendState.UP),)
    state.backend_table.set(H2, "shop", up)
    state.backend_table.set(H1, "shop", up)
    state.backend_table.set(H1, "shop", None)
    assert (state.backends("shop"), state.hosts_with_ready_backend("shop")) == ({H2: up}, {H2})
    state.backend_table.set(H2, "shop", None)
    assert not state.backends("shop")


def test_only_the_winner_resolves_a_conflict_between_identical_labels() -> None:
    state = ServiceState()
    for peer, service in (H1, FIRST), (H2, SECOND):
        state.definitions.set(peer, "shop", VersionedValue(1, service))
        state.definitions.set(peer, "web", VersionedValue(1, Service(parse_service_label("web 80"), service.addresses)))
    assert (state.auto_resolvable_conflicts(H1), state.auto_resolvable_conflicts(H2)) == (["web"], [])


def test_other_routers_read_what_this_one_writes() -> None:
    for definition in (VersionedValue(7, FIRST), VersionedValue(8, None)):
        assert decode_definition("shop", encode_definition(definition)) == definition
    backends = [
        Backend(parse_address("10.32.0.2"), BackendState.UP),
        Backend(parse_address("fd00::2"), BackendState.DOWN, "refused"),
    ]
    assert decode_backends(encode_backends(backends)) == tuple(backends)
    down = Backend(parse_address("10.32.0.1"), BackendState.DOWN)
    many = [
        down,
        *(Backend(parse_address(f"10.33.{number // 250}.{number % 250}"), BackendState.UP) for number in range(400)),
    ]
    assert down not in decode_backends(encode_backends(many)), "those that are up come first"


@pytest.mark.parametrize(
    "value",
    [
        pack({}),
        pack({"v": 0}),
        pack([]),
        pack({"v": 1, "a": []}),
        pack({"v": 1, "a": ["10.32.0.9/12"]}),
        pack({"v": 1, "a": ["10.32.0.9/12", "10.32.0.8/12"], "p": ["80/tcp"], "m": "web", "c": "none"}),
        pack({"v": 1, "a": ["10.32.0.9/12"], "p": ["80/tcp"], "m": "web; rm", "c": "none"}),
        pack({"v": 1, "a": ["127.0.0.1/8"], "p": ["80/tcp"], "m": "web", "c": "none"}),
        pack({"v": 1, "a": ["10.32.0.9/12"], "p": ["80/tcp"], "m": "web", "c": "none", "o": ["0.0.0.0"], "w": ["any"]}),
    ],
)
def test_a_malformed_definition_is_refused(value: bytes) -> None:
    with pytest.raises(WireError):
        decode_definition("shop", value)
    with pytest.raises(WireError):
        decode_definition("\xff", encode_definition(VersionedValue(1, None)))


@pytest.mark.parametrize(
    "row",
    [[b"123", 1, ""], [b"\x7f\0\0\1", 1, ""], [b"\x0a\0\0\1", 3, ""], [b"\x0a\0\0\1", 1, "\n"], [b"\x0a\0\0\1", 1]],
)
def test_a_malformed_container_is_refused(row: list[bytes | int | str]) -> None:
    with pytest.raises(WireError):
        decode_backends(pack({"b": [row]}))
