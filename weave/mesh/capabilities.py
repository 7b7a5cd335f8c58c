"""Refuse a command that the members of the network cannot carry out. No I/O.

The checks see the hosts whose peer record this router has. The mesh forgets a host that stays down, so a feature also
needs a warning for an older router that returns or joins later.
"""

from collections.abc import Collection, Iterable

from weave.api.errors import Conflict
from weave.api.text.formatting import abbreviate_list
from weave.mesh.views import PeerView
from weave.model.names import PeerName

MAX_LISTED_HOSTS = 10


def require_capability(peers: Iterable[PeerView], capability: str, option: str) -> None:
    """Raise `Conflict` if a member's router is too old for an option."""
    outdated = [
        peer.nickname or peer.name
        for peer in peers
        if peer.uid and not peer.is_self and capability not in peer.features  # a peer without a record has no uid
    ]
    if outdated:
        hosts = abbreviate_list(sorted(outdated), MAX_LISTED_HOSTS)
        raise Conflict(f"cannot use {option}: the weave version on {hosts} is too old for it; upgrade weave there")


def require_via_allowed(peers: Iterable[PeerView], hosts: Collection[PeerName], capability: str) -> None:
    """Raise `Conflict` if one of the `hosts` advertises the capability as false, which `--no-via` causes."""
    for peer in peers:
        if peer.name in hosts and peer.features.get(capability) is False:
            raise Conflict(
                f"--via {peer.nickname}: that host's router runs with --no-via; choose another host, or run "
                "`weave config unset no-via` there"
            )
