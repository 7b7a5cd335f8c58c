"""Enable IPv6 forwarding for Docker networks, without changing the host's other traffic.

An interface that forwards ignores router advertisements, unless it has `accept_ra=2`. A host that forwards would also
route between its LANs, so network isolation drops those packets. If the host forwarded already, nothing is changed.

An interface that appears later is reported, not blocked. It may belong to a VPN that enables forwarding itself, which
weave cannot detect, and no rule of that VPN could override a drop in weave's table.
"""

import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.controllers.runtime_table import RuntimeDirectory, RuntimeTable
from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.net.host import inspection, sysctl
from weave.netlink.connection import Netlink
from weave.nft.hooks import is_quotable_ifname

log = logging.getLogger("weave.docker")

KEY = b"interfaces"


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
        self._logged_users = frozenset[str]()

    @property
    def unforwarded_interfaces(self) -> frozenset[str]:
        """Return the interfaces between which the host must not route IPv6."""
        return frozenset(filter(is_quotable_ifname, self._original.uplinks if self._original else ()))

    def list_warnings(self) -> list[Finding]:
        """Return a warning for each IPv6 uplink that has appeared since weave enabled forwarding."""
        if self._original is None or not sysctl.is_forwarding(6):
            return []
        unguarded = (list_ipv6_interfaces() & list_uplinks(self._bridge)) - self.unforwarded_interfaces
        return [codes.IPV6_FORWARDING_OPEN.finding(interface=name) for name in sorted(unguarded)]

    async def enable(self) -> None:
        """Enable forwarding if it is disabled; raise `EnvironmentFailure` if that fails."""
        if sysctl.is_forwarding(6):
            return
        accepting = sysctl.list_interfaces_accepting_ra().union(self._original.accepting_ra if self._original else ())
        self._original = _OriginalState(list_uplinks(self._bridge), accepting)
        self._copy.write(KEY, self._original)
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
