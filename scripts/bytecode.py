"""Compile the eBPF programs of the flow cache with clang, and write `bytecode.json`: scripts/bytecode.py [OUTPUT].

The package ships the result, so that neither users nor the wheel's build need clang or an ELF loader.
"""

import json
import subprocess
import sys
import sysconfig
from hashlib import sha256
from pathlib import Path
from struct import iter_unpack, unpack_from
from typing import NamedTuple

SOURCE = Path(__file__).parents[1] / "weave/features/flows/cache/programs.c"
SYMBOLS, RELOCATIONS, EXECUTABLE = 2, 9, 4
"""SHT_SYMTAB, SHT_REL and SHF_EXECINSTR of the ELF format."""


class Section(NamedTuple):
    """An ELF section header."""

    name: int
    kind: int
    flags: int
    address: int
    offset: int
    size: int
    link: int
    target: int
    alignment: int
    entry_size: int


def read_programs(elf: bytes) -> dict[str, object]:
    """Return the instructions of each program, and the byte offsets of the instructions that refer to each map."""
    (start,), (count, names) = unpack_from("<Q", elf, 0x28), unpack_from("<HH", elf, 0x3C)
    sections = [Section(*unpack_from("<IIQQQQIIQQ", elf, start + 64 * number)) for number in range(count)]

    def content(section: Section) -> bytes:
        return elf[section.offset : section.offset + section.size]

    def text(table: int, offset: int) -> str:
        return content(sections[table])[offset:].partition(b"\0")[0].decode()

    [table] = (section for section in sections if section.kind == SYMBOLS)
    symbols = [text(table.link, name) for (name,) in iter_unpack("<I20x", content(table))]
    programs: dict[str, object] = {}
    for number, section in enumerate(sections):
        if section.flags & EXECUTABLE and section.size:
            maps = [
                [offset, symbols[symbol]]
                for other in sections
                if (other.kind, other.target) == (RELOCATIONS, number)
                for offset, symbol in iter_unpack("<Q4xI", content(other))
            ]
            programs[text(names, section.name)] = {"maps": maps, "code": content(section).hex()}
    return programs


def hash_sources() -> str:
    """Return the digest of the source and its headers, by which a test without clang detects outdated bytecode."""
    return sha256(b"".join(path.read_bytes() for path in sorted(SOURCE.parent.glob("*.[ch]")))).hexdigest()


def build() -> str:
    """Compile the source, and return the text of `bytecode.json`."""
    elf = subprocess.check_output(
        [
            "clang",
            "-O2",
            "-Wall",
            "-Werror",
            "-target",
            "bpfel",
            "-mcpu=v2",
            "-fno-strict-aliasing",
            f"-I/usr/include/{sysconfig.get_config_var('MULTIARCH')}",
            "-c",
            SOURCE,
            "-o",
            "-",
        ]
    )
    compiler = subprocess.check_output(["clang", "--version"], text=True).partition("\n")[0]
    fields = {"source_sha256": hash_sources(), "compiler": compiler, **read_programs(elf)}
    return "{\n" + ",\n".join(f' "{name}": {json.dumps(value)}' for name, value in fields.items()) + "\n}\n"


if __name__ == "__main__":
    Path(sys.argv[1] if sys.argv[1:] else SOURCE.with_name("bytecode.json")).write_text(build(), encoding="utf-8")
