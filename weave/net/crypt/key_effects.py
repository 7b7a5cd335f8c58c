"""The data types of the key exchange: the two peers, the agreed keys, and the I/O requests (effects)."""

from dataclasses import dataclass, field

from weave.model.names import PeerName
from weave.net.crypt.key_messages import KeyExchangeParameters, UnderlayAddressPair
from weave.netlink.tunnels.xfrm import SecurityAssociation
from weave.noise.handshake_state import HandshakeState
from weave.noise.keys import KeyPair


@dataclass(frozen=True, slots=True)
class KeyEpoch:
    """One generation of keys, shared by both peers."""

    id: bytes
    password_derived_key: bytes = field(repr=False)
    """The key derived from the password that both peers used in the exchange."""
    send_key: bytes = field(repr=False)
    receive_key: bytes = field(repr=False)
    inbound_sa: SecurityAssociation | None
    """The inbound IPsec SA. Without IPsec, both this field and `outbound_sa` are None."""
    outbound_sa: SecurityAssociation | None
    esp_unavailable_reason: str = ""
    """The reason why IPsec was requested but not negotiated."""


@dataclass(frozen=True, slots=True)
class SendKeyExchangeMessage:
    """Send a key exchange message to the peer over the mesh."""

    payload: bytes


@dataclass(frozen=True, slots=True)
class AddIpsecSa:
    """Install an IPsec SA in the kernel. Each SA is installed only once."""

    association: SecurityAssociation


@dataclass(frozen=True, slots=True)
class ActivateOutboundSa:
    """Use the IPsec SA with this SPI for packets to the remote address."""

    address_pair: UnderlayAddressPair
    spi: int


@dataclass(frozen=True, slots=True)
class RemoveIpsecSa:
    """Remove an IPsec SA from the kernel."""

    association: SecurityAssociation


@dataclass(frozen=True, slots=True)
class ActivateKeyEpoch:
    """Switch outbound traffic to the keys of a new epoch."""

    epoch: KeyEpoch


Effect = SendKeyExchangeMessage | AddIpsecSa | ActivateOutboundSa | RemoveIpsecSa | ActivateKeyEpoch


@dataclass(frozen=True, slots=True)
class LocalIdentity:
    """This host's identity and secret keys for the key exchange."""

    name: PeerName
    static_key_pair: KeyPair
    incarnation: int
    password_keys: tuple[bytes, ...] = field(repr=False)


@dataclass(slots=True)
class PendingOffer:
    """A key offer that the peer has not answered yet."""

    noise_state: HandshakeState
    id: bytes
    parameters: KeyExchangeParameters


@dataclass(slots=True)
class PendingKeyExchange:
    """A key exchange that waits for the initiator's confirmation message."""

    epoch: KeyEpoch
    offer_message: bytes
    accept_message: bytes
