"""Snapshots of presence for the tests of its readers."""

from collections.abc import Iterable

from weave.api.presence import HostState
from weave.controllers.presence.view import Presence
from weave.model.names import PeerName


def connected_presence(local_peer: PeerName, peers: Iterable[PeerName] = ()) -> Presence:
    """Return the snapshot in which this host and `peers` are up and connected, and no other host is known."""
    hosts = frozenset({local_peer, *peers})
    states = dict.fromkeys(sorted(hosts), HostState.UP)
    return Presence(local_peer, states, connected=hosts, carrying=hosts, serving=hosts, retained=hosts)
