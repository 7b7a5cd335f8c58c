"""The one syntax of durations."""

import pytest

from weave.errors import LocalError
from weave.model.durations import parse_duration


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("90", 90), ("30s", 30), ("5m", 300), ("1h", 3600), ("8d", 691200), (" 5S ", 5), ("5 m", 300), ("+1_000", 1000)],
)
def test_a_duration_is_read_as_seconds(text: str, seconds: int) -> None:
    assert parse_duration(text, "--wait") == seconds


@pytest.mark.parametrize(
    "text", ["", "m", "1.5", "0.5h", "500ms", "1h30m", "1w", "nan", "²", "9" * 5000], ids=lambda text: text[:8]
)
def test_a_malformed_duration_is_refused_with_the_syntax(text: str) -> None:
    with pytest.raises(LocalError, match=r"^--wait '.{0,40}' is not a valid duration; .* 30s, 5m, 1h or 3d$"):
        parse_duration(text, "--wait")


@pytest.mark.parametrize(
    ("text", "limit"), [("2", "minimum is 3s"), ("-5m", "minimum is 3s"), ("301", "maximum is 5m")]
)
def test_a_duration_out_of_range_is_refused_with_the_limit(text: str, limit: str) -> None:
    with pytest.raises(LocalError, match=f"the {limit}$"):
        parse_duration(text, "--wait", minimum_s=3, maximum_s=300)


def test_the_limits_are_inclusive() -> None:
    assert [parse_duration(text, "--wait", minimum_s=0, maximum_s=300) for text in ("0s", "5m")] == [0, 300]
