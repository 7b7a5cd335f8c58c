"""The recorded observations of lab faults, healthy set-ups and support bundles, and the verdict on each.

    python -m tests.unit.diagnosis.replays NAME BUNDLE    add the observations of `weave check --save BUNDLE`
    python -m tests.unit.diagnosis.replays                rewrite verdicts.txt after a deliberate change

Review the diff of verdicts.txt: it lists every verdict that a change of the judge has changed.
"""

import json
import lzma
from collections.abc import Mapping
from pathlib import Path

from weave.api.diagnosis.check import LABELS
from weave.diagnosis.judge.verdict import build_report
from weave.diagnosis.recording import parse_observations

OBSERVATIONS = Path(__file__).with_name("observations.json.xz")
VERDICTS = Path(__file__).with_name("verdicts.txt")


def read_recordings() -> dict[str, object]:
    """Return the recordings by name."""
    return dict(json.loads(lzma.decompress(OBSERVATIONS.read_bytes())))


def read_verdicts() -> dict[str, str]:
    """Return the expected verdicts by name."""
    rows = (line.partition(" => ") for line in VERDICTS.read_text(encoding="utf-8").splitlines())
    return {name: verdict for name, _, verdict in rows}


def write(recordings: Mapping[str, object]) -> None:
    """Store recordings, and the current verdict on each."""
    OBSERVATIONS.write_bytes(lzma.compress(json.dumps(recordings, sort_keys=True).encode()))
    lines = (f"{name} => {replay(recording)}\n" for name, recording in sorted(recordings.items()))
    VERDICTS.write_text("".join(lines), encoding="utf-8")


def replay(recording: object) -> str:
    """Return the verdict, then each finding as `code:severity`. A symptom is in parentheses."""
    report = build_report(parse_observations(recording))
    findings = (
        f"({row['Code']}:{row['State']})" if row["ExplainedBy"] else f"{row['Code']}:{row['State']}"
        for row in report["Findings"]
    )
    return " ".join([LABELS[report["Verdict"]["State"]], *findings])
