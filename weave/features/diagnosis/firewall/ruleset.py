"""Parse the output of `nft -j list ruleset` into chains of rules. No I/O.

Rules stay in the JSON format of nft. `iptables_save` converts iptables rules to the same format.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from weave.errors import EnvironmentFailure

Json = Any
"""A value from nft's JSON. The code that uses the value validates it."""
Place = tuple[str, str, str]
"""The key of an nftables object: family, table and name."""
LEGACY = " (legacy)"
"""The suffix that distinguishes iptables-legacy tables from nftables tables of the same name."""
WEAVE_PREFIX = "weave"
"""The name prefix of weave's tables. They are skipped, because their drops are intended and have separate findings."""
IPTABLES_COMMANDS = {"ip": "iptables", "ip6": "ip6tables"}
IPTABLES_TABLES = {"raw": -300, "mangle": -150, "filter": 0, "security": 50}
"""The filtering tables of iptables, with their priorities."""
UNKNOWN_MATCH: Json = {"xt": {"type": "match", "name": "unknown"}}
"""Stands for an iptables extension that cannot be evaluated. nft 0.9.8 lists every extension as null."""


@dataclass(frozen=True, slots=True)
class ListedChain:
    """An nftables or iptables chain. A base chain also has a hook."""

    family: str
    table: str
    name: str
    rules: tuple[Sequence[Json], ...] = ()
    hook: str = ""
    priority: int = 0
    policy: str = "accept"
    device: str = ""
    """The interface to which a netdev chain is attached."""
    command: str = ""
    """The iptables command that manages the chain; empty if nft manages it."""

    @property
    def title(self) -> str:
        """Return the name of the chain for messages."""
        return f"chain {self.name} ({self.command or self.family} {self.table.removesuffix(LEGACY)})"


@dataclass(frozen=True, slots=True)
class ListedRuleset:
    """All chains of a network namespace."""

    chains: Mapping[Place, ListedChain] = field(default_factory=dict)
    sets: Mapping[Place, Sequence[Json]] = field(default_factory=dict)

    def base_chains(self, families: Iterable[str], hook: str) -> list[ListedChain]:
        """Return the chains at a hook, in the order in which the kernel calls them."""
        found = [chain for chain in self.chains.values() if chain.hook == hook and chain.family in families]
        return sorted(found, key=lambda chain: chain.priority)

    def merged(self, others: "ListedRuleset") -> "ListedRuleset":
        """Return the union of both rulesets. A chain in `others` replaces a chain with the same name."""
        return ListedRuleset({**self.chains, **others.chains}, {**self.sets, **others.sets})


def read_nft(listing: Json) -> ListedRuleset:
    """Parse the output of `nft -j list ruleset`, skipping weave's tables."""
    try:
        items = [item for item in listing["nftables"] if not _is_weave_table(item)]
        rules: dict[Place, list[Sequence[Json]]] = {}
        for rule in _objects(items, "rule"):
            rules.setdefault((rule["family"], rule["table"], rule["chain"]), []).append(
                [UNKNOWN_MATCH if part == {"xt": None} else part for part in rule["expr"]])
        chains = {_place(chain): _chain(chain, rules.get(_place(chain), ())) for chain in _objects(items, "chain")}
        sets = {_place(found): found.get("elem", ()) for kind in ("set", "map") for found in _objects(items, kind)}
    except (KeyError, TypeError, AttributeError) as exc:
        raise EnvironmentFailure("cannot parse the ruleset that nft lists; install nftables 0.9.8 or newer") from exc
    return ListedRuleset(chains, sets)


def uses_extensions(ruleset: ListedRuleset) -> list[str]:
    """Return the address families whose rules use iptables match extensions, which nft cannot list."""
    return sorted({chain.family for chain in ruleset.chains.values() for rule in chain.rules for part in rule
                   if part.get("xt", {}).get("type") == "match" and part["xt"].get("name") != "comment"})


def _is_weave_table(item: Json) -> bool:
    return any(str(found.get("table", found.get("name"))).startswith(WEAVE_PREFIX) for found in item.values())


def _objects(items: Sequence[Json], kind: str) -> list[Json]:
    return [item[kind] for item in items if kind in item]


def _place(item: Json) -> Place:
    return item["family"], item["table"], item["name"]


def _chain(chain: Json, rules: Iterable[Sequence[Json]]) -> ListedChain:
    command = IPTABLES_COMMANDS.get(chain["family"], "") if chain["table"] in IPTABLES_TABLES else ""
    return ListedChain(*_place(chain), tuple(rules), chain.get("hook", "") if chain.get("type") == "filter" else "",
                       chain.get("prio", 0), chain.get("policy", "accept"), str(chain.get("dev", "")), command)
