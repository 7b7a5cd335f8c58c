"""Translate the IPs of foreign interfaces (see `weave.model.containers.foreign_interfaces`) in flows. No I/O.

Such an IP is valid only on its host. So a flow is reported with the container's weave IP, which other hosts and the
flow history can resolve. Docker gives a released IP to the next container, so each assignment has a lifetime.
"""

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from math import inf

from weave.model.addresses import EVERYWHERE, IPAddress
from weave.model.containers.foreign_interfaces import ForeignInterface

MAX_RELEASED = 1000
"""The number of released IPs that are kept, for the flows of containers that have exited."""


@dataclass(frozen=True, slots=True)
class _Assignment:
    """The time during which a container has an IP on a foreign bridge."""

    weave_address: IPAddress
    bridge_addresses: tuple[IPAddress, ...]
    assigned_at: float
    released_at: float = inf


class ForeignAddressTable:
    """Records which container had each IP of a foreign interface, and when."""

    def __init__(self) -> None:
        self._current: Mapping[IPAddress, _Assignment] = {}
        self._released: deque[tuple[IPAddress, _Assignment]] = deque(maxlen=MAX_RELEASED)
        self._assignments: Mapping[IPAddress, Sequence[_Assignment]] = {}
        """All assignments of each IP, newest first. The mapping is replaced as a whole, because a thread reads it."""

    def update(
        self, interfaces: Iterable[ForeignInterface], weave_addresses: Mapping[str, Sequence[IPAddress]], now: float
    ) -> bool:
        """Record the current interfaces, given each container's weave IPs. Return whether an IP was released."""
        current = {}
        for interface in interfaces:
            candidates = weave_addresses.get(interface.container, ())
            for address in interface.addresses if candidates else ():
                own = next((ip for ip in candidates if ip.version == address.version), candidates[0])
                known = self._current.get(address)
                is_unchanged = known is not None and known.weave_address == own
                current[address] = (
                    self._current[address] if is_unchanged else _Assignment(own, interface.bridge_addresses, now)
                )
        if current == self._current:
            return False
        released = [(address, old) for address, old in self._current.items() if current.get(address) is not old]
        self._released.extend((address, replace(old, released_at=now)) for address, old in released)
        assignments: dict[IPAddress, list[_Assignment]] = {}
        for address, assignment in (*current.items(), *reversed(self._released)):
            assignments.setdefault(address, []).append(assignment)
        self._current, self._assignments = current, assignments
        return bool(released)

    def translate(self, client: IPAddress, server: IPAddress, start: float, end: float) -> tuple[IPAddress, IPAddress]:
        """Return the client and the server of a flow that was active between `start` and `end`.

        A client with the host's IP on the server's bridge is `docker-proxy`. It becomes the unspecified address, which
        stands for an unknown client.
        """
        of_client, of_server = (self._find_assignment(address, start, end) for address in (client, server))
        if of_client is not None:
            client = of_client.weave_address
        if of_server is None:
            return client, server
        if client in of_server.bridge_addresses:
            client = EVERYWHERE[client.version].network_address
        return client, of_server.weave_address

    def _find_assignment(self, address: IPAddress, start: float, end: float) -> _Assignment | None:
        for assignment in self._assignments.get(address, ()):
            if assignment.assigned_at <= end and start <= assignment.released_at:
                return assignment
        return None
