"""Each code is in a recording, or a unit test makes its producer emit it.

The assertions are read from the tests' source, so the result does not depend on which tests run, or in which process.
"""

import re
from pathlib import Path

import pytest

from tests.unit.codes.assertions import INCOMPLETE_TEXT
from tests.unit.diagnosis import replays
from weave.api import codes

UNIT_TESTS = Path(__file__).parents[1]
ASSERTION = re.compile(r'\b(?:case|assert_replayed|assert_checked|assert_traced)\(\s*"([a-z0-9-]+)"')


def list_asserted_codes() -> set[str]:
    sources = (path.read_text(encoding="utf-8") for path in UNIT_TESTS.rglob("test_*.py"))
    return {code for text in sources if "codes.assertions import" in text for code in ASSERTION.findall(text)}


def list_recorded_codes() -> set[str]:
    """Return the codes that the recordings hold, and those that the judge derives from the recordings."""
    recorded = re.findall(r"'code': '([a-z0-9-]+)'", str(replays.read_recordings()))
    return {*recorded, *re.findall(r"([a-z0-9-]+):", " ".join(replays.read_verdicts().values()))}


def test_each_code_is_replayed() -> None:
    missing = codes.finding_types_by_code().keys() - list_asserted_codes() - list_recorded_codes()
    assert not missing, f"add a case to tests/unit/codes, or call `assert_replayed`, for: {sorted(missing)}"


@pytest.mark.parametrize(
    "text",
    [
        "{peer} is down",
        "None is down",
        " is down",
        "no link to h2: ",
        "belong to unreachable hosts ()",
        "no route to , which is down",
        "resolves to ['10.32.0.9']",
        "resolves to IPv4Address('10.32.0.9')",
        "1 more selectors match",
    ],
)
def test_incomplete_text_is_detected(text: str) -> None:
    assert INCOMPLETE_TEXT.search(text)
