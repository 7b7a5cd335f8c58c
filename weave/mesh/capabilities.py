"""Refuse a command that names a host which has turned off its role. No I/O."""

from collections.abc import Collection, Iterable

from weave.api.errors import Conflict
from weave.mesh.views import PeerView
from weave.model.names import PeerName


def require_via_allowed(peers: Iterable[PeerView], hosts: Collection[PeerName], capability: str) -> None:
    """Raise `Conflict` if one of the `hosts` advertises the capability as false, which `--no-via` causes."""
    for peer in peers:
        if peer.name in hosts and peer.features.get(capability) is False:
            raise Conflict(
                f"--via {peer.nickname}: that host's router runs with --no-via; choose another host, or run "
                "`weave config unset no-via` there"
            )
