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
from weave.nft.hooks import TableName
from weave.nft.presence import list_tables
from weave.nft.runner import strip_warnings
from weave.system.readings import THREAD_NET, read_text, run_command
from weave.system.shared_readings import read_once

_LEGACY_TABLES = {4: ("ip_tables_names", "iptables-legacy-save"), 6: ("ip6_tables_names", "ip6tables-legacy-save")}
_NFT_SAVE = {"ip": (4, "iptables-nft-save"), "ip6": (6, "ip6tables-nft-save")}


@read_once
def read_ruleset() -> FirewallRuleset:
    """Return the rules of nftables, iptables-nft and iptables-legacy."""
    try:
        listings = {table: _list_table(table) for table in list_tables() if not table.name.startswith(WEAVE_PREFIX)}
        objects = [entry for listing in listings.values() for entry in listing]
        ruleset = parse_nft_ruleset({"nftables": objects}, partial(run_command, "nft", "-a", "-s", "list", "table"))
    except ValueError as exc:
        raise EnvironmentFailure(
            f"cannot parse the output of `nft -j list table` ({exc}); install nftables 0.9.8 or newer"
        ) from exc
    for family in iptables_nft_families(ruleset):
        version, command = _NFT_SAVE[family]
        ruleset = ruleset.merge(parse_iptables_save(run_command(command, must_finish=True), version))
    is_incomplete = any(not listing and table in list_tables() for table, listing in listings.items())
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


def _list_table(table: TableName) -> list[Json]:
    """List one table; empty if nft fails.

    nft 1.0.6 cannot list several tables in one call, and `list ruleset` takes seconds for weave's sets of flows.
    """
    try:
        return _list_nft_objects(f"list table {table};")
    except ValueError:  # nft 1.0.6 corrupts its JSON at the flags of a table, so list only the contents of the table
        commands = [
            f"list {kind} {table} {body['name']};"
            for kind in ("chain", "set", "map")
            for entry in _list_nft_objects("--terse", f"list {kind}s")
            if (body := entry.get(kind)) and (body["family"], body["table"]) == (table.family, table.name)
        ]
        return [entry for command in commands for entry in _list_nft_objects(command)]


def _list_nft_objects(*arguments: str) -> list[Json]:
    return [
        entry
        for line in run_command("nft", "-j", *arguments, must_finish=True).splitlines(keepends=True)
        if strip_warnings(line)
        for entry in json.loads(line)["nftables"]
    ]
