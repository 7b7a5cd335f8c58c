"""The published results, in `results.json`: the latest complete measurement of each bench, and its provenance."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from bench.framework.report import Row

PATH = Path(__file__).parents[1] / "results.json"


@dataclass(frozen=True, slots=True)
class Provenance:
    """What was measured, where and when."""

    commit: str
    source_hash: str
    """Identifies the source of weave. It survives a rebase, and a commit that changes only docs or benches."""
    machine: str
    date: str

    def is_comparable(self, other: Provenance) -> bool:
        """Return whether both measured the same source on the same kind of machine."""
        return (self.source_hash, self.machine) == (other.source_hash, other.machine)


@dataclass(frozen=True, slots=True)
class Record:
    """The published result of one bench."""

    provenance: Provenance
    runs: int
    rows: Sequence[Row]
    notes: Sequence[str]


def load(path: Path = PATH) -> dict[str, Record]:
    """Return the records by the name of their bench."""
    return {
        name: Record(
            Provenance(**record["provenance"]), record["runs"], [Row(**row) for row in record["rows"]], record["notes"]
        )
        for name, record in json.loads(path.read_text(encoding="utf-8")).items()
    }


def save(records: Mapping[str, Record], path: Path = PATH) -> None:
    """Replace all records."""
    write_json(path, {name: asdict(records[name]) for name in sorted(records)})


def write_json(path: Path, content: object) -> None:
    """Replace a file atomically, so that an interrupt leaves the old content."""
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary = path.with_suffix(".new")
    temporary.write_text(json.dumps(content, indent=1, ensure_ascii=False) + "\n", encoding="utf-8")
    temporary.replace(path)
