"""Keep the peers' address proofs across a restart of this router.

A peer whose router is down cannot prove its address again. Without its earlier proof, a restarted router would move the
link from plain VXLAN to the sleeve, which that peer does not run. The proofs last as long as the FDB: until a reboot.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path

from weave.addresses import IPAddress, IPNetwork, parse_address
from weave.controllers.links.address_proof import verified_peer_addresses
from weave.controllers.runtime_table import RuntimeDirectory, RuntimeTable
from weave.mesh.views import PeerView
from weave.names import PeerName

KEY = b"proofs"


class VerifiedAddressStore:
    """Holds the address in `--trusted-subnets` at which each peer has proved to be."""

    def __init__(self, control_socket: Path) -> None:
        self.verified_address_by_peer: Mapping[PeerName, IPAddress] = {}
        self._tmpfs_store = RuntimeTable(
            control_socket, RuntimeDirectory.ADDRESS_PROOFS, encode=_encode, decode=_decode
        )
        self._pre_restart_addresses: dict[PeerName, IPAddress] = {}
        """The previous router process's proofs of the peers that gossip has not delivered yet."""
        self._stored_addresses: dict[PeerName, IPAddress] = {}

    def load_stored_addresses(self, trusted_subnets: Sequence[IPNetwork]) -> None:
        """Load the proofs of the previous router process; delete them if `--trusted-subnets` is no longer set."""
        if not trusted_subnets:
            self._tmpfs_store.wipe()
            return
        self._stored_addresses = next(iter(self._tmpfs_store.read()), {})
        self._pre_restart_addresses = dict(self._stored_addresses)

    def update(self, views: Sequence[PeerView], trusted_subnets: Sequence[IPNetwork]) -> None:
        """Derive the proofs from the topology and the earlier proofs, and store them if they have changed."""
        self.verified_address_by_peer = verified_peer_addresses(
            views, trusted_subnets, {**self._pre_restart_addresses, **self.verified_address_by_peer}
        )
        for view in views:
            if view.addresses:
                self._pre_restart_addresses.pop(view.name, None)
        proofs = {**self._pre_restart_addresses, **self.verified_address_by_peer}
        if proofs == self._stored_addresses:
            return
        self._stored_addresses = proofs
        self._tmpfs_store.write(KEY, proofs)

    def drop_pre_restart_addresses(self) -> None:
        """Drop the inherited proofs, when the previous router process's FDB entries are gone."""
        self._pre_restart_addresses.clear()


def _encode(proofs: dict[PeerName, IPAddress]) -> bytes:
    return "".join(f"{peer} {address}\n" for peer, address in proofs.items()).encode()


def _decode(text: bytes) -> dict[PeerName, IPAddress]:
    return {PeerName(peer): parse_address(address) for peer, address in map(str.split, text.decode().splitlines())}
