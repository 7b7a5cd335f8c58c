"""Print the options that Traefik accepts as labels, for weave/traffic/sites/traefik/schema.json.

    scripts/traefik_schema.py build/traefik/bin/traefik > weave/traffic/sites/traefik/schema.json
    scripts/traefik_schema.py build/traefik2/bin/traefik > weave/traffic/sites/traefik/schema-2.11.json

Traefik decodes its dynamic configuration by reflection, so its executable describes every option. This script reads
those type descriptors from a 64-bit, little-endian ELF file. Their layout is that of Go's package `internal/abi`.
`weave.traffic.sites.traefik.labels` describes the output.
"""

import json
import mmap
import re
import struct
import sys
from collections.abc import Iterator
from pathlib import Path

SECTION = struct.Struct("<IIQQQQIIQQ")
RELOCATION = struct.Struct("<QQq")
SHT_RELA = 4
SHT_SYMTAB = 2
SYMBOL = struct.Struct("<IBBHQQ")
KIND_AT = 23
NAME_AT = 40
TYPE_BYTES = 48
FIELD_BYTES = 24
INTERFACE, MAP, POINTER, SLICE, STRUCT = 20, 21, 22, 23, 25
SCALARS = {
    1: "bool",
    2: "int64",
    5: "int32",
    6: "int64",
    7: "uint64",
    10: "uint32",
    11: "uint64",
    14: "float",
    24: "text",
}
IS_EXPORTED, HAS_TAG, IS_EMBEDDED = 1, 2, 8
ROOT = b"*dynamic.Configuration"
LABEL_ONLY = ("port", "scheme")
"""The options of a server that exist only as labels. weave turns them into the server's URL."""


class GoExecutable:
    """Reads the type descriptors of a Go program."""

    def __init__(self, data: mmap.mmap) -> None:
        self._data = data
        [table], [count] = struct.unpack_from("<Q", data, 0x28), struct.unpack_from("<H", data, 0x3C)
        self._sections = [SECTION.unpack_from(data, table + index * SECTION.size) for index in range(count)]
        self._relocations = {
            address: addend
            for _, kind, _, _, offset, size, *_ in self._sections
            if kind == SHT_RELA
            for address, _, addend in RELOCATION.iter_unpack(data[offset : offset + size])
        }
        has_symbols = any(section[1] == SHT_SYMTAB for section in self._sections)
        self._types_start = self._find_symbol(b"runtime.types") if has_symbols else self._find_section(b".data.rel.ro")

    def _find_section(self, name: bytes) -> int:
        [index] = struct.unpack_from("<H", self._data, 0x3E)
        names = self._sections[index][4]
        return next(
            int(address)
            for name_at, _, _, address, *_ in self._sections
            if self._data[names + name_at : names + name_at + len(name) + 1] == name + b"\0"
        )

    def _find_symbol(self, name: bytes) -> int:
        _, _, _, _, offset, size, link, *_ = next(section for section in self._sections if section[1] == SHT_SYMTAB)
        strings = self._sections[link][4]
        return next(
            int(value)
            for name_at, _, _, _, value, _ in SYMBOL.iter_unpack(self._data[offset : offset + size])
            if self._data[strings + name_at : strings + name_at + len(name) + 1] == name + b"\0"
        )

    def read(self, address: int, size: int) -> bytes:
        """Return the bytes at a virtual address."""
        for _, _, _, start, offset, length, *_ in self._sections:
            if start and start <= address < start + length:
                return self._data[offset + address - start : offset + address - start + size]
        return b""

    def word(self, address: int) -> int:
        """Return the pointer or the length at an address."""
        return self._relocations.get(address) or int.from_bytes(self.read(address, 8), "little")

    def kind(self, descriptor: int) -> int:
        """Return the `reflect.Kind` of a type."""
        return int.from_bytes(self.read(descriptor + KIND_AT, 1)) & 31

    def type_name(self, descriptor: int) -> bytes:
        """Return the name of a type, with a leading `*`."""
        offset = int.from_bytes(self.read(descriptor + NAME_AT, 4), "little")
        return self._read_text(self._types_start + offset + 1)[0]

    def element(self, descriptor: int) -> int:
        """Return the element type of a pointer, a slice or a map."""
        return self.word(descriptor + TYPE_BYTES + (8 if self.kind(descriptor) == MAP else 0))

    def fields(self, descriptor: int) -> Iterator[tuple[str, int, dict[str, str]]]:
        """Yield the name, the type and the tags of each exported field of a struct."""
        first = self.word(descriptor + TYPE_BYTES + 8)
        for field in range(first, first + self.word(descriptor + TYPE_BYTES + 16) * FIELD_BYTES, FIELD_BYTES):
            [flags] = self.read(self.word(field), 1)
            name, tag_at = self._read_text(self.word(field) + 1)
            tag = self._read_text(tag_at)[0].decode() if flags & HAS_TAG else ""
            if flags & IS_EMBEDDED:
                yield from self.fields(self.word(field + 8))
            elif flags & IS_EXPORTED:
                yield name.decode(), self.word(field + 8), dict(re.findall(r'([\w-]+):"([^"]*)"', tag))

    def find_struct(self, name: bytes) -> int:
        """Return the descriptor of a struct type. Its first relocated word is at offset 24."""
        candidates = (address - 24 for address in self._relocations)
        return next(start for start in candidates if self.kind(start) == STRUCT and self.type_name(start) == name)

    def _read_text(self, address: int) -> tuple[bytes, int]:
        """Return a string that has its length as a varint in front, and the address after the string."""
        low, high = self.read(address, 2).ljust(2, b"\0")
        length, start = (low, address + 1) if low < 128 else (low - 128 + (high << 7), address + 2)
        return self.read(start, length), start + length


def describe(program: GoExecutable, descriptor: int) -> object:
    """Return the schema of a type."""
    kind = program.kind(descriptor)
    if kind == POINTER:
        return describe(program, program.element(descriptor))
    if kind == SLICE:
        return [describe(program, program.element(descriptor))]
    if kind == MAP:
        return {"*": describe(program, program.element(descriptor))}
    if kind == INTERFACE:
        return "any"
    if kind == STRUCT:
        return dict(describe_fields(program, descriptor))
    return "duration" if program.type_name(descriptor).endswith(b".Duration") else SCALARS[kind]


def describe_fields(program: GoExecutable, descriptor: int) -> Iterator[tuple[str, object]]:
    """Yield the options of a struct that both a label and a file can set."""
    for name, field_type, tags in program.fields(descriptor):
        if tags.get("label") == "-" or (tags.get("file") == "-" and name.lower() not in LABEL_ONLY):
            continue
        schema = describe(program, field_type)
        if isinstance(schema, list) and "label-slice-as-struct" in tags:
            yield tags["label-slice-as-struct"], schema[0]
        elif isinstance(schema, dict) and tags.get("label") == tags.get("file") == "allowEmpty":
            yield name.lower(), {"": "bool", **schema}
        else:
            yield name.lower(), schema


def main(path: str) -> None:
    """Print the schema of the Traefik at `path`."""
    with Path(path).open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as data:
        program = GoExecutable(data)
        schema = describe(program, program.find_struct(ROOT))
    sys.stdout.write(json.dumps(schema, indent=1, sort_keys=True) + "\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
