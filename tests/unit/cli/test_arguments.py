"""Whitespace around arguments, a final dot and repeated list options."""

import pytest

from weave.cli.common import trim_argument_whitespace
from weave.config.settings import parse_settings
from weave.errors import LocalError
from weave.mesh.dialing.dial_address import normalize_address


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ([" attach", "web\r", "--mtu= 1400 "], ["attach", "web", "--mtu=1400"]),
        (["launch", "--password", " a ", "--password= b "], None),
        (["lab", "exec", "h1", "echo", " a "], None),
        (["attach", "--", " a "], None),
    ],
)
def test_whitespace_is_removed_except_where_it_has_a_meaning(typed: list[str], meant: list[str] | None) -> None:
    assert trim_argument_whitespace(typed) == (meant or typed)


def test_a_final_dot_names_the_same_host() -> None:
    assert normalize_address("host1.", 6783) == normalize_address("host1.:6783", 1) == "host1:6783"


def test_a_repeated_range_is_added_or_refused() -> None:
    both = parse_settings(["--ipalloc-range=10.2.0.0/16", "--ipalloc-range=fd00::/64"], {})
    assert list(map(str, both.ipalloc_range)) == ["10.2.0.0/16", "fd00::/64"]
    with pytest.raises(LocalError, match="two ranges of one family"):
        parse_settings(["--ipalloc-range=10.2.0.0/16", "--ipalloc-range=10.3.0.0/16"], {})
