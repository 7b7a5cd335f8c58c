"""The settings that this router sends to an invited host: the password, peer addresses and shared options. No I/O."""

from collections.abc import Iterable

from weave.api.control import Invitation
from weave.config.options import DEFAULT_CONTROL_PORT, DEFAULT_DNS_DOMAIN, DEFAULT_VXLAN_PORT
from weave.config.settings import Settings
from weave.mesh.keys.invitations import VALID_S, JoinSettings, invitation_id_of, token_psk
from weave.mesh.views import PeerView
from weave.model.addresses import join_host_port

_PREVIEWED_OPTIONS = ("--ipalloc-range", "--cluster-name", "--network-range", "--vxlan-port")


def build_invitation(settings: Settings, peers: Iterable[PeerView], token: str) -> Invitation:
    """Return an invitation that contains the token and this host's address, for the new host to connect to."""
    own = next((_peer_address(peer) for peer in peers if peer.is_self and peer.addresses), settings.nickname)
    return Invitation(
        token=token,
        host=own,
        valid_s=round(VALID_S),
        has_password=bool(settings.passwords),
        id=invitation_id_of(token_psk(token)),
    )


def build_join_settings(settings: Settings, peers: Iterable[PeerView]) -> JoinSettings:
    """Return the settings that an invited host needs to join: the password, other peers and shared options."""
    addresses = [_peer_address(peer) for peer in peers if peer.reachable and not peer.is_self and peer.addresses]
    return JoinSettings(
        password=settings.passwords[0] if settings.passwords else "",
        peer_addresses=tuple(addresses),
        shared_options=network_wide_options(settings),
    )


def public_join_settings(settings: Settings) -> JoinSettings:
    """Return the options that a joining host validates first. Clients without a password or token can read them."""
    options = network_wide_options(settings)
    return JoinSettings("", (), {name: options[name] for name in _PREVIEWED_OPTIONS if name in options})


def network_wide_options(settings: Settings) -> dict[str, str]:
    """Return the network-wide options that differ from their defaults."""
    ranges, subnets = (
        ",".join(map(str, networks)) for networks in (settings.ipalloc_range, settings.ipalloc_default_subnet)
    )
    chosen = {
        "--ipalloc-range": (ranges or "none") if settings.is_explicit_ipalloc_range else "",
        "--ipalloc-default-subnet": subnets if subnets != ranges else "",
        "--dns-domain": settings.dns_domain if settings.dns_domain != DEFAULT_DNS_DOMAIN else "",
        "--dns-address": ",".join(map(str, settings.dns_addresses)),
        "--vxlan-port": str(settings.vxlan_port) if settings.vxlan_port != DEFAULT_VXLAN_PORT else "",
        "--cluster-name": "" if settings.cluster is None else settings.cluster.name,
        "--network-range": ",".join(map(str, settings.network_range)),
        "--cluster-peer": ",".join(settings.cluster_peer),
    }
    return {name: value for name, value in chosen.items() if value}


def _peer_address(peer: PeerView) -> str:
    address = peer.addresses[0]
    return address if peer.control_port == DEFAULT_CONTROL_PORT else join_host_port(address, peer.control_port)
