"""Describe the desired state of an nftables table, and generate the nft transaction that applies it. No I/O.

The *structure* of a table is its set definitions, chains and rules. Every loaded table has one more chain, `revision`,
whose comment is a digest of the structure. A new router process uses the digest to recognise a table that it can keep.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from hashlib import blake2s
from ipaddress import collapse_addresses

from weave.model.addresses import IPAddress, IPNetwork
from weave.nft.hooks import TableName, hook_declaration

REVISION = "revision"
IP = {4: "ip", 6: "ip6"}
"""The keyword of nft for the header of each IP version."""
MASQUERADE = "masquerade fully-random"
"""Without the flag, conntrack may assign the same port to two packets that are sent at the same time, and drop the
second. This happens to DNS queries for A and AAAA, and the resolver then waits 5 s."""
HASH_KEY = "typeof ct id"
"""The type of a set key that is a hash. `ct id` stands for any big-endian integer: nft 0.9.8 swaps the bytes of a
host-endian key when a reload copies it."""


class SetUpdateMethod(Enum):
    """How a set's elements are updated after the table is loaded: by nft, by netlink, or by the kernel."""

    DECLARED = auto()
    """`ManagedTable` updates the elements from the difference between two descriptions."""
    NETLINK = auto()
    """The owner calls `ManagedTable.update_elements`. A load or repair uses the described elements."""
    DYNAMIC = auto()
    """Rules or the owner update the elements, which survive a restart and are copied when the table is replaced."""


@dataclass(frozen=True, slots=True)
class NftSet:
    """A named set or map."""

    name: str
    type_and_flags: str
    """For example `type ipv4_addr; flags interval;`. A type with ` : ` makes a map."""
    elements: frozenset[str] = frozenset()
    """For example `10.0.0.1`, or `10.0.0.1 : 02:00:00:00:00:01` in a map."""
    update_method: SetUpdateMethod = SetUpdateMethod.DECLARED

    @property
    def nft_keyword(self) -> str:
        """Return nft's keyword for this object: `set` or `map`."""
        return "map" if " : " in self.type_and_flags else "set"

    @property
    def has_intervals(self) -> bool:
        """Return whether the set has the `interval` flag, so that the kernel stores each element as two bounds."""
        return "interval" in self.type_and_flags


@dataclass(frozen=True, slots=True)
class Chain:
    """A chain. Each item of `rules` is exactly one rule."""

    name: str
    rules: Sequence[str]
    hook: str = ""
    """Empty for a regular chain; see `base_chain`."""


@dataclass(frozen=True, slots=True)
class Table:
    """The desired state of one table."""

    name: TableName
    sets: Sequence[NftSet]
    chains: Sequence[Chain]

    @property
    def text_without_elements(self) -> str:
        """Return the set definitions and the chains."""
        lines = [f"{nft_set.nft_keyword} {nft_set.name} {{ {nft_set.type_and_flags} }}" for nft_set in self.sets]
        for chain in self.chains:
            lines += [f"chain {chain.name} {{ {chain.hook}", *chain.rules, "}"]
        return "\n".join(lines)

    @property
    def digest(self) -> str:
        """Return a hash of the set definitions and the chains."""
        return blake2s(self.text_without_elements.encode(), digest_size=8).hexdigest()


@dataclass(frozen=True, slots=True)
class TableSchema:
    """The chains, sets and rule counts of a table in the kernel."""

    set_names: frozenset[str] = frozenset()
    rule_counts: Mapping[str, int] = field(default_factory=dict)
    """The number of rules in each chain that has rules."""
    structure_digest: str = ""
    """The comment in the chain `revision`."""

    def matches(self, table: Table) -> bool:
        """Return whether the kernel's table has the set names, the rule count per chain and the digest of `table`."""
        counts = {chain.name: len(chain.rules) for chain in table.chains if chain.rules} | {REVISION: 1}
        return self == TableSchema(frozenset(nft_set.name for nft_set in table.sets), counts, table.digest)


def base_chain(table: TableName, name: str, rules: Iterable[str], devices: Sequence[str] = ()) -> Chain:
    """Return a chain with the hook and priority that `weave.nft.hooks` assigns to it."""
    return Chain(name, tuple(rules), hook_declaration(table, name, devices))


def commented_rule(text: str, comment: str) -> str:
    """Return a rule with a comment, which `nft list ruleset` shows to the operator."""
    return f'{text} comment "{comment}"'


def address_sets(name: str, addresses: Iterable[IPAddress]) -> list[NftSet]:
    """Split `addresses` by IP version into two nftables sets, named `<name>4` and `<name>6`."""
    members = list(addresses)
    return [
        NftSet(
            f"{name}{version}",
            f"type ipv{version}_addr;",
            frozenset(str(address) for address in members if address.version == version),
        )
        for version in IP
    ]


def anonymous_set(networks: Iterable[IPNetwork], version: int) -> str:
    """Return the networks of one IP version as an anonymous set; empty if there are none."""
    merged = collapse_addresses(network for network in networks if network.version == version)  # type: ignore[type-var]
    return f"{{ {listed} }}" if (listed := ", ".join(map(str, merged))) else ""


def table_deletion_script(name: TableName) -> str:
    """Return the commands that delete a table, whether or not it exists."""
    return f"table {name}\ndelete table {name}\n"


def table_replacement_script(table: Table) -> str:
    """Return the commands that create a table, in place of any table with the same name."""
    return (
        f"{table_deletion_script(table.name)}table {table.name} {{\n{table.text_without_elements}\n"
        f'chain {REVISION} {{ accept comment "{table.digest}"; }}\n}}\n'
        + "".join(element_command("add", table.name, nft_set.name, nft_set.elements) for nft_set in table.sets)
    )


def element_replacement_script(table: Table) -> str:
    """Return the commands that replace the kernel's set elements with those in `table`, except in dynamic sets."""
    return "".join(
        _set_replacement_script(table.name, nft_set)
        for nft_set in table.sets
        if nft_set.update_method is not SetUpdateMethod.DYNAMIC
    )


def element_diff_script(loaded: Table, desired: Table) -> str:
    """Return the nft commands that update the set elements of `loaded` to match `desired`.

    Only sets in the mode `UpdateMethod.DECLARED` are updated. Both tables must have the same set definitions and
    chains.
    """
    commands = []
    for old, new in zip(loaded.sets, desired.sets, strict=True):
        if new.update_method is not SetUpdateMethod.DECLARED or old.elements == new.elements:
            continue
        if new.has_intervals:  # nft 1.0 cannot delete an interval and add an overlapping one in one transaction
            commands.append(_set_replacement_script(desired.name, new))
            continue
        keys = [element.partition(" : ")[0] for element in old.elements - new.elements]
        commands += [
            element_command("delete", desired.name, new.name, keys),
            element_command("add", desired.name, new.name, new.elements - old.elements),
        ]
    return "".join(commands)


def existing_dynamic_sets(table: Table, actual: TableSchema) -> Iterator[NftSet]:
    """Yield each dynamic set of `table` that exists in the kernel, so that a reload can copy its elements."""
    for nft_set in table.sets:
        if nft_set.update_method is SetUpdateMethod.DYNAMIC and nft_set.name in actual.set_names:
            yield nft_set


def parse_elements(listing: str) -> list[str]:
    """Return the elements in the output of `nft list set`, each with its counter and its remaining lifetime."""
    elements = listing.partition("elements = {")[2].partition("}")[0]
    return [" ".join(element.split()) for element in elements.split(",") if element.strip()]


def listing_has_desired_elements(listing: str, table: Table) -> bool:
    """Return whether the output of `nft list table` shows exactly the set elements of `table`.

    Elements are compared as text, so two notations of one value count as different.
    """
    sections = {section.partition(" ")[0]: section for section in re.split(r"\n\t(?:set|map|chain) ", listing)}
    return all(nft_set.elements == set(parse_elements(sections.get(nft_set.name, ""))) for nft_set in table.sets)


def element_command(verb: str, table: TableName, name: str, elements: Iterable[str]) -> str:
    """Return the command that adds or deletes elements; empty if there are none."""
    listed = ", ".join(sorted(elements))
    return f"{verb} element {table} {name} {{ {listed} }}\n" if listed else ""


def _set_replacement_script(table: TableName, nft_set: NftSet) -> str:
    return f"flush {nft_set.nft_keyword} {table} {nft_set.name}\n" + element_command(
        "add", table, nft_set.name, nft_set.elements
    )
