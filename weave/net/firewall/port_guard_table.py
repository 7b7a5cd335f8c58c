"""Load the anti-spoofing nftables table. A port's entries exist for the whole lifetime of its veth."""

import logging
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace

from weave.logs import fields
from weave.model.addresses import IPInterface
from weave.net.firewall.port_guard import GuardedPort, anti_spoofing_elements, anti_spoofing_table, can_match_nd_target
from weave.net.model import Packed
from weave.netlink.netfilter.nftables import element_transaction
from weave.nft import runner as nft
from weave.nft.hooks import PORTS
from weave.nft.kernel import Nftables
from weave.nft.managed import ManagedTable
from weave.nft.table import Table

log = logging.getLogger("weave.net")

ADVICE = "if the kernel has no nf_tables for bridges, start the router with --no-source-guard"


class AntiSpoofingTable:
    """Owns the anti-spoofing table `weave_ports`. If `enabled` is false, the table is deleted."""

    def __init__(self, kernel: Nftables, *, enabled: bool) -> None:
        self.table = ManagedTable(
            "source-guard",
            (PORTS,),
            self._desired_tables,
            kernel=kernel,
            advice=ADVICE,
            impact="containers can spoof their source addresses",
        )
        self._is_enabled = enabled
        self._ports: dict[str, GuardedPort] = {}
        self._can_match_nd_target = True

    async def start(self, ports: Iterable[GuardedPort]) -> None:
        """Load the anti-spoofing table, with entries for the bridge ports that already exist."""
        self._ports = {port.name: port for port in ports}
        if self._is_enabled and not can_match_nd_target(version := await nft.version()):
            self._can_match_nd_target = False
            log.warning(
                "nft is too old to block spoofed IPv6 neighbour advertisements; install 1.0.3 or newer",
                extra=fields(nft=version),
            )
        await self.table.apply()

    async def wipe(self) -> None:
        """Delete the anti-spoofing table."""
        self._is_enabled = False
        await self.table.apply()

    def allow_source_ips(self, port: GuardedPort) -> None:
        """Add source IPs to a port's anti-spoofing entries. If the port's MAC changed, replace the entries."""
        known = self._ports.get(port.name)
        if known is not None and known.mac == port.mac:
            port = replace(port, addresses=port.addresses | known.addresses)
        self._set_port(port.name, port)

    @contextmanager
    def allow_source_ips_with_rollback(self, port: GuardedPort) -> Iterator[None]:
        """Allow a port's source addresses. If the `with` block fails, roll back the entries of a new port or MAC."""
        before = self._ports.get(port.name)
        try:
            self.allow_source_ips(port)
            yield
        except BaseException:
            if before is None or before.mac != port.mac:
                self._set_port(port.name, before)
            raise

    def revoke_source_ips(self, name: str, addresses: Iterable[IPInterface] | None = None) -> None:
        """Stop accepting these source addresses from a bridge port. If `addresses` is None, drop all its packets."""
        known = self._ports.get(name)
        if known is not None:
            self._set_port(
                name,
                None
                if addresses is None
                else replace(known, addresses=known.addresses - {Packed(address.packed) for address in addresses}),
            )

    def _set_port(self, name: str, port: GuardedPort | None) -> None:
        before = self._ports.pop(name, None)
        if port is not None:
            self._ports[name] = port
        if self._is_enabled and port != before:
            old = anti_spoofing_elements(before) if before else []
            new = anti_spoofing_elements(port) if port else []
            self.table.update_elements(
                element_transaction(
                    [element for element in old if element not in new],
                    [element for element in new if element not in old],
                )
            )

    def _desired_tables(self) -> list[Table]:
        return (
            [anti_spoofing_table(self._ports.values(), match_nd_target=self._can_match_nd_target)]
            if self._is_enabled
            else []
        )
