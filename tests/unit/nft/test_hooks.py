"""One module lists all of weave's tables and chains; code and documentation derive from it."""

import re
from pathlib import Path

import pytest

from weave.nft.hooks import (
    BASE_CHAINS,
    GUARD,
    NAT,
    PORTS,
    TableOwner,
    hook_declaration,
    lookup_base_chain,
    tables_owned_by,
)

ROOT = Path(__file__).resolve().parents[3]


def test_chains_are_listed_in_the_order_in_which_the_kernel_calls_them() -> None:
    for hook, places in BASE_CHAINS.items():
        priorities = [place.priority for place in places]
        assert priorities == sorted(priorities), hook
        assert {place.table.family for place in places} == {hook.split()[0]}


def test_a_chain_declares_its_hook_and_priority() -> None:
    assert hook_declaration(GUARD, "untracked") == "type filter hook prerouting priority -300; policy accept;"
    assert lookup_base_chain(NAT, "keep_source")[1].priority < lookup_base_chain(NAT, "source_nat")[1].priority, (
        "the first SNAT wins"
    )
    with pytest.raises(KeyError):
        hook_declaration(PORTS, "unknown")


@pytest.mark.slow
def test_no_other_module_chooses_a_hook_or_names_a_table() -> None:
    exempt = {
        "nft/hooks.py",
        "lab/kernel.py",  # the lab's switch
        "install/kernel.py",  # trial rules that test the kernel's features
        "api/monitoring/metrics.py",  # the metric weave_links
    }
    names = (f'"{table.name}"' for table in tables_owned_by(*TableOwner) if "_" in table.name)
    pattern = re.compile("|".join([r"type \S+ hook \w+ priority", *names]))
    matching = [path for path in (ROOT / "weave").rglob("*.py") if pattern.search(path.read_text())]
    assert {str(path.relative_to(ROOT / "weave")) for path in matching} == exempt


@pytest.mark.slow
def test_every_table_is_named_in_places() -> None:
    """`weave reset` removes only these."""
    known = {str(table) for table in tables_owned_by(*TableOwner)} | {
        "inet weave-npc-try"
    }  # checked by `nft -c`, never created
    written = re.compile(r"""\btable (\w+ weave[\w-]*)|TableName\("(\w+)", "([\w-]+)""")
    sources = [path for path in (ROOT / "weave").rglob("*.py") if path.parent.name not in ("lab", "nft")]
    found = {text or f"{family} {name}" for path in sources for text, family, name in written.findall(path.read_text())}
    assert "inet weave" in found
    assert found - known == set()


def test_the_reference_lists_every_table() -> None:
    reference = (ROOT / "docs" / "reference" / "ports-and-files.md").read_text()
    assert [str(table) for table in tables_owned_by(*TableOwner) if f"`{table}`" not in reference] == []
