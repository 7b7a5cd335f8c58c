"""The history of a project: one entry for each release, of which every host keeps a copy. No I/O.

    unfinished --the final check passes--> good         `rollback` marks the release of the latest `up` as rejected
        '-------a step fails--> failed --a repetition passes--> good

A command stores its entry before it changes anything, and a repetition continues that entry. A rollback is a release of
its own, whose target depends only on the latest `up`. So a repeated rollback has the same target.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any

GOOD_RELEASES = 5
"""How many good releases of `up` a host keeps, with their files and images."""
FAILED_RELEASES = 5
"""How many earlier failed releases a host keeps until the next good one. Some of their containers may still run."""
MAX_ENTRIES = 50
"""How many entries a host keeps beyond those of its stored releases."""


class Command(StrEnum):
    """What has made a release."""

    UP = "up"
    ROLLBACK = "rollback"
    DOWN = "down"


class Outcome(StrEnum):
    """How the latest attempt at a release has ended. A good release stays good."""

    UNFINISHED = "unfinished"
    FAILED = "failed"
    GOOD = "good"


@dataclass(frozen=True, slots=True)
class Entry:
    """A release of the whole project. weave 4.0.0 has recorded no time, author, commit or changes."""

    number: int = 0
    command: Command = Command.UP
    outcome: Outcome = Outcome.UNFINISHED
    time: float = 0
    author: str = ""
    commit: str = ""
    changed: Sequence[str] = ()
    placement: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """The services of each host that has taken part. A skipped host is absent."""
    origin: int | None = None
    """The release to which a rollback returns."""
    is_rejected: bool = False

    @property
    def is_good(self) -> bool:
        """Return whether the release has passed its final check."""
        return self.outcome is Outcome.GOOD


type History = Mapping[int, Entry]
"""By number, in ascending order."""


def parse_history(rows: Iterable[Mapping[str, Any]]) -> History:
    """Parse the JSON form of the entries."""
    entries = (Entry(**{**row, "command": Command(row["command"]), "outcome": Outcome(row["outcome"])}) for row in rows)
    return {entry.number: entry for entry in entries}


def merge(histories: Iterable[History], renamed: Mapping[str, str] = frozendict()) -> History:
    """Join the hosts' copies. `renamed` has the present ssh destination for each recorded one."""
    merged: dict[int, Entry] = {}
    for history in histories:
        for number, entry in history.items():
            placement = {renamed.get(host, host): services for host, services in entry.placement.items()}
            own = replace(entry, placement=placement)
            merged[number] = _join(merged.get(number, own), own)
    return dict(sorted(merged.items()))


def _join(*copies: Entry) -> Entry:
    older, newer = sorted(copies, key=lambda entry: (entry.is_good, entry.time, entry.outcome is Outcome.FAILED))
    placement = {**older.placement, **newer.placement} if older.outcome is newer.outcome else newer.placement
    return replace(newer, placement=placement, is_rejected=older.is_rejected or newer.is_rejected)


def find_number_on(history: History, host: str, number: int) -> int | None:
    """Return the release that a host had at the time of a release, which may have skipped the host."""
    numbers = (
        entry.number
        for entry in history.values()
        if host in entry.placement and (entry.number == number or (entry.number < number and entry.is_good))
    )
    return max(numbers, default=None)


def find_latest_up(history: History) -> Entry | None:
    """Return the release that `rollback` rejects."""
    return next((entry for entry in reversed(list(history.values())) if entry.command is Command.UP), None)


def list_rollback_targets(history: History) -> list[Entry]:
    """Return the good releases before the latest `up` that are not rejected, the newest first."""
    latest = find_latest_up(history)
    older = [entry for entry in history.values() if latest is not None and entry.number < latest.number]
    return [entry for entry in reversed(older) if entry.is_good and not entry.is_rejected]


def select_kept(history: History, host: str) -> set[int]:
    """Return the releases that a host keeps after the newest has become good. Without services, it keeps none."""
    newest = history[max(history)]
    if not newest.placement.get(host):
        return set()
    own = [entry for entry in history.values() if entry.is_good and entry.placement.get(host)]
    kept = {newest.number, *[entry.number for entry in own if entry.command is Command.UP][-GOOD_RELEASES:]}
    targets = (find_number_on(history, host, entry.number) for entry in list_rollback_targets(history)[:1])
    return kept | {number for number in targets if number is not None}


def truncate(history: History, stored: Iterable[int]) -> History:
    """Return the entries that a host with these releases records."""
    return {number: history[number] for number in sorted({*list(history)[-MAX_ENTRIES:], *stored} & history.keys())}
