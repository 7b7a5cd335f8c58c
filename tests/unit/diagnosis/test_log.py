"""The reason why a router ended, out of the last lines of its log."""

import pytest

from weave.diagnosis.gather.log import parse_fatal_error

REASON = "cannot listen on port 6783: address in use"
FAILED = f"weave router: {REASON}"
BY_SYSTEMD = """weave.service: Main process exited, code=exited, status=1/FAILURE
weave.service: Failed with result 'exit-code'.
"""


@pytest.mark.parametrize(
    ("log", "reason"),
    [
        (f"2026-01-01 10:00:00,000 INFO    weave.router: starting\n{FAILED}\n", REASON),
        (f"weave.router: starting\n{FAILED}\n{BY_SYSTEMD}", REASON),
        (f"{FAILED}\n2026-01-01 10:00:00,000 INFO    weave.router: stopping signal=SIGTERM\n", ""),
        (f"{FAILED}\n{BY_SYSTEMD}weave.router: stopping signal=SIGTERM\n", ""),
        (f'{FAILED}\n{{"time": "2026-01-01 10:00:00,000", "event": "stopping"}}\n', ""),
        ("Traceback (most recent call last):\n  ...\nValueError: odd\n", "ValueError: odd"),
        ("", ""),
    ],
)
def test_only_the_end_of_the_last_router_counts(log: str, reason: str) -> None:
    assert parse_fatal_error(log) == reason
