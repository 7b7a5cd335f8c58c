"""Remember the containers that lost their weave interface without being detached, for `weave check`."""

from collections.abc import Iterator, Sequence
from shlex import quote

from weave.api import codes
from weave.api.check import THIS_HOST, FindingReport
from weave.api.control import ContainerAttachment
from weave.api.text.ids import short_id
from weave.controllers.containers.leases import namespace_at

MAX_LOST = 32
"""The number of containers that are remembered."""


class LostInterfaces:
    """Tracks interfaces that vanished from running containers, until the container exits, detaches or reattaches."""

    def __init__(self) -> None:
        self._lost: dict[ContainerAttachment, str] = {}
        """The identity of the container's network namespace at the time of the loss, the latest loss last."""

    def add(self, attachment: ContainerAttachment) -> None:
        """Record that the interface of an attachment no longer exists."""
        rows = [(item, identity) for item, identity in self._lost.items() if _is_running(item, identity)]
        self._lost = dict([*rows, (attachment, namespace_at(str(attachment.netns)))][-MAX_LOST:])

    def forget(self, *, container: str = "", network: str = "") -> None:
        """Stop reporting the missing interfaces of a container or network, after a request to detach them."""
        self._lost = {
            item: identity
            for item, identity in self._lost.items()
            if item.container != container and item.network != network
        }

    def findings(
        self, attached: Sequence[ContainerAttachment], vanished: Sequence[ContainerAttachment]
    ) -> Iterator[FindingReport]:
        """Yield a `weave check` finding for each weave interface that a running container has lost.

        `attached` lists the attachments whose interface exists. `vanished` lists the attachments whose interface is
        gone, but which garbage collection has not removed yet.
        """
        present = {(item.container, place) for item in attached for place in _places(item)}
        for item, identity in {**self._lost, **{row: namespace_at(str(row.netns)) for row in vanished}}.items():
            if _is_running(item, identity) and not any((item.container, place) in present for place in _places(item)):
                yield _finding(item)


def _places(item: ContainerAttachment) -> list[object]:
    """Return an interface's name and subnets, which are compared to detect that a lost interface was replaced.

    A lost interface is no longer reported once its container has an interface with the same name or subnet.
    """
    return [item.interface, *(address.network for address in item.addresses)]


def _is_running(item: ContainerAttachment, identity: str) -> bool:
    """Return whether the container's network namespace still exists.

    A path under /proc must still refer to the namespace `identity`, because the PID may have been reused.
    """
    found = "" if item.netns is None else namespace_at(str(item.netns))
    return bool(found) and (found == identity or not str(item.netns).startswith("/proc/"))


def _finding(item: ContainerAttachment) -> FindingReport:
    labels = (fqdn.partition(".")[0] for fqdn in item.fqdns)  # Podman also registers the short id as a name
    name = next((label for label in labels if label != short_id(item.container)), short_id(item.container))
    addresses = ", ".join(str(address.ip) for address in item.addresses)
    if item.network is None:
        lost = codes.INTERFACE_LOST.finding(
            THIS_HOST, name=name, interface=item.interface, addresses=addresses, container=quote(item.container)
        )
    else:
        lost = codes.RUNTIME_INTERFACE_LOST.finding(THIS_HOST, name=name, interface=item.interface, addresses=addresses)
    return {**lost, "Container": {"ID": item.container, "Name": name}}
