"""Run `nft`, to list and change tables. `weave.netlink.netfilter.nftables` changes single elements faster.

Each change is one transaction. If the kernel rejects it, nothing changes.
"""

import json
import re
import shutil
from collections.abc import Callable, Iterable, Mapping, Sequence
from subprocess import CompletedProcess
from typing import Any, cast

from weave.errors import EnvironmentFailure
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import NETLINK_NETFILTER
from weave.nft import header_rewrites
from weave.nft.hooks import TableName
from weave.nft.presence import FAMILIES, has_table
from weave.system.commands import first_line, run_program

ADVICE = "install it (Debian: apt install nftables)"

Json = Mapping[str, object]


def require_nft(purpose: str, *, elsewhere: bool = False) -> None:
    """Raise `EnvironmentFailure` if `nft` is not installed; the message says that weave needs it to `purpose`.

    Set `elsewhere` if `nft` will run in another network namespace; `nsenter` must then be installed too.
    """
    for program in ("nft", "nsenter") if elsewhere else ("nft",):
        if shutil.which(program) is None:
            raise EnvironmentFailure(
                f"{program} is not installed; weave needs it to {purpose}; "
                f"{ADVICE if program == 'nft' else 'install util-linux'}"
            )


async def try_json_commands(commands: Sequence[Json], namespace: int | None) -> str:
    """Run JSON commands as one transaction; return nft's error, or an empty string on success."""
    result = await _run_nft(["-j", "-f", "-"], json.dumps({"nftables": commands}).encode(), namespace)
    return first_line(result.stderr) if result.returncode else ""


async def load(
    text: str,
    namespace: int | None,
    purpose: str,
    advice: str,
    *,
    deadline_s: float | None = None,
    on_started: Callable[[int], None] = lambda _: None,
) -> None:
    """Run a transaction in nft's syntax atomically. `purpose` and `advice` are parts of the error message.

    `on_started` is called with the process id of `nft`.
    """
    result = await _run_nft(["-f", "-"], text.encode(), namespace, deadline_s, on_started)
    if result.returncode:
        if b"Operation not permitted" in result.stderr and not header_rewrites.can_rewrite_headers(namespace):
            # nft's message has a line number, so each change of the table would be logged as a new error
            raise EnvironmentFailure(f"cannot {purpose}: {header_rewrites.ADVICE}")
        raise EnvironmentFailure(f"cannot {purpose}: {first_line(result.stderr)}; {advice}")


async def passes_dry_run(text: str, namespace: int | None = None) -> bool:
    """Return whether the kernel would accept a transaction, without running it."""
    try:
        return (await _run_nft(["-c", "-f", "-"], text.encode(), namespace)).returncode == 0
    except EnvironmentFailure:
        return False


async def remove(tables: Iterable[TableName], on_started: Callable[[int], None] = lambda _: None) -> None:
    """Remove tables. Ignore missing ones. `on_started` is called with the process id of `nft`."""
    # `add` makes `delete` succeed if the table is missing after all, because netlink failed or the table has just gone.
    lines = [f"add table {table}\ndelete table {table}\n" for table in tables if not _is_table_missing(table, None)]
    if lines:
        await load("".join(lines), None, "delete weave's nftables tables", "try again", on_started=on_started)


async def run_nft_list(arguments: Sequence[str], namespace: int | None) -> str:
    """Return the output of `nft list` with numeric protocols, so that /etc/protocols is not needed."""
    result = await _run_nft(["-n", "list", *arguments], b"", namespace)
    if result.returncode:
        raise EnvironmentFailure(f"cannot list the nftables {' '.join(arguments)}: {first_line(result.stderr)}")
    return result.stdout.decode(errors="replace")


async def version() -> str:
    """Return the output of `nft --version`."""
    result = await _run_nft(["--version"], b"", None)
    return result.stdout.decode(errors="replace").strip()


async def list_table_json(table: TableName, namespace: int | None) -> Mapping[str, object] | None:
    """Return the output of `nft -j list table`; None if the table does not exist."""
    return (
        None
        if _is_table_missing(table, namespace)
        else await _list_json(["table", table.family, table.name], namespace)
    )


async def list_table_terse_json(table: TableName) -> Mapping[str, object] | None:
    """Return the output of `nft -j list table`, without the elements of sets and maps."""
    return await _list_json(["table", table.family, table.name], None, "-t")


async def list_chain_json(table: TableName, chain: str, namespace: int | None) -> Mapping[str, object] | None:
    """Return the output of `nft -j list chain`; None if the chain does not exist."""
    if _is_table_missing(table, namespace):
        return None
    return await _list_json(["chain", table.family, table.name, chain], namespace)


async def read_packet_counters(table: TableName) -> Mapping[str, int]:
    """Return the packet count of each named counter in a table; empty if the table does not exist."""
    listing = await _list_json(["counters", "table", table.family, table.name], None) or {}
    try:
        return {
            str(entry["counter"]["name"]): int(entry["counter"]["packets"])
            for entry in cast(Any, listing.get("nftables", []))
            if "counter" in entry
        }
    except (KeyError, TypeError, ValueError) as exc:
        raise EnvironmentFailure(f"cannot read the counters of the nftables table {table}: {exc!r}; {ADVICE}") from exc


async def list_chains_json(namespace: int | None) -> Mapping[str, object]:
    """Return the output of `nft -j list chains`: all chains of all tables, without their rules."""
    return await _list_json(["chains"], namespace) or {}


def strip_warnings(listing: str) -> str:
    """Extract the JSON from `nft -j` output, skipping the warning lines that old nft versions print first."""
    return re.sub(r"\A(warning: .*\n)+", "", listing)


def _is_table_missing(table: TableName, namespace: int | None) -> bool:
    """Return True if netlink shows that a table does not exist. That check is a hundred times faster than `nft`."""
    if namespace is not None or table.family not in FAMILIES:
        return False
    try:
        with Netlink(NETLINK_NETFILTER) as netlink:
            return not has_table(netlink, table)
    except NetlinkFailure:
        return False


async def _list_json(arguments: Sequence[str], namespace: int | None, *options: str) -> Mapping[str, object] | None:
    result = await _run_nft([*options, "-j", "list", *arguments], b"", namespace)
    if result.returncode:
        if b"No such file or directory" in result.stderr:
            return None
        raise EnvironmentFailure(f"cannot list the nftables {' '.join(arguments)}: {first_line(result.stderr)}")
    try:
        listing = json.loads(strip_warnings(result.stdout.decode(errors="replace")))
    except json.JSONDecodeError as exc:
        raise EnvironmentFailure(f"cannot parse the output of nft ({exc}); install nftables 0.9.8 or newer") from exc
    return listing if isinstance(listing, dict) else {}


async def _run_nft(
    arguments: Sequence[str],
    stdin: bytes,
    namespace: int | None,
    deadline_s: float | None = None,
    on_started: Callable[[int], None] = lambda _: None,
) -> CompletedProcess[bytes]:
    return await run_program(["nft", *arguments], stdin, namespace, ADVICE, deadline_s, on_started)
