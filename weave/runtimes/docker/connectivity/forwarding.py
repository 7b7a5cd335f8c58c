"""Enable IPv6 forwarding for Docker networks, without changing the host's other traffic.

An interface that forwards ignores router advertisements, unless it has `accept_ra=2`. A host that forwards would also
route between its LANs, so network isolation drops those packets. If the host forwarded already, nothing is changed.

An interface that appears later is blocked too, as by the policy that Docker sets. A host that must route for a VPN
enables forwarding at boot.
"""

import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

import trio

from weave.controllers.runtime_table import RuntimeDirectory, RuntimeTable
from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.net.host import inspection, sysctl
from weave.netlink import constants as nl
from weave.netlink.connection import Netlink
from weave.netlink.listener import listen, receive_notifications
from weave.nft.hooks import is_quotable_ifname
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.docker")

KEY = b"interfaces"
_GROUPS = (nl.RTNLGRP_LINK, nl.RTNLGRP_IPV6_IFADDR)


@dataclass(frozen=True, slots=True)
class _OriginalState:
    """The host's interfaces before weave enabled forwarding."""

    uplinks: frozenset[str]
    accepting_ra: frozenset[str]


class Ipv6Forwarding:
    """Owns the sysctls that weave has changed. The runtime copy of their old values lasts until a reboot."""

    def __init__(self, control_socket: Path, bridge: str, load_isolation: Callable[[], Awaitable[None]]) -> None:
        self._bridge = bridge
        self._load_isolation = load_isolation
        self._copy = RuntimeTable[_OriginalState](
            control_socket,
            RuntimeDirectory.TABLES,
            "ipv6-forwarding",
            encode=lambda state: f"{' '.join(sorted(state.uplinks))}/{' '.join(sorted(state.accepting_ra))}".encode(),
            decode=lambda text: _OriginalState(*(frozenset(names.split()) for names in text.decode().split("/"))),
        )
        self._original = next(iter(self._copy.read()), None)
        self._later_uplinks = frozenset[str]()
        self._was_enabled = trio.Event()
        if self._original is not None:
            self._later_uplinks = list_uplinks(bridge)
            self._was_enabled.set()
        self.reconciler = Reconciler(
            "ipv6-uplinks", self._block_later_uplinks, impact="the host may route IPv6 for a new interface"
        )
        self._logged_users = frozenset[str]()

    @property
    def unforwarded_interfaces(self) -> frozenset[str]:
        """Return the interfaces between which the host must not route IPv6."""
        if self._original is None:
            return frozenset()
        return frozenset(filter(is_quotable_ifname, self._original.uplinks | self._later_uplinks))

    async def watch_links(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Follow the host's interfaces, from the time at which weave has enabled forwarding."""
        task_status.started()
        await self._was_enabled.wait()
        with listen(nl.NETLINK_ROUTE, _GROUPS) as listener:
            while True:
                self.reconciler.trigger()
                await trio.lowlevel.wait_readable(listener)
                receive_notifications(listener)

    async def _block_later_uplinks(self) -> None:
        if self._original is None:
            return
        before, self._later_uplinks = self.unforwarded_interfaces, list_uplinks(self._bridge)
        if self.unforwarded_interfaces != before or self.reconciler.error:
            await self._load_isolation()

    async def enable(self) -> None:
        """Enable forwarding if it is disabled; raise `EnvironmentFailure` if that fails."""
        if sysctl.is_forwarding(6):
            return
        accepting = sysctl.list_interfaces_accepting_ra().union(self._original.accepting_ra if self._original else ())
        self._original = _OriginalState(list_uplinks(self._bridge), accepting)
        self._copy.write(KEY, self._original)
        self._was_enabled.set()
        await self._load_isolation()
        try:
            sysctl.set_accept_ra(accepting, while_forwarding=True)
            sysctl.enable_ipv6_forwarding()
        except OSError as exc:
            raise EnvironmentFailure(f"cannot set net.ipv6.conf.all.forwarding=1: {exc.strerror}") from exc

    async def release(self) -> None:
        """Undo `enable`, unless the IPv6 address of a container bridge or of a new interface shows another user."""
        if self._original is None:
            return
        if users := list_ipv6_interfaces() - {self._bridge, *self._original.uplinks}:
            if users != self._logged_users:
                self._logged_users = users
                log.warning(
                    "IPv6 forwarding stays on for other interfaces; to disable it, set net.ipv6.conf.all.forwarding=0",
                    extra=fields(interfaces=",".join(sorted(users))),
                )
            return
        try:
            sysctl.disable_ipv6_forwarding()
            sysctl.set_accept_ra(self._original.accepting_ra, while_forwarding=False)
        except OSError as exc:
            raise EnvironmentFailure(f"cannot set net.ipv6.conf.all.forwarding=0: {exc.strerror}") from exc
        self._original = None
        self._copy.wipe()
        await self._load_isolation()


def list_uplinks(weave_bridge: str) -> frozenset[str]:
    """Return the interfaces that can route, except loopback, weave's devices and the bridges of containers."""
    with Netlink() as netlink:
        links = inspection.list_links(netlink)
        lan_bridges = inspection.uplink_bridges(netlink)
    bridges = {link.index for link in links if link.kind == "bridge"}
    names = lan_bridges.union(
        link.name
        for link in links
        if bridges.isdisjoint((link.index, link.master)) and (link.is_up or link.kind != "veth")
    )
    return frozenset(name for name in names if name != "lo" and not name.startswith(weave_bridge))


def list_ipv6_interfaces() -> frozenset[str]:
    """Return the interfaces that have a routable IPv6 address."""
    with Netlink() as netlink:
        addresses = inspection.host_addresses(netlink, ("lo",))
    return frozenset(name for ip, name in addresses.items() if ip.version == 6 and not ip.is_link_local)
