"""Inspect and delete the interfaces that other CNI plugins create in a container."""

from pathlib import Path

from weave.net.containers.veth import find_link
from weave.net.host.namespace import namespace, run_in_netns_async
from weave.netlink import messages
from weave.netlink.connection import Netlink


class SecondaryInterfaceManager:
    """Finds and deletes the interfaces that other CNI plugins create in a container."""

    async def exists(self, netns: Path, interface: str) -> bool:
        """Return whether a container has an interface of this name."""
        with namespace(netns) as descriptor:
            return await run_in_netns_async(descriptor, lambda _: _link_exists(interface))

    async def delete(self, netns: Path, interface: str) -> None:
        """Delete an interface of a container, if the interface exists."""
        with namespace(netns) as descriptor:
            await run_in_netns_async(descriptor, lambda _: _delete_link(interface))


def _link_exists(interface: str) -> bool:
    with Netlink() as inside:
        return find_link(inside, interface) is not None


def _delete_link(interface: str) -> None:
    with Netlink() as inside:
        link = find_link(inside, interface)
        if link is not None:
            inside.run([messages.delete_link(link.index)], f"delete the interface {interface}")
