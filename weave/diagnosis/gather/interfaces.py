"""Read all interfaces of the attached containers, and the addresses of the host."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial

from weave.api.control import ContainerAttachment
from weave.diagnosis.gather.kernel import read_links
from weave.errors import LocalError, WeaveError
from weave.model.addresses import IPInterface
from weave.net.host import inspection
from weave.net.host.namespace import namespace
from weave.netlink.connection import Netlink
from weave.netlink.replies import NetworkDevice
from weave.system.linux.netns import run_on_new_thread, setns_and_run


def scan_containers[T](
    attachments: Iterable[ContainerAttachment], read: Callable[[ContainerAttachment], T]
) -> tuple[list[tuple[ContainerAttachment, T]], dict[str, str]]:
    """Call `read` in each known network namespace, on a new thread. Return the results, and errors by container."""
    results, errors = [], {}

    def scan() -> None:
        for attachment in attachments:
            if attachment.netns is None:
                continue
            try:
                with namespace(attachment.netns) as descriptor:
                    results.append((attachment, setns_and_run(descriptor, partial(read, attachment))))
            except LocalError:  # the container has exited
                continue
            except WeaveError as exc:
                errors[attachment.container] = str(exc)

    run_on_new_thread(scan)
    return results, errors


def read_links_by_container(attachments: Iterable[ContainerAttachment]) -> dict[str, Sequence[NetworkDevice]]:
    """Return all interfaces of each container."""
    scanned, _ = scan_containers(attachments, lambda _: read_links())  # the check of the host reports the errors
    return {attachment.container: links for attachment, links in scanned}


def read_host_addresses() -> list[IPInterface]:
    """Return the addresses of all interfaces of the host."""
    with Netlink() as netlink:
        return [address.cidr for address in inspection.list_addresses(netlink)]


def list_uplinks() -> list[str]:
    """Return the interfaces with an IP at which external clients may arrive: NICs and VPNs, but no container bridge."""
    links = read_links()
    with Netlink() as netlink:
        addresses = [address for address in inspection.list_addresses(netlink) if not address.cidr.ip.is_link_local]
    with_nic = {link.master for link in links if link.kind in ("", "bond", "vlan")}
    candidates = (link for link in links if not link.is_loopback and (link.kind != "bridge" or link.index in with_nic))
    return [link.name for link in candidates if any(address.ifindex == link.index for address in addresses)]
