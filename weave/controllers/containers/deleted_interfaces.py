"""Remember the containers that lost their weave interface without being detached, for `weave check`."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from shlex import quote

from weave.api import codes
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.findings import THIS_HOST, ContainerRef, Finding
from weave.api.text.ids import short_id
from weave.controllers.containers.ips.leases import read_netns_inode

MAX_LOST = 32
"""The number of containers that are remembered."""


class DeletedInterfaceTracker:
    """Tracks interfaces that vanished from running containers, until the container exits, detaches or reattaches."""

    def __init__(self) -> None:
        self._netns_inode_by_attachment: dict[ContainerAttachment, str] = {}
        """The identity of the container's network namespace at the time of the loss, the latest loss last."""

    def add(self, attachment: ContainerAttachment) -> None:
        """Record that the interface of an attachment no longer exists."""
        rows = [
            (attachment, identity)
            for attachment, identity in self._netns_inode_by_attachment.items()
            if _netns_exists(attachment, identity)
        ]
        self._netns_inode_by_attachment = dict(
            [*rows, (attachment, read_netns_inode(str(attachment.netns)))][-MAX_LOST:]
        )

    def forget_interfaces_of(self, *, container: str = "", network: str = "") -> None:
        """Stop reporting the missing interfaces of a container or network, after a request to detach them."""
        self._netns_inode_by_attachment = {
            attachment: identity
            for attachment, identity in self._netns_inode_by_attachment.items()
            if attachment.container != container and attachment.network != network
        }

    def findings(
        self, attached: Sequence[ContainerAttachment], vanished: Sequence[ContainerAttachment]
    ) -> Iterator[Finding]:
        """Yield a `weave check` finding for each weave interface that a running container has lost.

        `attached` lists the attachments whose interface exists. `vanished` lists the attachments whose interface is
        gone, but which garbage collection has not removed yet.
        """
        present = {
            (attachment.container, place) for attachment in attached for place in _ifname_and_subnets(attachment)
        }
        for attachment, identity in {
            **self._netns_inode_by_attachment,
            **{row: read_netns_inode(str(row.netns)) for row in vanished},
        }.items():
            if _netns_exists(attachment, identity) and not any(
                (attachment.container, place) in present for place in _ifname_and_subnets(attachment)
            ):
                yield _lost_interface_finding(attachment)


def _ifname_and_subnets(attachment: ContainerAttachment) -> list[object]:
    """Return an interface's name and subnets, which are compared to detect that a lost interface was replaced.

    A lost interface is no longer reported once its container has an interface with the same name or subnet.
    """
    return [attachment.interface, *(address.network for address in attachment.addresses)]


def _netns_exists(attachment: ContainerAttachment, identity: str) -> bool:
    """Return whether the container's network namespace still exists.

    A path under /proc must still refer to the namespace `identity`, because the PID may have been reused.
    """
    current = "" if attachment.netns is None else read_netns_inode(str(attachment.netns))
    return bool(current) and (current == identity or not str(attachment.netns).startswith("/proc/"))


def _lost_interface_finding(attachment: ContainerAttachment) -> Finding:
    labels = (fqdn.partition(".")[0] for fqdn in attachment.fqdns)  # Podman also registers the short id as a name
    name = next((label for label in labels if label != short_id(attachment.container)), short_id(attachment.container))
    addresses = ", ".join(str(address.ip) for address in attachment.addresses)
    if attachment.network is None:
        lost = codes.INTERFACE_LOST.finding(
            THIS_HOST,
            name=name,
            interface=attachment.interface,
            addresses=addresses,
            container=quote(attachment.container),
        )
    else:
        lost = codes.RUNTIME_INTERFACE_LOST.finding(
            THIS_HOST, name=name, interface=attachment.interface, addresses=addresses
        )
    return replace(lost, container=ContainerRef(attachment.container, name))
