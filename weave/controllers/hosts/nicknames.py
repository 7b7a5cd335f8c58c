"""Decide which host a nickname means: one host, unknown, or ambiguous. No I/O.

Services and egress rules name hosts by nickname, so that a rebuilt host, which has a new peer name, gets its roles
again. A renamed host keeps its roles too: it answers to its former nicknames, until another host takes them.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass

from weave.api.presence import HostState
from weave.api.traffic.vip import MAX_NICKNAME_CHARACTERS
from weave.controllers.presence.view import Hosts, Presence
from weave.model.names import PeerName

FORMER_NICKNAMES = "aka"
"""The key of a host's former nicknames in its peer record."""
MAX_FORMER_NICKNAMES = 8
"""The limit for one host, which keeps the peer record small. The oldest nickname is dropped first."""


@dataclass(frozen=True, slots=True)
class HostMatch:
    """The hosts that a nickname can mean."""

    candidates: Hosts = frozenset()

    @property
    def peer(self) -> PeerName | None:
        """Return the one host; None if the nickname is unknown or ambiguous."""
        return next(iter(self.candidates)) if len(self.candidates) == 1 else None

    @property
    def is_unknown(self) -> bool:
        """Return whether no host has the nickname."""
        return not self.candidates

    @property
    def is_ambiguous(self) -> bool:
        """Return whether several hosts have the nickname, and none of them takes precedence."""
        return len(self.candidates) > 1


def match_nicknames(nicknames: Mapping[PeerName, Sequence[str]], presence: Presence) -> dict[str, HostMatch]:
    """Return the match for each lower-case nickname. Each host lists its current nickname, and then the former ones.

    A connected host precedes a host that only carries traffic, which precedes a host that is down. So a rebuilt host
    replaces its old identity. Among equal hosts, a current nickname precedes a former one.
    """
    ranked: defaultdict[str, dict[tuple[bool, ...], set[PeerName]]] = defaultdict(dict)
    for peer in sorted(nicknames.keys() - presence.in_state(HostState.REMOVED)):
        is_connected = peer in presence.connected
        for index, nickname in enumerate(nicknames[peer]):
            rank = (is_connected, is_connected or peer in presence.carrying, index == 0)
            ranked[nickname.lower()].setdefault(rank, set()).add(peer)
    return {nickname: HostMatch(frozenset(by_rank[max(by_rank)])) for nickname, by_rank in ranked.items()}


def match_for_removal(nicknames: Mapping[PeerName, str], selector: str, last_resort: Collection[PeerName]) -> HostMatch:
    """Return the host that `weave rmpeer` or `weave revoke` names, by its peer name or its exact current nickname.

    A rebuilt host has two identities. The hosts in `last_resort` match only if no other host does.
    """
    wanted = selector.removesuffix(".")
    peers = frozenset(peer for peer, name in nicknames.items() if wanted in (peer, name.removesuffix(".") or peer))
    return HostMatch(peers.difference(last_resort) or peers)


def retain_former_nicknames(nicknames: Iterable[str], in_use: Iterable[str]) -> tuple[str, ...]:
    """Return the `nicknames`, newest first, that are not in use as a current nickname."""
    taken = {nickname.lower() for nickname in in_use}
    return decode_former_nicknames([nickname for nickname in nicknames if nickname.lower() not in taken])


def decode_former_nicknames(listed: object) -> tuple[str, ...]:
    """Decode the former nicknames of a peer record or a stored host, and skip invalid items."""
    names = listed[:MAX_FORMER_NICKNAMES] if isinstance(listed, list | tuple) else ()
    return tuple(name for name in names if isinstance(name, str) and 0 < len(name) <= MAX_NICKNAME_CHARACTERS)
