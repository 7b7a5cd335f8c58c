"""Resolve the DNS names of `--to` with the host's resolver, and again at a fixed interval.

A name that does not exist loses its addresses. While the resolver fails, a name keeps them, also across a restart of
the router: a runtime copy has the last answers.
"""

import socket
from collections.abc import Callable, Collection
from pathlib import Path

import trio

from weave.controllers.runtime_table import RuntimeDirectory, RuntimeTable
from weave.model.addresses import IPAddress, ip_address
from weave.system.reconciler import Reconciler
from weave.traffic.via.state import Resolution

INTERVAL_S = 15.0
"""`getaddrinfo` returns no TTL."""
TIMEOUT_S = 6.0
"""Lets the C library try its second name server, which it does after 5 s."""


class TargetResolver:
    """Keeps the addresses of a set of DNS names up to date."""

    def __init__(self, control_socket: Path, on_changed: Callable[[], None]) -> None:
        self._copies = RuntimeTable[tuple[str, tuple[IPAddress, ...]]](
            control_socket, RuntimeDirectory.TABLES, "via-names", encode=_encode_answer, decode=_decode_answer
        )
        self.resolutions = {name: Resolution(addresses) for name, addresses in self._copies.read()}
        self._names: frozenset[str] | None = None
        self._on_changed = on_changed
        self.reconciler = Reconciler("via-names", self._resolve_all, impact="the names of --to are not resolved")

    def set_names(self, names: Collection[str]) -> None:
        """Replace the names to resolve."""
        if self._names != frozenset(names):
            self._names = frozenset(names)
            self.reconciler.trigger()

    async def _resolve_all(self) -> None:
        if (names := self._names) is None:
            return
        self.resolutions = {name: self.resolutions[name] for name in names & self.resolutions.keys()}
        self._copies.retain_only(name.encode() for name in names)
        async with trio.open_nursery() as nursery:
            for name in sorted(names):
                nursery.start_soon(self._update, name)
        if names:
            self.reconciler.trigger_at((trio.current_time() // INTERVAL_S + 1) * INTERVAL_S)

    async def _update(self, name: str) -> None:
        before = self.resolutions.get(name, Resolution())
        resolution = await resolve(name, before.addresses)
        if resolution != before:
            self.resolutions[name] = resolution
            self._on_changed()
            self._copies.write(name.encode(), (name, resolution.addresses))


async def resolve(name: str, last_addresses: tuple[IPAddress, ...]) -> Resolution:
    """Return the IPv4 addresses of a name; `last_addresses` if the resolver gives no definite answer."""
    try:
        with trio.fail_after(TIMEOUT_S):
            answers = await trio.socket.getaddrinfo(name, None, socket.AF_INET, socket.SOCK_STREAM)
    except trio.TooSlowError:
        return Resolution(last_addresses, f"no answer in {TIMEOUT_S:g} s")
    except OSError as exc:
        is_definite = exc.errno in (socket.EAI_NONAME, socket.EAI_NODATA)
        return Resolution(() if is_definite else last_addresses, (exc.strerror or "resolver error").lower())
    return Resolution(tuple(sorted({ip_address(answer[4][0]) for answer in answers}, key=int)))


def _encode_answer(answer: tuple[str, tuple[IPAddress, ...]]) -> bytes:
    name, addresses = answer
    return " ".join([name, *map(str, addresses)]).encode()


def _decode_answer(encoded: bytes) -> tuple[str, tuple[IPAddress, ...]]:
    name, *addresses = encoded.decode().split()
    return name, tuple(map(ip_address, addresses))
