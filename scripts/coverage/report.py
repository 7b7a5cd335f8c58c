"""Combine the data of `make coverage`, print the branch coverage of each package, and fail if one is too low."""

import json
import sys
from collections import Counter
from pathlib import Path

import coverage

MIN_PERCENT = 85
ROOT = Path(__file__).resolve().parents[2]
DATA = ROOT / "build/coverage"


def package_of(path: Path) -> str:
    """Return the package that a file is counted in: a top-level package of weave, a group of features, or the store."""
    directories = path.resolve().relative_to(ROOT).parent.parts
    return ".".join(
        directories[
            : 3 if directories[:2] in {("weave", "features"), ("weave", "runtimes"), ("weave", "traffic")} else 2
        ]
    )


def main() -> None:
    """Print the table. Files that no test has imported count too."""
    measurement = coverage.Coverage(data_file=DATA / "data", branch=True, config_file=False)
    measurement.combine(strict=True)
    measurement.save()
    sources = [str(path) for package in ("weave", "store") for path in (ROOT / package).rglob("*.py")]
    measurement.json_report(sources, outfile=str(DATA / "report.json"))
    branches = Counter[str]()
    covered = Counter[str]()
    for name, file in json.loads((DATA / "report.json").read_text())["files"].items():
        package = package_of(Path(name))
        branches[package] += file["summary"]["num_branches"]
        covered[package] += file["summary"]["covered_branches"]
    percents = {package: 100 * covered[package] / count for package, count in sorted(branches.items()) if count}
    sys.stdout.write(f"{'package':34} {'branches':>8} {'covered':>8}\n")
    for package, percent in percents.items():
        sys.stdout.write(f"{package:34} {branches[package]:8} {percent:7.1f}%\n")
    too_low = [package for package, percent in percents.items() if percent < MIN_PERCENT]
    if too_low:
        sys.exit(
            f"branch coverage is below {MIN_PERCENT}% in {', '.join(too_low)}; to list the missing branches, run: "
            ".venv/bin/coverage report --data-file=build/coverage/data --show-missing --skip-covered"
        )


if __name__ == "__main__":
    main()
