"""Install packages of conda-forge with conda's library, py-rattler. `scripts/rattler.sh` runs this file.

The machine may lack the project's Python, so this file also runs on the Python of Debian 12.
"""

import argparse
import asyncio
import platform
import shutil
from pathlib import Path

import rattler

CHANNEL = rattler.Channel("conda-forge")
LOCK = Path(__file__).parents[1] / "requirements" / "cpython.txt"
SUBDIRS = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}
OLDEST_HOST = {"__unix": "0", "__linux": "5.4", "__glibc": "2.34"}
SQLITE_WITHOUT_ICU = "libsqlite[build_number='>=100']"
"""The default build for arm64 needs 42 MB of ICU. CPython works with any SQLite from 3.36 on."""


async def solve(specs: list[str], machine: str) -> list[rattler.RepoDataRecord]:
    """Return the newest packages that match the specs, with their dependencies."""
    host = [
        rattler.GenericVirtualPackage(rattler.PackageName(name), rattler.Version(version), rattler.BuildString("0"))
        for name, version in OLDEST_HOST.items()
    ]
    return await rattler.solve([CHANNEL], specs, platforms=[SUBDIRS[machine], "noarch"], virtual_packages=host)


async def install_newest(prefix: Path, specs: list[str]) -> None:
    """Install programs for this machine."""
    await rattler.install(await solve(specs, platform.machine()), prefix, show_progress=False)


async def lock(interpreters: list[str]) -> None:
    """Pin the newest packages of each interpreter, which is named VERSION:MACHINE."""
    lines = ["# The CPython that a release bundles, and that the scripts install. `make lock` writes this file."]
    for interpreter in interpreters:
        version, machine = interpreter.split(":")
        records = {record.name.normalized: record for record in await solve([f"python={version}"], machine)}
        [records["libsqlite"]] = (
            record for record in await solve([SQLITE_WITHOUT_ICU], machine) if record.name.normalized == "libsqlite"
        )
        for _, record in sorted(records.items()):
            lines.append(f"{interpreter} {record.subdir}/{record.file_name} {record.sha256.hex()}")
    LOCK.write_text("\n".join(lines) + "\n")


def parse_pin(path: str, checksum: str) -> rattler.RepoDataRecord:
    """Return the record of a package file. The installer verifies its SHA-256."""
    subdir, file_name = path.split("/")
    name, version, build = file_name.removesuffix(".conda").rsplit("-", 2)
    package = rattler.PackageRecord(
        name, version, rattler.BuildString(build), 0, subdir, sha256=bytes.fromhex(checksum)
    )
    return rattler.RepoDataRecord(package, file_name, CHANNEL.base_url + path, CHANNEL.base_url)


async def install_python(interpreter: str, directory: Path, prefix: Path) -> None:
    """Install a pinned interpreter in `directory`, to run at `prefix`."""
    rows = (line.split() for line in LOCK.read_text().splitlines())
    records = [parse_pin(*pin) for owner, *pin in rows if owner == interpreter]
    if not records:
        raise SystemExit(f"{LOCK.name} has no Python {interpreter}")
    subdir = rattler.Subdir(SUBDIRS[interpreter.partition(":")[2]])
    await rattler.install(records, directory, platform=subdir, alternative_target_prefix=prefix, show_progress=False)
    copy_licenses(directory)


def copy_licenses(directory: Path) -> None:
    """Copy the licence of each package in an environment to its `licenses/NAME-VERSION`."""
    for path in directory.glob("conda-meta/*.json"):
        record = rattler.PrefixRecord.from_path(path)
        info = record.extracted_package_dir / "info"
        licenses = directory / "licenses" / f"{record.name.normalized}-{record.version}"
        if (info / "licenses").exists():  # SQLite has no licence text
            shutil.copytree(info / "licenses", licenses)
        licenses.mkdir(parents=True, exist_ok=True)
        (licenses / "SPDX").write_text(f"{rattler.IndexJson.from_path(info / 'index.json').license}\n")


def main() -> None:
    """Run the subcommand."""
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(required=True)
    command = commands.add_parser("install")
    command.set_defaults(run=install_newest)
    command.add_argument("prefix", type=Path)
    command.add_argument("specs", nargs="+")
    command = commands.add_parser("lock")
    command.set_defaults(run=lock)
    command.add_argument("interpreters", nargs="+")
    command = commands.add_parser("python")
    command.set_defaults(run=install_python)
    command.add_argument("interpreter")
    command.add_argument("directory", type=Path)
    command.add_argument("prefix", type=Path)
    arguments = vars(parser.parse_args())
    asyncio.run(arguments.pop("run")(**arguments))


if __name__ == "__main__":
    main()
