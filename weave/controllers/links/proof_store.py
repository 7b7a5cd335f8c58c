"""Keep the proofs of the peers' addresses and interfaces across a restart of this router.

A peer whose router is down cannot prove its address again. Without its earlier proof, a restarted router would move the
link from plain VXLAN to the sleeve, which that peer does not run. The proofs last as long as the FDB: until a reboot.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path

from weave.controllers.links.address_proof import verified_peer_addresses
from weave.controllers.links.interface_proof import InterfaceProofs, ProvedInterfaces
from weave.controllers.runtime_table import RuntimeDirectory, RuntimeTable
from weave.mesh.views import PeerView
from weave.model.addresses import IPAddress, IPNetwork, parse_address
from weave.model.names import PeerName
from weave.net.model import UnderlayRoute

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

    @property
    def addresses(self) -> set[IPAddress]:
        """Return all proved addresses, including those of peers that gossip has not delivered since the restart."""
        return set(self._stored_addresses.values())

    def drop_pre_restart_addresses(self) -> None:
        """Drop the inherited proofs, when the previous router process's FDB entries are gone."""
        self._pre_restart_addresses.clear()


class ProvedInterfaceStore:
    """Looks up the routes that `InterfaceProofs` needs, and keeps a runtime copy of its proofs."""

    def __init__(
        self, control_socket: Path, find_route: Callable[[IPAddress, IPAddress | None], UnderlayRoute | None]
    ) -> None:
        """`find_route` takes a destination and a source."""
        self.proofs = InterfaceProofs({})
        self._find_route = find_route
        self._tmpfs_store = RuntimeTable(
            control_socket,
            RuntimeDirectory.TABLES,
            "proved-interfaces",
            encode=_encode_interfaces,
            decode=_decode_interfaces,
        )

    def load(self, trusted_subnets: Sequence[IPNetwork]) -> None:
        """Load the proofs of the previous router process; delete them if no subnet is trusted."""
        if not trusted_subnets:
            self._tmpfs_store.wipe()
        self.proofs = InterfaceProofs(next(iter(self._tmpfs_store.read()), {}))

    def update(
        self,
        connections: Mapping[IPAddress, IPAddress | None],
        witnessed: Collection[IPAddress],
        in_use: Collection[IPAddress],
        now: float,
    ) -> bool:
        """Update the proofs, and return whether they have changed.

        `connections` maps the remote address of each control connection to the source that the peer sees. After NAT,
        that source has no route. The addresses `in_use` keep their proofs, but get no new ones.
        """
        before = dict(self.proofs.interfaces_by_address)
        routes = {
            address: route
            for address, source in connections.items()
            if (route := self._find_route(address, source) or self._find_route(address, None))
        }
        self.proofs.retain_only({*connections, *witnessed, *in_use})
        self.proofs.observe_connections(routes, now)
        self.proofs.follow_connections(witnessed, routes, lambda address: self._find_route(address, None))
        if self.proofs.interfaces_by_address == before:
            return False
        self._tmpfs_store.write(KEY, self.proofs.interfaces_by_address)
        return True


def _encode_interfaces(proofs: ProvedInterfaces) -> bytes:
    return "".join(f"{address} {' '.join(sorted(names))}\n" for address, names in proofs.items()).encode()


def _decode_interfaces(text: bytes) -> ProvedInterfaces:
    return {parse_address(address): frozenset(names) for address, *names in map(str.split, text.decode().splitlines())}


def _encode(proofs: dict[PeerName, IPAddress]) -> bytes:
    return "".join(f"{peer} {address}\n" for peer, address in proofs.items()).encode()


def _decode(text: bytes) -> dict[PeerName, IPAddress]:
    return {PeerName(peer): parse_address(address) for peer, address in map(str.split, text.decode().splitlines())}
