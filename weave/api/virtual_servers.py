"""`VirtualServer`: how a feature describes a service IP or a VIP to `weave check`, which probes the address."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from weave.addresses import IPAddress


@dataclass(frozen=True, slots=True)
class VirtualServer:
    """One address that weave DNATs to backends, with its ports. Services that share a VIP have one object each."""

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
        """Return the backends' port for a port of this address; None if the port is not forwarded."""
        is_in_range = any(protocol == name and port in ports for name, ports in self.ranges)
        return port if is_in_range else self.ports.get((protocol, port))
