"""Read the firewall rules of other programs in the network namespace of the calling thread. Blocking."""

import json
from collections.abc import Collection
from dataclasses import replace
from functools import partial

from weave.errors import EnvironmentFailure
from weave.nft.foreign.ruleset import (
    WEAVE_PREFIX,
    FirewallRuleset,
    Json,
    iptables_nft_families,
    parse_iptables_save,
    parse_nft_ruleset,
)
from weave.nft.presence import list_tables
from weave.nft.runner import strip_warnings
from weave.system.readings import THREAD_NET, read_text, run_command

_LEGACY_TABLES = {4: ("ip_tables_names", "iptables-legacy-save"), 6: ("ip6_tables_names", "ip6tables-legacy-save")}
_NFT_SAVE = {"ip": (4, "iptables-nft-save"), "ip6": (6, "ip6tables-nft-save")}


def read_ruleset() -> FirewallRuleset:
    """Return the rules of nftables, iptables-nft and iptables-legacy."""
    tables = [f"list table {table};" for table in list_tables() if not table.name.startswith(WEAVE_PREFIX)]
    try:
        objects = _list_non_weave_nft_tables(tables)
        ruleset = parse_nft_ruleset({"nftables": objects}, partial(run_command, "nft", "-a", "-s", "list", "table"))
    except ValueError as exc:
        raise EnvironmentFailure(
            f"cannot parse the output of `nft -j list ruleset` ({exc}); install nftables 0.9.8 or newer"
        ) from exc
    for family in iptables_nft_families(ruleset):
        version, command = _NFT_SAVE[family]
        ruleset = ruleset.merge(parse_iptables_save(run_command(command, must_finish=True), version))
    is_incomplete = bool(tables) and not objects
    for version, (names, command) in _LEGACY_TABLES.items():
        if read_text(THREAD_NET / names):
            saved = run_command(command, must_finish=True)
            is_incomplete |= not saved
            ruleset = ruleset.merge(parse_iptables_save(saved, version, legacy=True))
    return replace(ruleset, bound_queues=_read_bound_queues(), is_incomplete=is_incomplete)


def read_snat_ruleset() -> FirewallRuleset:
    """Return the rules for the evaluation of SNAT. nft before 1.0.6 lists no targets in the NAT of iptables-nft."""
    ruleset = read_ruleset()
    chains = dict(ruleset.chains)
    for family, (version, command) in _NFT_SAVE.items():
        if (family, "nat", "POSTROUTING") in chains:
            saved = run_command(command, "-t", "nat", must_finish=True)
            chains |= parse_iptables_save(saved, version, with_nat=True).chains
    return replace(ruleset, chains=chains)


def has_filter_tables(versions: Collection[int] = (4, 6)) -> bool:
    """Return whether another program has a table that can filter these IP versions. This starts no process."""
    families = {"inet", *(family for family, (version, _) in _NFT_SAVE.items() if version in versions)}
    names = [table.name for table in list_tables() if table.family in families]
    names += [name for version in versions for name in read_text(THREAD_NET / _LEGACY_TABLES[version][0]).split()]
    return any(name != "nat" and not name.startswith(WEAVE_PREFIX) for name in names)


def _read_bound_queues() -> frozenset[int] | None:
    """Return the NFQUEUE numbers on which a process listens; None if they cannot be read."""
    try:
        listing = (THREAD_NET / "netfilter/nfnetlink_queue").read_text()
    except FileNotFoundError:  # the first listener loads the module
        return frozenset()
    except OSError:
        return None
    return frozenset(int(line.split()[0]) for line in listing.splitlines())


def _list_non_weave_nft_tables(tables: list[str]) -> list[Json]:
    """List the tables of other programs. weave's own tables are large, and are not evaluated."""
    try:  # the first command fails if a table has just been removed, and in nft 1.0.6 for more than one table
        return _list_nft_objects(*tables) or _list_nft_objects("list ruleset") if tables else []
    except ValueError:  # nft 1.0.6 corrupts its JSON at the flags of a table, so list only the contents of the tables
        commands = [
            f"list {kind} {body['family']} {body['table']} {body['name']};"
            for kind in ("chain", "set", "map")
            for entry in _list_nft_objects(f"list {kind}s")
            if (body := entry.get(kind))
        ]
        return _list_nft_objects(*commands) if commands else []


def _list_nft_objects(*commands: str) -> list[Json]:
    return [
        entry
        for line in run_command("nft", "-j", *commands, must_finish=True).splitlines(keepends=True)
        if strip_warnings(line)
        for entry in json.loads(line)["nftables"]
    ]
