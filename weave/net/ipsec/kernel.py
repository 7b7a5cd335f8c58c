"""Configure XFRM associations and policies, and receive notifications about them.

All functions block, except for `dispatch_xfrm_events`.
"""

import errno
import logging
import socket
from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING

import trio

from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.net.host.namespace import run_in_netns
from weave.net.ipsec.plan import (
    AssociationId,
    XfrmPolicyChange,
    missing_associations,
    orphaned_associations,
    plan_policies,
)
from weave.netlink import constants as nl
from weave.netlink import listener
from weave.netlink.codec import Message, split_datagram
from weave.netlink.connection import RECEIVE_BYTES, Netlink, NetlinkFailure
from weave.netlink.tunnels import xfrm
from weave.netlink.tunnels.xfrm import (
    InstalledAssociation,
    InstalledPolicy,
    PolicySelector,
    SaAcquire,
    SaExpired,
    SecurityAssociation,
)

if TYPE_CHECKING:
    from weave.net.crypt.key_messages import UnderlayAddressPair

log = logging.getLogger("weave.net")

_NOT_FOUND = frozenset({errno.ENOENT, errno.ESRCH})


class Ipsec:
    """Manages weave's IPsec security associations and policies in one network namespace."""

    def __init__(self, namespace: int | None) -> None:
        self._netlink = run_in_netns(namespace, lambda: Netlink(nl.NETLINK_XFRM))

    def close(self) -> None:
        """Close the netlink socket. The IPsec SAs and XFRM policies stay in effect."""
        self._netlink.close()

    def install_association(self, association: SecurityAssociation) -> None:
        """Install an IPsec SA."""
        self._netlink.run(
            [xfrm.add_association(association)], f"install an ESP association to {association.destination}"
        )

    def remove_association(self, association_id: AssociationId) -> None:
        """Remove an IPsec SA; ignore a missing SA."""
        self._remove_if_present(
            xfrm.delete_association(*association_id), f"remove an ESP association to {association_id[0]}"
        )

    def reconcile_policies(
        self, desired: Mapping[PolicySelector, int], preserved_pairs: Collection[UnderlayAddressPair]
    ) -> XfrmPolicyChange:
        """Reconcile the XFRM policies with `desired`; return the changes.

        `preserved_pairs` lists the (local IP, peer IP) pairs that still use the policies of the previous router
        process. Those policies are not removed.
        """
        change = plan_policies(desired, self.policies(), preserved_pairs)
        if change.policies_to_set:
            self._netlink.run([xfrm.set_policy(key, spi) for key, spi in change.policies_to_set], "set an IPsec policy")
        for key in change.policies_to_remove:
            self._remove_if_present(xfrm.delete_policy(key), "remove an IPsec policy")
        return change

    def remove_orphans(
        self, known: Collection[AssociationId], preserved_pairs: Collection[UnderlayAddressPair]
    ) -> set[AssociationId]:
        """Remove weave's unused IPsec SAs; return the SAs in `known` that are missing from the kernel.

        An SA is in use if the router expects it (`known`), or if its (local IP, peer IP) pair still uses the SAs of the
        previous router process (`preserved_pairs`).
        """
        actual = self.associations()
        for association_id in orphaned_associations(actual, known, preserved_pairs):
            self.remove_association(association_id)
        return missing_associations(actual, known)

    def associations(self) -> list[InstalledAssociation]:
        """Return all IPsec SAs in the kernel, including those of other software."""
        return [
            xfrm.read_association(body)
            for body in self._netlink.dump(xfrm.dump_associations(), "list the IPsec associations")
        ]

    def policies(self) -> list[InstalledPolicy]:
        """Return weave's XFRM policies in the kernel."""
        policies = map(xfrm.read_policy, self._netlink.dump(xfrm.dump_policies(), "list the IPsec policies"))
        return [policy for policy in policies if policy is not None]

    def wipe(self) -> None:
        """Remove weave's IPsec SAs and XFRM policies."""
        self.reconcile_policies({}, ())
        self.remove_orphans((), ())

    def _remove_if_present(self, message: Message, subject: str) -> None:
        for failure in self._netlink.run_collecting_errors([message]):
            if failure.code not in _NOT_FOUND:
                raise NetlinkFailure(subject, failure.code, failure.reason)


def open_xfrm_monitor() -> socket.socket:
    """Return a socket for notifications about expired and missing associations, in the calling thread's namespace."""
    return listener.listen(
        nl.NETLINK_XFRM, (xfrm.XFRMNLGRP_ACQUIRE, xfrm.XFRMNLGRP_EXPIRE), subject="listen for IPsec notifications"
    )


async def dispatch_xfrm_events(monitor: socket.socket, handle: Callable[[SaExpired | SaAcquire], None]) -> None:
    """Dispatch XFRM expire and acquire notifications. If any are lost, the next `sweep` resyncs the SAs."""
    while True:
        await trio.lowlevel.wait_readable(monitor)
        try:
            for reply in split_datagram(monitor.recv(RECEIVE_BYTES)):
                if reply.message_type == xfrm.XFRM_MSG_EXPIRE:
                    handle(xfrm.read_sa_expiry(reply.body))
                elif reply.message_type == xfrm.XFRM_MSG_ACQUIRE:
                    handle(xfrm.read_acquire(reply.body))
        except OSError as exc:
            log.warning("some IPsec notifications were lost", extra=fields(reason=exc.strerror))
        except EnvironmentFailure as exc:
            log.warning("cannot parse an IPsec notification", extra=fields(reason=exc))
