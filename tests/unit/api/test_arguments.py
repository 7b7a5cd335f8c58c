"""What clients send, and how it is refused where it does not fit."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from weave.api.server.arguments import FORM, JSON, MAX_TEXT, read_arguments
from weave.api.server.operations import ArgumentSpec, ArgumentType, Operation
from weave.errors import LocalError


async def _nothing(call: object) -> object:
    raise AssertionError("not called")


OPERATION = Operation(
    "PUT",
    "/x",
    "",
    _nothing,
    "",
    (  # type: ignore[arg-type]
        ArgumentSpec("name", ArgumentType.TEXT, "", "a"),
        ArgumentSpec("on", ArgumentType.FLAG, "", example=True),
        ArgumentSpec("size", ArgumentType.NUMBER, "", 1, minimum=2, maximum=100),
        ArgumentSpec("wait", ArgumentType.DURATION, "", 1, minimum=1, maximum=120),
        ArgumentSpec("items", ArgumentType.TEXTS, "", ("a",)),
    ),
)


def read(query: bytes = b"", body: bytes = b"", kind: str = JSON) -> dict[str, object]:
    return dict(read_arguments(OPERATION, query, kind, body))


@pytest.mark.parametrize(
    ("query", "body", "kind", "expected"),
    [
        (b"", b"", JSON, {}),
        (
            b"name=a%20b&on=false&size=7&items=x&items=y",
            b"",
            JSON,
            {"name": "a b", "on": False, "size": 7, "items": ("x", "y")},
        ),
        (b"on", b"", JSON, {"on": True}),
        (b"name=", b"", JSON, {"name": ""}),
        (b"", b"name=a+b", FORM, {"name": "a b"}),
        (
            b"",
            b'{"name": "\\u00e9", "on": true, "size": 2, "items": []}',
            JSON,
            {"name": "é", "on": True, "size": 2, "items": ()},
        ),
        (b"", b'{"name": null}', JSON, {}),
        (b"", b"{}", "", {}),
        (b"size=7", b'{"name": "a"}', "application/json; charset=utf-8", {"size": 7, "name": "a"}),
    ],
)
def test_reads(query: bytes, body: bytes, kind: str, expected: dict[str, object]) -> None:
    assert read(query, body, kind) == expected


@pytest.mark.parametrize(
    ("query", "body", "kind", "complaint"),
    [
        (
            b"what=1",
            b"",
            JSON,
            "'what' is not a field of this request; the valid fields are: name, on, size, wait, items",
        ),
        (b"name=a&name=b", b"", JSON, "'name' is given twice"),
        (b"name=a", b'{"name": "b"}', JSON, "in the query and in the body"),
        (b"on=maybe", b"", JSON, "true or false"),
        (b"size=1", b"", JSON, "from 2 to 100"),
        (b"size=-5", b"", JSON, "from 2 to 100"),
        (b"size=%D9%A3", b"", JSON, "from 2 to 100"),
        (b"size=" + b"9" * 5000, b"", JSON, "from 2 to 100"),
        (b"name=%00", b"", JSON, "printable"),
        (b"name=%ff", b"", JSON, "cannot parse the query string or form data"),
        (b"name=\xff", b"", JSON, "cannot parse the query string or form data"),
        (b"&".join(b"items=%d" % i for i in range(300)), b"", JSON, "cannot parse the query string or form data"),
        (b"", b"name=a", "text/html", "must be application/json"),
        (b"", b"{", JSON, "is not JSON"),
        (b"", b"\xff\xfe", JSON, "is not JSON"),
        (b"", b"[" * 60000, JSON, "is not JSON"),
        (b"", b"[]", JSON, "should be a JSON object"),
        (b"", b"7", JSON, "should be a JSON object"),
        (b"", b'{"size": NaN}', JSON, "is not JSON"),
        (b"", b'{"size": ' + b"9" * 5000 + b"}", JSON, "is not JSON"),
        (b"", b'{"size": true}', JSON, "whole number"),
        (b"", b'{"size": 7.0}', JSON, "whole number"),
        (b"", b'{"size": "7"}', JSON, "whole number"),
        (b"", b'{"on": "true"}', JSON, "flag"),
        (b"", b'{"on": 1}', JSON, "flag"),
        (b"", b'{"name": 1}', JSON, "string"),
        (b"", b'{"name": "\\ud800"}', JSON, "printable"),
        (b"", b'{"name": "' + b"a" * (MAX_TEXT + 1) + b'"}', JSON, "at most 1024"),
        (b"", b'{"items": "a"}', JSON, "list"),
        (b"", b'{"items": [1]}', JSON, "list"),
        (b"", b'{"items": {}}', JSON, "list"),
        (b"", b'{"name": "a", "name": "b"}', JSON, "duplicate key"),
    ],
)
def test_refuses(query: bytes, body: bytes, kind: str, complaint: str) -> None:
    with pytest.raises(LocalError) as caught:
        read(query, body, kind)
    assert complaint in str(caught.value)


@given(st.binary(max_size=200), st.binary(max_size=200), st.sampled_from([JSON, FORM, "", "text/plain"]))
def test_refuses_anything_else_in_one_way(query: bytes, body: bytes, kind: str) -> None:
    try:
        values = read(query, body, kind)
    except LocalError:
        return
    assert set(values) <= {"name", "on", "size", "items"}


@pytest.mark.parametrize(
    ("query", "body"), [(b"wait=120", b""), (b"wait=2m", b""), (b"", b'{"wait": 120}'), (b"", b'{"wait": "2m"}')]
)
def test_a_duration_is_seconds_or_has_a_unit(query: bytes, body: bytes) -> None:
    assert read(query, body) == {"wait": 120}


@pytest.mark.parametrize("value", [b"0", b"121", b'"3m"', b"true", b"1.5", b"[1]"])
def test_an_invalid_duration_is_refused(value: bytes) -> None:
    with pytest.raises(LocalError, match="wait"):
        read(body=b'{"wait": %s}' % value)
