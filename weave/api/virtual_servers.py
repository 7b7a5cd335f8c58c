"""`VirtualServer`, the description of a service IP or VIP that `weave check` needs to probe that address."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from weave.addresses import IPAddress


@dataclass(frozen=True, slots=True)
class VirtualServer:
    """A service IP or VIP that weave DNATs to backends, with its ports.

    If several services share a VIP, each service has its own `VirtualServer`.
    """

    name: str
    address: IPAddress
    ports: Mapping[tuple[str, int], int] = field(default_factory=dict, hash=False)
    """The backends' port, by protocol and port. A port range is listed with its first port."""
    ranges: tuple[tuple[str, range], ...] = ()
    """The protocol and the ports of each port range. The backends listen on the same ports."""
    backends: tuple[IPAddress, ...] = ()
    """The backends that get new connections."""
    masqueraded: frozenset[IPAddress] = frozenset()
    """The backends for which the VIP's owner SNATs external clients."""
    is_external: bool = False
    is_pinned: bool = False
    """One client uses only some of the backends, as with session affinity."""
    is_restricted: bool = False
    """Only certain source ranges may connect."""

    def target(self, protocol: str, port: int) -> int | None:
        """Return the backend port to which a port of this virtual server is DNATed; None if it is not forwarded."""
        is_in_range = any(protocol == name and port in ports for name, ports in self.ranges)
        return port if is_in_range else self.ports.get((protocol, port))
