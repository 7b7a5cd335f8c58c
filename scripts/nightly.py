"""Run or list the parts in tests/nightly.toml. `make nightly` calls this script, and sets the commands' variables."""

import argparse
import json
import os
import subprocess
import sys
import time
import tomllib
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[1]
PARTS = tomllib.loads((PROJECT / "tests/nightly.toml").read_text(encoding="utf-8"))
DAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")


def parts_of_day(day: str) -> list[str]:
    """Return the parts that run in the night of a weekday."""
    return [name for name, part in PARTS.items() if part.get("day", day) == day]


def run_part(name: str) -> bool:
    """Run all commands of a part, also after a failure. Print the result, and return whether the part passed."""
    environment = {**os.environ, "TESTS_FORBID_SKIPS": "1"}
    commit = subprocess.check_output(["git", "describe", "--always", "--dirty"], cwd=PROJECT, text=True).strip()
    started_at, has_passed = time.monotonic(), True
    for command in PARTS[name]["run"].splitlines():
        print(f"nightly: {name}: {command}", flush=True)
        if status := subprocess.call(["bash", "-uc", command], cwd=PROJECT, env=environment):
            print(f"nightly: {name}: exit status {status}", flush=True)
            has_passed = False
    minutes = (time.monotonic() - started_at) / 60
    print(f"nightly: {name} {'passed' if has_passed else 'FAILED'} in {minutes:.0f} minutes at {commit}", flush=True)
    return has_passed


def main() -> int:
    """Return 1 if a part fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help="run only these parts")
    parser.add_argument("--day", type=str.lower, choices=DAYS, help="run only the parts of this weekday")
    parser.add_argument("--list", action="store_true", help="describe the parts")
    parser.add_argument("--json", action="store_true", help="print the names, for the workflow's matrix")
    args = parser.parse_args()
    if args.parts and args.day:
        parser.error("name either parts or a day")
    names = parts_of_day(args.day) if args.day else args.parts or list(PARTS)
    if unknown := [name for name in names if name not in PARTS]:
        parser.error(f"unknown part {unknown[0]!r}; to list the parts, run `make nightly-parts`")
    if args.json:
        print(json.dumps(names))
    elif args.list:
        for name in names:
            part = PARTS[name]
            print(f"{name:<21}{part.get('day', 'daily'):<6}{part['minutes']:>3} min  {part['about']}")
    elif failed := [name for name in names if not run_part(name)]:
        print(f"nightly: failed parts: {' '.join(failed)}")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
