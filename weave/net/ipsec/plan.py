"""Compare the desired XFRM (IPsec) policies with those in the kernel, and compute the changes. No I/O.

Each peer has two policies for the VXLAN port, outbound and inbound. An outbound policy selects the security
association (SA) to send with; an inbound policy accepts any of weave's SAs. Packets that match a policy travel in ESP
or are dropped.

SAs are not planned here, because each is installed only once, when its keys are created. This module only finds the
kernel's unused SAs, and the SAs that the kernel lacks.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from weave.model.addresses import IPAddress
from weave.netlink.tunnels.xfrm import REQID, InstalledAssociation, InstalledPolicy, PolicySelector

if TYPE_CHECKING:
    from weave.net.crypt.key_messages import UnderlayAddressPair

AssociationId = tuple[IPAddress, int]
"""Destination and SPI, which identify an association in the kernel."""


@dataclass(frozen=True, slots=True)
class XfrmPolicyChange:
    """The XFRM policy changes: policies are set first, then obsolete policies are removed."""

    policies_to_set: tuple[tuple[PolicySelector, int], ...] = ()
    """The policies to set, each with the outbound SPI; 0 for inbound policies."""
    policies_to_remove: tuple[PolicySelector, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.policies_to_set or self.policies_to_remove)


def desired_policies(esp_in_use: Mapping[UnderlayAddressPair, int], port: int) -> dict[PolicySelector, int]:
    """Return an outbound and an inbound XFRM policy for each (local IP, peer IP) pair, for one UDP port.

    Each outbound policy maps to the SPI that `esp_in_use` gives for its pair; each inbound policy maps to 0.
    """
    desired: dict[PolicySelector, int] = {}
    for pair, spi in esp_in_use.items():
        desired[PolicySelector(True, pair.own, pair.other, port)] = spi
        desired[PolicySelector(False, pair.other, pair.own, port)] = 0
    return desired


def plan_policies(
    desired: Mapping[PolicySelector, int],
    actual: Iterable[InstalledPolicy],
    preserved_pairs: Collection[UnderlayAddressPair] = (),
) -> XfrmPolicyChange:
    """Return the XFRM policies to set and to remove. Policies of the IP pairs in `preserved_pairs` are not removed."""
    has = {state.selector: state.spi for state in actual if state.reqid == REQID}
    spared = {(pair.own, pair.other) for pair in preserved_pairs}
    return XfrmPolicyChange(
        policies_to_set=tuple(
            (key, desired[key]) for key in sorted(desired, key=_policy_sort_key) if has.get(key) != desired[key]
        ),
        policies_to_remove=tuple(
            key for key in sorted(has, key=_policy_sort_key) if key not in desired and _address_pair(key) not in spared
        ),
    )


def orphaned_associations(
    actual: Iterable[InstalledAssociation],
    known: Collection[AssociationId],
    preserved_pairs: Collection[UnderlayAddressPair],
) -> list[AssociationId]:
    """Return weave's unused SAs, except the SAs of the address pairs in `preserved_pairs`."""
    spared = {(pair.own, pair.other) for pair in preserved_pairs} | {(pair.other, pair.own) for pair in preserved_pairs}
    return sorted(
        (
            (state.destination, state.spi)
            for state in actual
            if state.reqid == REQID
            and (state.destination, state.spi) not in known
            and (state.source, state.destination) not in spared
        ),
        key=lambda association_id: (association_id[0].version, association_id),
    )


def missing_associations(
    actual: Iterable[InstalledAssociation], known: Collection[AssociationId]
) -> set[AssociationId]:
    """Return the IPsec SAs that the router expects but that are missing in the kernel."""
    return set(known) - {(state.destination, state.spi) for state in actual}


def _address_pair(key: PolicySelector) -> tuple[IPAddress, IPAddress]:
    return (key.source, key.destination) if key.outbound else (key.destination, key.source)


def _policy_sort_key(key: PolicySelector) -> tuple[bool, int, bytes, bytes, int]:
    """Sort inbound policies first, so that a host can receive IPsec packets before it starts to send them."""
    return key.outbound, key.source.version, key.source.packed, key.destination.packed, key.port
