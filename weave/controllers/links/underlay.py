"""Choose the link mode and the underlay address for each peer. No I/O.

If either host encrypts, unencrypted VXLAN is used only if each host trusts the other's address. If the link needs
encryption, or if VXLAN is unavailable, the link uses the sleeve, an encrypted user-space tunnel. `upgrade_to_tunnel`
upgrades the link to an encrypted kernel tunnel if both kernels support one and a probe has succeeded. If the link needs
the sleeve and either host does not support the sleeve, the mode is `none`. Each decision includes the reason why no
faster mode is used. A link that falls back to the sleeve keeps its VTEP until the sleeve has a session
(`keep_kernel_path`).
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from weave.api.report import BEHIND_NAT, MODE_NONE, MODE_SLEEVE, MODE_VXLAN, VXLAN_FAILED, LinkCondition
from weave.mesh.views import ConnectionView
from weave.model.addresses import IPAddress, IPNetwork, parse_host_ip
from weave.model.names import PeerName
from weave.net.crypt.probing import LARGE_DROPPED, NEVER_ANSWERED, NO_LONGER_ANSWERED

if TYPE_CHECKING:
    from weave.net.crypt.effects import SecureLink


@dataclass(frozen=True, slots=True)
class PeerUnderlay:
    """A peer's underlay addresses, trusted subnets and capabilities: the input for choosing the link mode."""

    name: PeerName
    nickname: str
    control_connection_address: IPAddress | None
    """Remote address of the control connection, which is the most reliable source; None without a connection."""
    advertised_addresses: tuple[IPAddress, ...]
    encrypts: bool
    """The peer has a password, or both hosts encrypt with their members' keys."""
    trusts_local_host: bool | None
    """Whether the peer trusts this host's address, as sent in the handshake; None without a direct connection."""
    trusted_subnets: tuple[IPNetwork, ...]
    supports_sleeve: bool = False
    """The peer can use the sleeve."""
    allows_vxlan: bool = True
    """The peer allows plain VXLAN."""
    local_reflexive_address: IPAddress | None = None
    """This host's address as the peer observes it; None without a direct connection."""
    verified_address: IPAddress | None = None
    """The advertised, trusted address at which the peer has proved to be (`address_proof`)."""
    last_connection_address: IPAddress | None = None
    """Remote address of the most recent control connection, which may be closed."""


@dataclass(frozen=True, slots=True)
class LocalLinkCapabilities:
    """The link modes that this host supports and has enabled."""

    supports_sleeve: bool
    allows_vxlan: bool = True
    """False: all traffic goes through the sleeve."""


@dataclass(frozen=True, slots=True)
class LinkDecision:
    """The link mode for one peer, and the reason for that mode."""

    peer: PeerName
    nickname: str
    mode: str
    underlay_address: IPAddress | None
    reason: str
    vtep: IPAddress | None = None
    """The destination address of VXLAN; None if VXLAN is not used."""
    reason_codes: tuple[LinkCondition, ...] = ()
    """The conditions that `reason` describes."""


def choose_link_mode(
    peer: PeerUnderlay,
    *,
    encrypts: bool,
    trusted_subnets: Sequence[IPNetwork],
    own_addresses: Sequence[IPAddress],
    capabilities: LocalLinkCapabilities,
    pinned_addresses: Collection[IPAddress] | None = None,
) -> LinkDecision:
    """Choose the link mode for `peer`: VXLAN, the sleeve or none.

    The choice depends on the encryption, trusted subnets and capabilities of both hosts. `pinned_addresses` have a
    proved interface (`interface_proof`); None if this host requires no such proof.
    """
    address = (
        peer.control_connection_address or peer.verified_address or _choose_advertised_address(peer, own_addresses)
    )
    is_encrypted = encrypts or peer.encrypts
    plain = "both ends trust this underlay" if is_encrypted else "encryption is off"
    reason = _vxlan_unavailable_reason(peer, address, capabilities) or (
        _untrusted_reason(peer, address, trusted_subnets, own_addresses) if is_encrypted else None
    )
    if is_encrypted and reason is None and pinned_addresses is not None and address not in pinned_addresses:
        reason = f"encryption is on and no control connection has proved the route to {address}"
    if reason is None:
        return LinkDecision(peer.name, peer.nickname, MODE_VXLAN, address, plain, address)
    if capabilities.supports_sleeve and peer.supports_sleeve:
        return LinkDecision(peer.name, peer.nickname, MODE_SLEEVE, address, reason)
    lack = "this host has no TAP devices" if not capabilities.supports_sleeve else "that peer has no TAP devices"
    return LinkDecision(peer.name, peer.nickname, MODE_NONE, address, f"{reason}; no sleeve: {lack}")


def alternate_vxlan_sources(peer: PeerUnderlay, link: LinkDecision, *, encrypts: bool) -> set[IPAddress]:
    """Return the source IPs other than the link's VTEP from which the peer's plain VXLAN is accepted.

    A multihomed peer sends from the source IP of its route, even if this host has dialled another of its IPs. An
    advertised address is unproved, so it counts only without encryption, where a source IP can be forged anyway.
    """
    vtep = link.vtep
    if encrypts or peer.encrypts or vtep is None:
        return set()
    if _is_translated_address(vtep, peer.advertised_addresses):
        return set()
    return {address for address in peer.advertised_addresses if address.version == vtep.version} - {vtep}


def degrade_to_sleeve(decision: LinkDecision, reason: str) -> LinkDecision:
    """Switch a link to the user-space tunnel (sleeve), because its plain VXLAN probes fail."""
    causes = {
        BEHIND_NAT: (LinkCondition.BEHIND_NAT,),
        NEVER_ANSWERED: (LinkCondition.PROBES_UNANSWERED,),
        NO_LONGER_ANSWERED: (LinkCondition.PROBES_UNANSWERED,),
        LARGE_DROPPED: (LinkCondition.LARGE_PROBES_LOST,),
    }
    codes = (LinkCondition.VXLAN_FAILED, *causes.get(reason, ()))
    return replace(decision, mode=MODE_SLEEVE, vtep=None, reason=f"{VXLAN_FAILED}: {reason}", reason_codes=codes)


def keep_kernel_path(
    decision: LinkDecision,
    previous_vtep: IPAddress | None,
    permitted_vteps: Collection[IPAddress],
    *,
    has_sleeve_session: bool,
) -> LinkDecision:
    """Keep the traffic of a link that falls back to the sleeve on its previous VTEP until the sleeve has a session.

    Routers answer the probes, so a hung or crashed router fails them although its kernel still forwards. That router
    never starts its sleeve. `permitted_vteps` are the peer's installed encrypted tunnels, or its underlay address if
    the link may be unencrypted.
    """
    if decision.mode != MODE_SLEEVE or has_sleeve_session or previous_vtep not in permitted_vteps:
        return decision
    return replace(
        decision,
        vtep=previous_vtep,
        reason=f"{decision.reason}; traffic stays on the kernel path until the sleeve answers",
        reason_codes=(*decision.reason_codes, LinkCondition.KERNEL_PATH_KEPT),
    )


def wants_encrypted_tunnel(
    peer: PeerUnderlay, decision: LinkDecision, *, encrypts: bool, capabilities: LocalLinkCapabilities
) -> bool:
    """Return whether to upgrade a link from its selected mode to an encrypted kernel tunnel."""
    return (
        decision.mode != MODE_VXLAN
        and decision.underlay_address is not None
        and encrypts
        and peer.encrypts
        and capabilities.allows_vxlan
        and peer.allows_vxlan
    )


def sleeve_candidate_addresses(
    connection: ConnectionView | None, advertised: Sequence[IPAddress], port: int
) -> tuple[tuple[str, int], ...]:
    """Return the UDP addresses at which the sleeve tries a peer that listens on `port`, the most likely one first.

    The port of an outbound control connection differs from `port` if a gateway forwards another public port. `port`
    is 0 while the peer has no topology record; the sleeve rejects a configuration with that port.
    """
    addresses = [(str(address), port) for address in advertised]
    if connection is not None and (host := parse_host_ip(connection.address)) is not None:
        addresses.insert(0, (str(host), port))
        if connection.outbound:
            addresses.insert(0, (str(host), int(connection.address.rpartition(":")[2])))
    return tuple(dict.fromkeys(address for address in addresses if address[1]))


def has_nat_on_path(peer: PeerUnderlay, own_addresses: Sequence[IPAddress]) -> bool:
    """Return whether there is NAT between the hosts: one host's observed source IP is not among its own IPs."""
    return _is_translated_address(peer.control_connection_address, peer.advertised_addresses) or _is_translated_address(
        peer.local_reflexive_address, own_addresses
    )


def _is_translated_address(observed: IPAddress | None, local_addresses: Sequence[IPAddress]) -> bool:
    return observed is not None and bool(local_addresses) and observed not in local_addresses


def upgrade_to_tunnel(decision: LinkDecision, secure: SecureLink) -> LinkDecision:
    """Switch a link to its encrypted kernel tunnel, if available; add the tunnel status to the link's explanation."""
    reason = "; ".join(filter(None, (decision.reason, secure.describe())))
    if secure.has_wireguard_failed:
        decision = replace(decision, reason_codes=(*decision.reason_codes, LinkCondition.WIREGUARD_FAILED))
    if secure.mode is None:
        return replace(decision, reason=reason)
    return replace(decision, mode=secure.mode.link_mode, vtep=secure.vtep, reason=reason)


def _vxlan_unavailable_reason(
    peer: PeerUnderlay, address: IPAddress | None, capabilities: LocalLinkCapabilities
) -> str | None:
    """Return the reason why VXLAN to the peer is unavailable or disabled; None if VXLAN can be used."""
    if address is None:
        return "no underlay address of this peer is known"
    if not capabilities.allows_vxlan:
        return "VXLAN is switched off on this host"
    if not peer.allows_vxlan:
        return "VXLAN is switched off on that peer"
    return None


def _untrusted_reason(
    peer: PeerUnderlay,
    address: IPAddress | None,
    trusted_subnets: Sequence[IPNetwork],
    own_addresses: Sequence[IPAddress],
) -> str | None:
    """Return why the link to a peer needs encryption; None if each host has the other in `--trusted-subnets`."""
    if address is None or not is_in_subnets(address, trusted_subnets):
        return f"encryption is on and {address} is not in --trusted-subnets of this host"
    they_trust = peer.trusts_local_host
    if they_trust is None:
        they_trust = any(is_in_subnets(own, peer.trusted_subnets) for own in own_addresses)
    if not they_trust:
        return "encryption is on and this host's address is not in --trusted-subnets of that peer"
    if address not in (peer.control_connection_address, peer.verified_address):
        return f"encryption is on and that peer has not proved that it is at {address}"
    return None


def is_in_subnets(address: IPAddress, subnets: Sequence[IPNetwork]) -> bool:
    """Return whether an address lies in one of these subnets."""
    return any(address in subnet for subnet in subnets)


def _choose_advertised_address(peer: PeerUnderlay, local_addresses: Sequence[IPAddress]) -> IPAddress | None:
    """Return one of the peer's advertised addresses, in an address family that this host also has.

    The address of the last control connection takes precedence. If the peer's router has stopped, its kernel still
    forwards, but only between the addresses of that connection.
    """
    families = {address.version for address in local_addresses}
    usable = [address for address in peer.advertised_addresses if address.version in families]
    if peer.last_connection_address in usable:
        return peer.last_connection_address
    return next(iter(usable), None)
