"""Detect which weave network this host already belongs to, so that `weave join` cannot merge two networks."""

from dataclasses import dataclass
from pathlib import Path

import trio

from store import StoreError, open_store
from weave.api.client import Client, Unreachable
from weave.errors import LocalError
from weave.ipam.encoding.rows import table_names
from weave.mesh.gossip import rows

_FIX = (
    "run `weave reset` first (with --force if the router is stopped), which detaches this host's containers; then "
    "join with a new token"
)


@dataclass(frozen=True, slots=True)
class NetworkMembership:
    """The network that this host belongs to."""

    known_peer_names: frozenset[str]
    """The peer names of the network's known hosts."""
    local_peer: str = ""
    """The peer name of the local router; empty if the router is not running."""

    def require_same_network(self, peer: str, host: str) -> None:
        """Raise `LocalError` unless `peer`, the router at the address `host`, belongs to this host's network."""
        if peer not in self.known_peer_names:
            raise LocalError(
                f"this host belongs to another network than {host}, so nothing was changed; to leave "
                f"the current network, {_FIX}"
            )


def find_membership(router: Client | None, database: Path) -> NetworkMembership | None:
    """Return this host's network, from the running router or else from the state file; None if there is no network.

    Raise `LocalError` if the router has no peers but has already initialised IPAM: this host's container IPs could
    conflict with the network to be joined.
    """
    try:
        report = None if router is None else router.report()
    except Unreachable:
        report = None
    if report is None:
        return trio.run(_read_stored_membership, database) if database.exists() else None
    owners = {owner["Peer"] for ring in (report["IPAM"], report["IPAM6"]) if ring for owner in ring["Owners"]}
    peers = {peer["Name"] for peer in report["Router"]["Peers"]}
    if len(peers) > 1:
        return NetworkMembership(frozenset(peers | owners), report["Router"]["Name"])
    if owners:
        raise LocalError(
            "cannot join: this host has already allocated addresses on its own, which may conflict with "
            f"those of other hosts; {_FIX}"
        )
    return None


async def _read_stored_membership(database: Path) -> NetworkMembership | None:
    try:
        async with open_store(database) as store:
            has_ring = any([await store.read(table_names(family)[2]) for family in (4, 6)])
            identities, _ = rows.read({rows.IDENTITY_TABLE: await store.read(rows.IDENTITY_TABLE)})
    except StoreError as exc:
        raise LocalError(f"cannot check whether this host belongs to another network: {exc}") from exc
    return NetworkMembership(frozenset(peer for peer, _ in identities)) if has_ring else None
