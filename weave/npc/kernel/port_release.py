"""Find and release the held bridge ports of containers that are not on the weave network, without the router.

Otherwise a stopped router would cut off every new Docker and Podman container (`weave.nft.rules.foreign_ports`). No
container can join the weave network without the router, so a network namespace without a weave interface is final.
"""

from collections.abc import Sequence

from weave.model.containers.foreign_interfaces import PORT_PREFIX
from weave.netlink import messages
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import NETLINK_NETFILTER
from weave.netlink.netfilter.nftables import NOT_FOUND, element_transaction
from weave.netlink.replies import NetworkDevice, read_link
from weave.nft.rules.foreign_ports import encode_ifindex, unrelated_port_elements


def select_unrelated_ports(links: Sequence[NetworkDevice], weave_port_prefix: str) -> list[int]:
    """Return the ifindexes of the bridge ports whose peers are in a namespace without a weave interface."""
    prefixes = (PORT_PREFIX, weave_port_prefix)  # other ports are never held
    ports = [link for link in links if link.kind == "veth" and link.master and link.name.startswith(prefixes)]
    weave_nsids = {port.peer_nsid for port in ports if port.name.startswith(weave_port_prefix)}
    if None in weave_nsids:  # Docker has yet to move a weave interface, into any of the namespaces
        return []
    return [port.index for port in ports if port.has_carrier and port.peer_nsid not in weave_nsids]


def list_unrelated_ports(weave_port_prefix: str) -> list[int]:
    """Read the unrelated ports from the kernel; raise `NetlinkFailure` on failure."""
    with Netlink() as netlink:
        links = [read_link(body) for body in netlink.dump(messages.dump_links(), "list devices")]
    return select_unrelated_ports(links, weave_port_prefix)


def release_unrelated_ports(weave_port_prefix: str) -> None:
    """Add the unrelated ports to their nftables set; raise `NetlinkFailure` on failure."""
    if not (elements := unrelated_port_elements(map(encode_ifindex, list_unrelated_ports(weave_port_prefix)))):
        return
    with Netlink(NETLINK_NETFILTER) as netfilter:
        try:
            netfilter.transact(element_transaction([], elements), "release bridge ports")
        except NetlinkFailure as exc:
            if exc.code not in NOT_FOUND:  # without the set, no port is held
                raise
