"""Remove Weave Net's kernel state, in an order that opens nothing and that the next start can resume.

1. The devices. The old containers are then disconnected, so they need neither a filter nor IPsec. A bridge that
   weave has adopted stays, and first loses its IPs.
2. The IPsec SAs, and then the XFRM policies. An SA is Weave Net's only if its policy or iptables rule names the SPI.
3. The iptables rules, and then the ipsets that they use.
4. The empty chains, which until then show that the removal is incomplete.
"""

import errno
import logging
from collections.abc import Sequence, Set

import trio

from weave.logs import fields
from weave.model.addresses import IPAddress
from weave.net.host.inspection import interface_addresses
from weave.net.host_firewall.filters import restore_iptables
from weave.net.weave_net.detection import Leftovers
from weave.net.weave_net.devices import OPEN_VSWITCH
from weave.net.weave_net.rules import IPSET
from weave.netlink import generic, messages
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import NETLINK_GENERIC, NETLINK_NETFILTER, NETLINK_XFRM
from weave.netlink.netfilter import ipset
from weave.netlink.replies import NetworkDevice
from weave.netlink.tunnels import openvswitch, xfrm

log = logging.getLogger("weave.net")

IPSEC_MARK = 0x20000
IPSET_RELEASE_S = 3.0
IPSET_POLL_S = 0.05
"""The kernel releases a set shortly after the deletion of the last nftables rule or `list:set` that uses the set."""


async def remove_leftovers(leftovers: Leftovers, *, keep_accept_rules: bool) -> None:
    """Remove Weave Net's state. `keep_accept_rules` is for a host whose firewall gets no accept rules from weave."""
    tables = [(backend, table) for backend, tables in leftovers.tables.items() for table in tables]
    if leftovers.adopted_bridge:
        _flush_ipv4_addresses(leftovers.adopted_bridge)
    for device in leftovers.devices:
        await trio.to_thread.run_sync(_delete_device, device)
    _delete_ipsec({sa for _, table in tables for sa in table.inbound_sas})
    for backend, table in tables:
        await restore_iptables(backend, table.flush_script(keep_accept_rules=keep_accept_rules), None)
    await _destroy_ipsets()
    for backend, table in tables:
        await restore_iptables(backend, table.delete_script(), None)
    log.warning(
        "removed the kernel state of Weave Net; restart or reattach its containers",
        extra=fields(devices=len(leftovers.devices), chains=sum(len(table.chains) for _, table in tables)),
    )


def _flush_ipv4_addresses(bridge: NetworkDevice) -> None:
    """Remove Weave Net's exposed IPs, which IPAM could assign again. The router restores its own IPs from its state."""
    with Netlink() as netlink:
        addresses = [address for address in interface_addresses(netlink, bridge.index) if address.version == 4]
        secondaries_first = reversed(addresses)  # the kernel can delete them with their primary address
        netlink.run(
            [messages.delete_address(bridge.index, address) for address in secondaries_first],
            f"delete Weave Net's addresses from the bridge {bridge.name}",
        )


def _delete_device(device: NetworkDevice) -> None:
    subject = f"delete Weave Net's device {device.name}"
    if device.kind == OPEN_VSWITCH:
        with Netlink(NETLINK_GENERIC) as netlink:
            family = generic.read_family_id(netlink.query(generic.get_family(openvswitch.DATAPATH_FAMILY), subject))
            netlink.run([openvswitch.delete_datapath(family, device.name)], subject)
        return
    with Netlink() as netlink:
        for error in netlink.run_collecting_errors([messages.delete_link(device.index)]):
            if error.code != errno.ENODEV:  # a veth is deleted with its peer
                raise NetlinkFailure(subject, error.code, error.reason)


def _delete_ipsec(inbound_sas: Set[tuple[IPAddress, int]]) -> None:
    try:
        netlink = Netlink(NETLINK_XFRM)
    except NetlinkFailure as exc:
        if exc.code == errno.EPROTONOSUPPORT:
            return
        raise
    subject = "delete Weave Net's IPsec state"
    with netlink:
        bodies = netlink.dump(xfrm.dump_policies(), subject)
        policies = [policy for body in bodies if (policy := xfrm.read_marked_policy(body, IPSEC_MARK))]
        named = {*inbound_sas, *((policy.destination, policy.spi) for policy in policies)}
        installed = map(xfrm.read_association, netlink.dump(xfrm.dump_associations(), subject))
        sas = [sa for sa in installed if (sa.destination, sa.spi) in named and not sa.reqid]
        netlink.run([xfrm.delete_association(sa.destination, sa.spi) for sa in sas], subject)
        netlink.run([xfrm.delete_marked_policy(policy.index, IPSEC_MARK) for policy in policies], subject)


async def _destroy_ipsets() -> None:
    with Netlink(NETLINK_NETFILTER) as netlink:
        names = [name for name in _list_ipsets(netlink) if IPSET.fullmatch(name)]
        with trio.move_on_after(IPSET_RELEASE_S):
            while names := await trio.to_thread.run_sync(_try_to_destroy, netlink, names):  # noqa: ASYNC110 - no event
                await trio.sleep(IPSET_POLL_S)
    if names:
        log.warning("cannot destroy ipsets of Weave Net that are in use", extra=fields(sets=" ".join(names)))


def _list_ipsets(netlink: Netlink) -> list[str]:
    try:
        return [ipset.read_name(body) for body in netlink.dump(ipset.dump_names(), "list Weave Net's ipsets")]
    except NetlinkFailure as exc:
        if exc.code == errno.EINVAL:  # the kernel lacks ipset
            return []
        raise


def _try_to_destroy(netlink: Netlink, names: Sequence[str]) -> list[str]:
    """Destroy ipsets, and return the sets that remain."""
    errors = netlink.run_collecting_errors([ipset.destroy(name) for name in names])
    return [names[error.message_index] for error in errors if error.code != errno.ENOENT]
