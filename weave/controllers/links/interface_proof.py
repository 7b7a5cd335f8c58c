"""Decide on which interfaces an address in `--trusted-subnets` is trusted. No I/O.

When a VPN goes down, the route to its addresses falls back to the default gateway. So plain VXLAN may use only the
interfaces on which the peer's address was proved, and nftables enforces that without the router.

* The first control connection to an address proves the interfaces of its route.
* A connection proves another interface once it has outlasted the dead-host timeouts on that interface.
* An address without a connection (`address_proof`) follows a proved connection that has the same kind of route.
"""

from collections.abc import Callable, Collection, Mapping

from weave.model.addresses import IPAddress
from weave.net.model import UnderlayRoute

POLL_INTERVAL_S = 1.0
"""The interval of the route lookups while a connection uses an unproved interface."""
REQUIRED_POLLS = 20
"""A connection that works in only one direction is closed after twice the mesh's `HOST_DEAD_AFTER_S`. Polls are counted
instead of seconds, because a suspended router sees neither route changes nor dead connections."""
MAX_INTERFACES = 16
"""The number of proved interfaces above which an address keeps only those of its current route."""

ProvedInterfaces = Mapping[IPAddress, frozenset[str]]


class InterfaceProofs:
    """Holds the interfaces on which each address was proved."""

    def __init__(self, stored: ProvedInterfaces) -> None:
        self.interfaces_by_address = dict(stored)
        self._polls: dict[tuple[IPAddress, UnderlayRoute], list[float]] = {}
        """The times of the consecutive polls at which a connection had a route through unproved interfaces."""

    @property
    def is_polling(self) -> bool:
        """Return whether `observe_connections` must be called every `POLL_INTERVAL_S`."""
        return bool(self._polls)

    def observe_connections(self, routes: Mapping[IPAddress, UnderlayRoute], now: float) -> None:
        """Record the current route of each established control connection."""
        earlier_polls, self._polls = self._polls, {}
        for address, route in routes.items():
            proved = self.interfaces_by_address.get(address)
            polls = earlier_polls.get((address, route), [now])
            if now >= polls[-1] + POLL_INTERVAL_S:
                polls.append(now)
            # The next hops of an ECMP route are proved together, because VXLAN uses all of them.
            if proved is None or proved & route.interfaces or len(polls) > REQUIRED_POLLS:
                self._prove(address, route)
            else:
                self._polls[address, route] = polls

    def follow_connections(
        self,
        addresses: Collection[IPAddress],
        routes: Mapping[IPAddress, UnderlayRoute],
        find_route: Callable[[IPAddress], UnderlayRoute | None],
    ) -> None:
        """Extend the proofs of the connections in `routes` to `addresses` that other peers have witnessed.

        An address that is proved already follows only a connection that was proved on the same interfaces.
        """
        witnesses = {(self.interfaces_by_address[address], route) for address, route in routes.items()}
        for address in addresses:
            own = self.interfaces_by_address.get(address, frozenset())
            candidates = {route for proved, route in witnesses if own < proved and route.interfaces <= proved}
            if address not in routes and candidates and (route := find_route(address)) and route in candidates:
                self._prove(address, route)

    def retain_only(self, addresses: Collection[IPAddress]) -> None:
        """Forget the proofs of all other addresses."""
        for address in self.interfaces_by_address.keys() - addresses:
            del self.interfaces_by_address[address]

    def _prove(self, address: IPAddress, route: UnderlayRoute) -> None:
        proved = route.interfaces.union(self.interfaces_by_address.get(address, ()))
        self.interfaces_by_address[address] = proved if len(proved) <= MAX_INTERFACES else route.interfaces
