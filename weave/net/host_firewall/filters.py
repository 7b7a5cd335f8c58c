"""A common interface for reading and changing nftables and iptables-legacy filter tables."""

import ctypes
import os
import shutil
import socket
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from weave.errors import EnvironmentFailure
from weave.net.host.namespace import run_in_netns
from weave.net.host_firewall import iptables, nftables
from weave.net.host_firewall.rules import Edit, FilterTable, ReplaceChainRules
from weave.nft import runner as nft
from weave.nft.hooks import TableName
from weave.system.commands import first_line, run_program

LOCK_WAIT_S = 5
"""How long a change waits for another program that is changing the same table."""
ADVICE = "install it (Debian: apt install iptables)"
IPT_SO_GET_INFO = 64
"""For both versions of IP. Source: linux/netfilter_ipv4/ip_tables.h, linux/netfilter_ipv6/ip6_tables.h."""
INFO_BYTES = 84
"""struct ipt_getinfo: a name of 32 bytes, then where the chains begin, how many rules there are and their size."""
_libc = ctypes.CDLL(None)


class _LegacySockopt(NamedTuple):
    """The socket option and the file that describe the iptables-legacy tables of one IP version."""

    family: socket.AddressFamily
    sockopt_level: int
    table_names_file: str
    """The file that lists the tables in use."""


_LEGACY = {
    4: _LegacySockopt(socket.AF_INET, socket.IPPROTO_IP, "ip_tables_names"),
    6: _LegacySockopt(socket.AF_INET6, socket.IPPROTO_IPV6, "ip6_tables_names"),
}


_PROGRAMS = {4: "iptables", 6: "ip6tables"}


class HostFilterBackend(Protocol):
    """A firewall table that may drop forwarded packets."""

    @property
    def ip_versions(self) -> Sequence[int]:
        """Return the IP versions that this table filters."""

    async def read(self) -> FilterTable:
        """Read the contents of the table."""

    async def apply_edits(self, edits: Sequence[Edit]) -> None:
        """Apply rule edits atomically."""


@dataclass(frozen=True, slots=True)
class NftFilter:
    """A table of nftables."""

    table_name: TableName
    netns_fd: int | None
    is_iptables_nft: bool

    def __str__(self) -> str:
        return f"nftables {self.table_name}"

    @property
    def ip_versions(self) -> Sequence[int]:
        """Return the IP versions that this table filters."""
        return nftables.VERSIONS[self.table_name.family]

    async def read(self) -> FilterTable:
        """Read the table; a missing table counts as empty."""
        return nftables.parse_filter_table(await nft.list_table_json(self.table_name, self.netns_fd) or {})

    async def apply_edits(self, edits: Sequence[Edit]) -> None:
        """Apply rule edits, with `iptables-restore` for iptables-nft tables and with `nft` for all other tables.

        The jumps to weave's chains are always added with `nft`. It positions a rule by handle, which stays correct even
        if another program inserts rules concurrently.
        """
        program = f"{_PROGRAMS[self.ip_versions[0]]}-nft"
        if self.is_iptables_nft and shutil.which(
            f"{program}-restore"
        ):  # without iptables, nothing misreads nft's rules
            fills = [edit for edit in edits if isinstance(edit, ReplaceChainRules)]
            edits = [edit for edit in edits if not isinstance(edit, ReplaceChainRules)]
            if fills:
                await restore_iptables(program, iptables.build_restore_input(fills), self.netns_fd)
        error = (
            await nft.try_json_commands(nftables.edits_to_commands(self.table_name, edits), self.netns_fd)
            if edits
            else ""
        )
        if error:
            raise EnvironmentFailure(f"cannot change the nftables table {self.table_name}: {error}")


@dataclass(frozen=True, slots=True)
class IptablesLegacyFilter:
    """The iptables-legacy filter table of one IP version."""

    ip_version: int
    netns_fd: int | None

    def __str__(self) -> str:
        return f"{self._program} {iptables.TABLE}"

    @property
    def _program(self) -> str:
        return f"{_PROGRAMS[self.ip_version]}-legacy"

    @property
    def ip_versions(self) -> Sequence[int]:
        """Return the IP version that this table filters."""
        return (self.ip_version,)

    async def read(self) -> FilterTable:
        """Read the contents of the table."""
        return iptables.parse_filter_table(
            await run_iptables([f"{self._program}-save", "-t", iptables.TABLE], "", self.netns_fd)
        )

    async def apply_edits(self, edits: Sequence[Edit]) -> None:
        """Apply rule edits atomically."""
        await restore_iptables(self._program, iptables.build_restore_input(edits), self.netns_fd)


async def restore_iptables(program: str, script: str, namespace: int | None) -> None:
    """Apply a script atomically with `iptables-restore --noflush`."""
    await run_iptables([f"{program}-restore", "--noflush", f"--wait={LOCK_WAIT_S}"], script, namespace)


async def run_iptables(command: Sequence[str], stdin: str, namespace: int | None) -> str:
    """Run a program of iptables, and return its output."""
    done = await run_program(command, stdin.encode(), namespace, ADVICE)
    if done.returncode:
        raise EnvironmentFailure(f"`{' '.join(command)}` failed: {first_line(done.stderr)}")
    return done.stdout.decode(errors="replace")


def iptables_legacy_fingerprints(namespace: int | None) -> Mapping[int, bytes]:
    """Return a fingerprint of each iptables-legacy filter table. Most rule changes alter the fingerprint.

    The kernel sends no notifications for these tables. An unused table is not read, because that would create it.
    """
    return run_in_netns(
        namespace,
        lambda: {
            version: _read_legacy_table_info(version)
            for version in _LEGACY
            if has_legacy_table(version, iptables.TABLE)
        },
    )


def has_legacy_table(version: int, table: str) -> bool:
    """Return whether a table of iptables-legacy is in use in the calling thread's network namespace."""
    try:  # called every few seconds, so without the cost of `Path` and a file object
        descriptor = os.open(f"/proc/thread-self/net/{_LEGACY[version].table_names_file}", os.O_RDONLY | os.O_CLOEXEC)
    except OSError:  # the kernel does not support these tables
        return False
    try:
        return table.encode() in os.read(descriptor, 4096).split()
    finally:
        os.close(descriptor)


def _read_legacy_table_info(version: int) -> bytes:
    """Return the kernel's summary (IPT_SO_GET_INFO) of the iptables-legacy filter table; empty on failure."""
    info = ctypes.create_string_buffer(iptables.TABLE.encode(), INFO_BYTES)
    size = ctypes.c_uint(INFO_BYTES)
    try:
        with socket.socket(_LEGACY[version].family, socket.SOCK_RAW, socket.IPPROTO_RAW) as raw:
            failed = _libc.getsockopt(
                raw.fileno(), _LEGACY[version].sockopt_level, IPT_SO_GET_INFO, info, ctypes.byref(size)
            )
    except OSError:  # no descriptor is left, for example
        return b""
    return b"" if failed else info.raw
