"""A declared codec enforces its limits, skips unknown keys, and raises only `WireError`."""

from dataclasses import dataclass, field
from typing import Any

import pytest

from weave.errors import LocalError
from weave.schema import (
    BOOL,
    FLAG,
    IP,
    PACKED_IP,
    PORT,
    TEXT,
    Codec,
    Key,
    Record,
    binary,
    integer,
    list_of,
    map_of,
    nullable,
    one_of,
    row,
    row_of,
    set_of,
    text,
)
from weave.wire import WireError, pack


@dataclass(frozen=True)
class Listener:
    protocol: str
    port: int

    def __post_init__(self) -> None:
        if self.protocol == "icmp":
            raise LocalError("ICMP has no ports")


@dataclass(frozen=True)
class Server:
    listener: Listener
    name: str = "web"
    is_ready: bool = False
    labels: dict[str, str] = field(default_factory=dict)


SERVER = Record(
    Server,
    listener=Record(Listener, protocol=Key("t", TEXT), port=Key("p", PORT)),
    name=Key("n", TEXT, if_missing="web"),
    is_ready=Key("r", BOOL, omits_default=True),
    labels=Key("l", map_of(TEXT), omits_default=True),
)
HTTP = Listener("tcp", 80)


def test_a_record_writes_its_keys_in_order_and_omits_only_the_declared_defaults() -> None:
    assert SERVER.pack(Server(HTTP)) == pack({"t": "tcp", "p": 80, "n": "web"})
    assert SERVER.to_map(Server(HTTP, "a", True, {"k": "v"})) == {
        "t": "tcp",
        "p": 80,
        "n": "a",
        "r": True,
        "l": {"k": "v"},
    }


def test_a_record_skips_unknown_keys_and_gives_missing_optional_keys_their_defaults() -> None:
    assert SERVER.unpack(pack({"t": "tcp", "p": 80, "future": [1]})) == Server(HTTP)


@pytest.mark.parametrize(
    ("codec", "value", "message"),
    [
        (SERVER, [], "Server should be a map"),
        (SERVER, {"t": "tcp"}, "port should be an integer from 0 to 65535"),
        (SERVER, {"t": "tcp", "p": 80, "r": None}, "is_ready should be true or false"),
        (SERVER, {"t": "tcp", "p": 80, "l": {"k": 1}}, "labels should be printable text"),
        (SERVER, {"t": "icmp", "p": 80}, "ICMP has no ports"),
        (integer(1, 3), 4, "from 1 to 3"),
        (text(2), "abc", "up to 2 characters"),
        (binary(size=2), b"a", "2 bytes"),
        (list_of(PORT, 1), [1, 2], "up to 1 items"),
        (row(TEXT, PORT), ["a", 1, 2], "a list of 2 items"),
        (row_of(Listener, protocol=TEXT, port=PORT), ["icmp", 1], "ICMP has no ports"),
        (nullable(PORT), "", "an integer"),
        (PORT.require(lambda port: port != 22, "another port than 22"), 22, "should be another port than 22"),
        (one_of(["tcp", "udp"]), "icmp", "should be one of tcp, udp"),
        (IP, "fd00::1%eth0", "zone identifiers"),
        (PACKED_IP, b"abc", "4 or 16 bytes"),
    ],
)
def test_an_invalid_value_is_rejected(codec: Codec[Any], value: Any, message: str) -> None:
    with pytest.raises(WireError, match=message):
        codec.unpack(pack(value))


def test_only_a_truncating_codec_drops_what_is_over_the_limit() -> None:
    assert list_of(text(2, truncates=True), 1, truncates=True).encode(("abc", "d")) == ["ab"]
    assert list_of(text(2), 1).encode(("abc", "d")) == ["abc", "d"]


def test_a_flag_is_set_only_by_true() -> None:
    assert [FLAG.unpack(pack(value)) for value in (True, 1, None, "yes")] == [True, False, False, False]


def test_a_set_is_encoded_in_order_and_is_rejected_instead_of_truncated() -> None:
    ports = frozenset({443, 80, 8080})
    assert set_of(PORT, 2).encode(ports) == [80, 443, 8080]
    with pytest.raises(WireError, match="up to 2 items"):
        set_of(PORT, 2).unpack(set_of(PORT, 2).pack(ports))


@pytest.mark.parametrize(
    ("declaration", "message"),
    [
        ({"protocol": Key("p", TEXT), "port": Key("p", PORT)}, "the key 'p' of Listener is declared twice"),
        ({"protocol": Key("t", TEXT)}, "the field Listener.port has no key"),
        ({"protocol": Key("t", TEXT), "keyless": ("port", "address")}, "Listener has no field address"),
        ({"protocol": Key("t", TEXT), "keyless": ("port", "protocol")}, "the field 'protocol' .* declared twice"),
    ],
)
def test_a_record_that_would_lose_a_field_is_refused(declaration: dict[str, Any], message: str) -> None:
    with pytest.raises(LocalError, match=message):
        Record(Listener, **declaration)


def test_a_key_of_an_inlined_record_cannot_be_declared_again() -> None:
    listener = Record(Listener, protocol=Key("t", TEXT), port=Key("p", PORT))
    with pytest.raises(LocalError, match="the key 'p' of Server is declared twice"):
        Record(Server, keyless=("is_ready", "labels"), listener=listener, name=Key("p", TEXT))


def test_a_keyless_field_is_supplied_by_the_caller() -> None:
    record = Record(Listener, keyless=("port",), protocol=Key("t", TEXT))
    assert record.from_map(record.to_map(HTTP), port=80) == HTTP
