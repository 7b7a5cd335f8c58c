"""The page of findings has an anchor for each code."""

import re
from pathlib import Path

from weave.api import codes
from weave.api.diagnosis.severity import OK

PAGE = Path(__file__).resolve().parents[3] / "docs" / "reference" / "findings.md"


def test_each_code_of_a_problem_is_one_heading() -> None:
    headings = re.findall(r"(?m)^### (.*)$", PAGE.read_text(encoding="utf-8"))
    assert sorted(headings) == sorted(
        code for code, known in codes.finding_types_by_code().items() if known.severity != OK
    )
