"""Decide which tests get the markers `extended` and `nightly`, from their other markers and selection.txt."""

from pathlib import Path

LABS = ("tests/lab/", "tests/system/")
FURTHER_CASES = frozenset({"exhaustive", "compat"})


def _read_sections() -> dict[str, set[str]]:
    sections: dict[str, set[str]] = {}
    for line in Path(__file__).with_suffix(".txt").read_text(encoding="utf-8").splitlines():
        if line.startswith("["):
            section = sections[line.strip("[]")] = set()
        elif line and not line.startswith("#"):
            section.add(line)
    return sections


SECTIONS = _read_sections()


def list_names(node_id: str) -> list[str]:
    """Return the lines of selection.txt that would match a test, the most specific first."""
    function, bracket, parameters = node_id.partition("[")
    file = Path(function.partition("::")[0])
    return [
        node_id,
        function,
        function.rpartition("::")[0],
        f"{file}{bracket}{parameters}",
        str(file),
        *map(str, file.parents),
    ]


def is_extended(node_id: str, markers: set[str]) -> bool:
    """Return whether `make test` leaves a test out only for its time or its programs."""
    if markers & FURTHER_CASES:
        return False
    is_fast = node_id.startswith("tests/unit/") and not markers & {"lab", "slow", "needs"}
    return not is_fast and SECTIONS["test"].isdisjoint(list_names(node_id))


def is_nightly(node_id: str, markers: set[str]) -> bool:
    """Return whether CI leaves a test out, at least with the installed Docker."""
    if "variant" in markers:
        return True
    for name in list_names(node_id):
        if name in SECTIONS["ci"]:
            return False
        if name in SECTIONS["nightly"]:
            return True
    return node_id.startswith(LABS) and bool(markers & FURTHER_CASES)
