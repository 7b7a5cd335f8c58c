"""The effects (I/O requests) and link status types of the encrypted links' state machine."""

from dataclasses import dataclass

from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.net.crypt.candidates import KernelTunnel
from weave.netlink.tunnels.xfrm import SecurityAssociation


@dataclass(frozen=True, slots=True)
class SendKeyMessage:
    """Send a key exchange message to a peer over the mesh."""

    peer: PeerName
    payload: bytes


@dataclass(frozen=True, slots=True)
class InstallIpsecSa:
    """Install an IPsec SA in the kernel."""

    peer: PeerName
    association: SecurityAssociation


@dataclass(frozen=True, slots=True)
class UninstallIpsecSa:
    """Remove an IPsec SA from the kernel."""

    association: SecurityAssociation


@dataclass(frozen=True, slots=True)
class ReconcileKernelTunnels:
    """A request to apply the desired nftables table, IPsec policies and WireGuard peers to the kernel.

    The I/O layer must apply these changes before it handles the next request.
    """


@dataclass(frozen=True, slots=True)
class SendProbe:
    """Send a probe through a tunnel."""

    peer: PeerName
    tunnel: KernelTunnel
    nonce: bytes
    address: IPAddress
    port: int
    datagram: bytes
    is_reply: bool


@dataclass(frozen=True, slots=True)
class LinkStatusChanged:
    """The state of an encrypted link has changed."""


Effect = SendKeyMessage | InstallIpsecSa | UninstallIpsecSa | ReconcileKernelTunnels | SendProbe | LinkStatusChanged


@dataclass(frozen=True, slots=True)
class TunnelQuality:
    """The RTT, packet loss, verified datagram size and byte counters of a tunnel in use."""

    rtt_s: float | None
    loss: float
    size: int
    """The size of the largest datagram that probes have verified."""
    sent: int
    """The bytes sent under the current keys."""
    received: int


@dataclass(frozen=True, slots=True)
class SecureLink:
    """The encrypted tunnels to one peer."""

    peer: PeerName
    mode: KernelTunnel | None
    """The most preferred tunnel that both peers have verified with probes, or None."""
    vtep: IPAddress | None
    """The address to which VXLAN is sent in this tunnel."""
    rtt_s: float | None
    reasons: tuple[tuple[KernelTunnel, str], ...]
    """The reason why each more preferred tunnel is unused; lists all tunnels if no tunnel is in use."""
    installed_vteps: tuple[IPAddress, ...] = ()
    """If no tunnel is verified, the VTEPs of the tunnels for which the kernel still has keys."""
    has_wireguard_failed: bool = False
    """Both peers support WireGuard, but its probes have failed, and have not succeeded since."""

    def describe(self) -> str:
        """Return why each tunnel type that ranks above the peer's current tunnel is not in use, as one string."""
        return "; ".join(f"no {tunnel.link_mode}: {reason}" for tunnel, reason in self.reasons)
