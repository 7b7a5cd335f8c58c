"""The registry of marks is consistent, and describes the rules that weave really loads."""

import re
from collections import defaultdict
from collections.abc import Callable
from functools import cache
from itertools import permutations
from pathlib import Path

import pytest

from tests.unit.nft.rendered import HTTP_TEXTS, TEXTS
from weave.nft.hooks import BASE_CHAINS
from weave.nft.marks import ALL_BITS, FOREIGN_BITS, MARKS, PACKET_BITS, VALID, VALID_BIT, Chains, Mark, PacketMark

WEAVE = Path(__file__).resolve().parents[3] / "weave"
VPN_MARKS = (0xCA6C, *range(0x1BD00, 0x1BD23), 0x40000, 0x80000)
"""The marks of wg-quick, NetBird and Tailscale."""
each_mark = pytest.mark.parametrize("mark", MARKS, ids=lambda mark: mark.name)


def parse_chains_and_maps(script: str) -> dict[tuple[str, str], str]:
    """Return the text of each chain and map of an nft script, by table and name."""
    bodies = defaultdict[tuple[str, str], str](str)
    table = chain = ""
    for line in script.splitlines():
        match line.split():
            case ["add" | "insert", "rule" | "element" | "chain", family, name, target, *body]:
                bodies[f"{family} {name}", target] += " ".join(body) + "\n"
            case ["table", family, name, "{"]:
                table, chain = f"{family} {name}", ""
            case ["chain", name, *_]:
                chain = name
                bodies[table, chain] += "\n"
            case _:
                bodies[table, chain] += line + "\n"
    return dict(bodies)


@cache
def rules_by_base_chain() -> dict[tuple[str, str], str]:
    """Return the rules that each base chain of a rendered table can reach. Fail if such a chain is not rendered."""
    bodies = parse_chains_and_maps("\n".join([*TEXTS.values(), *HTTP_TEXTS]))
    tables = {table for table, _ in bodies}

    def expand(table: str, name: str) -> str:
        assert (table, name) in bodies
        targets = set(re.findall(r"(?:jump |goto |vmap @)([\w-]+)", bodies[table, name]))
        return bodies[table, name] + "".join(expand(table, target) for target in targets if (table, target) in bodies)

    return {
        (table, name): expand(table, name if (table, name) in bodies else f"{name}0")  # chains at ports have a number
        for table, name in ((str(chain.table), chain.name) for chains in BASE_CHAINS.values() for chain in chains)
        if table in tables
    }


def find_numbers(pattern: str, rules: str) -> list[tuple[int, ...]]:
    """Return the numbers that stand for `N` in each match. An omitted mask has all bits."""
    matches = re.finditer(pattern.replace("N", r"(0x[0-9a-f]+|0)\b"), rules)
    return [tuple(int(number, 16) for number in match.groups(hex(ALL_BITS))) for match in matches]


def names(mark: Mark, value: int) -> bool:
    """Return whether a rule's operand is the mark, or a combination of flags that includes the mark."""
    return value == mark.value if mark is VALID else value & mark.mask in mark.values


def sets(mark: Mark, rules: str) -> bool:
    kept = "" if mark.mask == ALL_BITS else rf"{mark.expression} (?:& \w+ )?\| "
    return any(names(mark, value) for [value] in find_numbers(f"{mark.expression} set {kept}N", rules))


def reads(mark: Mark, rules: str) -> bool:
    return any(
        value and (mask == ALL_BITS) == (mark.mask == ALL_BITS) and names(mark, value)
        for mask, value in find_numbers(f"{mark.expression} (?:& N )?[=!]= N", rules)
    )


def clears(mark: Mark, rules: str) -> bool:
    if mark is VALID:
        masks = find_numbers("meta mark set meta mark & N", rules)
        return "meta mark set 0 " in rules or any(not mask & VALID_BIT for [mask] in masks)
    return isinstance(mark, PacketMark) and f"{mark.clear()}\n" in rules and reads(mark, rules)


def rendered_chains(uses: Callable[[Mark, str], bool], mark: Mark) -> set[tuple[str, str]]:
    return {chain for chain, rules in rules_by_base_chain().items() if uses(mark, rules)}


def flatten(chains: Chains) -> set[tuple[str, str]]:
    return {(str(table), chain) for table, of_table in chains.items() for chain in of_table}


@each_mark
def test_the_registry_names_the_chains_that_use_a_mark(mark: Mark) -> None:
    assert rendered_chains(sets, mark) == flatten(mark.set_by)
    assert rendered_chains(reads, mark) == flatten(mark.read_by)
    assert rendered_chains(clears, mark) == flatten(mark.cleared_by)


@each_mark
def test_a_mark_avoids_the_bits_of_other_programs(mark: Mark) -> None:
    assert [name for name, bits in FOREIGN_BITS.items() for value in mark.values if value & bits] == []
    assert all(value & mark.mask == value for value in mark.values)
    assert mark.mask == ALL_BITS or not mark.mask & ~PACKET_BITS


def test_no_mark_matches_another() -> None:
    for mark, other in permutations(MARKS, 2):
        if mark.kind == other.kind and mark is not VALID:
            assert not [value for value in other.values if value & mark.mask in mark.values], (mark.name, other.name)


def test_no_chain_matches_the_packet_mark_of_a_vpn() -> None:
    matching = {
        chain
        for chain, rules in rules_by_base_chain().items()
        for mask, value in find_numbers("meta mark (?:& N )?[=!]= N", rules)
        if any(foreign & mask == value for foreign in VPN_MARKS)
    }
    assert matching == set()


@pytest.mark.slow
def test_no_ruleset_uses_a_mark_without_the_registry() -> None:
    pattern = re.compile(r"\b(meta|ct) mark (?!set 0\b)")
    sources = (path for path in WEAVE.rglob("*.py") if "diagnosis" not in path.parts)  # it parses foreign rules
    assert {path.name for path in sources if pattern.search(path.read_text())} == {"marks.py", "mark_boundary.py"}
