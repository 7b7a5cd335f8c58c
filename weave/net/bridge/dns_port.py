"""Serve DNS on port 53 of the bridge's IPs by rewriting the port in nftables, without binding port 53.

A socket at port 53 of any address prevents other programs, such as Pi-hole, from binding `0.0.0.0:53`. The router
therefore listens at `LISTEN_PORT`, and the table `inet weave_dns_port` rewrites the port statelessly:

    query to :53 --> conntrack --> NAT --> host firewall, policy --> rewrite to :6753 --> router
    reply from :6753 --> rewrite to :53 --> conntrack --> NAT --> host firewall, policy --> client

Conntrack, firewalls and policies see only port 53. Other NAT chains see port 6753, because Docker DNATs a published
port 53 on every local address: weave rewrites the port before those chains and restores it after them. The table does
not enable conntrack. While no router listens, queries keep port 53, so that clients get a matching ICMP error.
"""

from collections.abc import Collection
from contextlib import suppress

import trio

from weave.errors import EnvironmentFailure
from weave.model.addresses import IPAddress
from weave.netlink.netfilter.nftables import NFPROTO_INET, NftSetElement, element_transaction
from weave.nft.header_rewrites import can_rewrite_headers
from weave.nft.hooks import DNS_PORT_REWRITE
from weave.nft.managed import ManagedTable
from weave.nft.table import IP, Chain, NftSet, SetUpdateMethod, Table, base_chain, commented_rule

PORT = 53
LISTEN_PORT = 6753
HAS_LISTENER = "socket transparent 0"
"""Matches if a local socket would receive the packet, because no local socket is transparent."""
_PROTOCOLS = ("udp", "tcp")


def port_rewrite_table(addresses: Collection[IPAddress], *, has_socket_match: bool = True) -> Table:
    """Return the nftables table that rewrites the DNS port for these IPs.

    Set `has_socket_match` only if the kernel has the module nft_socket.
    """
    name = DNS_PORT_REWRITE

    def matching(side: str, port: int, action: str, comment: str) -> list[str]:
        return [
            commented_rule(f"th {side}port {port} {ip} {side}addr @listen{version} {action}", comment)
            for version, ip in IP.items()
        ]

    def setting(chain: str, field: str, port: int) -> Chain:
        # older versions of nft would turn an absent UDP checksum into a wrong one
        return Chain(
            chain,
            [
                f"udp checksum 0 udp {field} set {port} udp checksum set 0 return",
                *(f"{protocol} {field} set {port}" for protocol in _PROTOCOLS),
            ],
        )

    hide = matching("d", PORT, "goto to_router", "hide weave DNS from DNAT of port 53")
    restore = matching("d", LISTEN_PORT, "goto to_port_53", "restore port 53 after DNAT")
    deliver = ["jump to_router", *([f"{HAS_LISTENER} accept", "goto to_port_53"] if has_socket_match else [])]
    sets = [
        NftSet(
            f"listen{version}",
            f"type ipv{version}_addr;",
            frozenset(str(address) for address in addresses if address.version == version),
            SetUpdateMethod.NETLINK,
        )
        for version in IP
    ]
    return Table(
        name,
        sets,
        [
            setting("to_router", "dport", LISTEN_PORT),
            setting("to_port_53", "dport", PORT),
            setting("from_port_53", "sport", PORT),
            Chain("deliver", deliver),
            base_chain(name, "before_dnat_prerouting", hide),
            base_chain(name, "after_dnat_prerouting", restore),
            base_chain(name, "before_dnat_output", hide),
            base_chain(name, "after_dnat_output", restore),
            base_chain(name, "queries", matching("d", PORT, "goto deliver", "query to weave DNS")),
            base_chain(name, "replies", matching("s", LISTEN_PORT, "goto from_port_53", "reply from weave DNS")),
        ],
    )


class NftSocketMatchDetector:
    """Detects whether the kernel has nft_socket. Rules need that module to test for a listening local socket."""

    def __init__(self) -> None:
        self.is_supported = True

    async def load_table_with_fallback(self, table: ManagedTable) -> None:
        """Load an nftables table whose rules may need the kernel module nft_socket.

        If loading fails, clear `self.is_supported`, so that the table omits those rules, and try once more.
        """
        try:
            await table.apply()
        except EnvironmentFailure:
            if not self.is_supported:
                raise
            self.is_supported = False
            try:
                await table.apply()
            except EnvironmentFailure:
                self.is_supported = True  # nft_socket was not the cause
                raise


class DnsPortRewriter:
    """Owns the table that rewrites the DNS port."""

    def __init__(self) -> None:
        self.table = ManagedTable(
            "dns-port",
            (DNS_PORT_REWRITE,),
            self._desired_tables,
            impact=f"weave DNS binds port {PORT}, so no other program can bind 0.0.0.0:{PORT}",
        )
        self._addresses: frozenset[IPAddress] = frozenset()
        self._nft_socket_support = NftSocketMatchDetector()
        self._can_rewrite_port = can_rewrite_headers()
        """If not, the router binds port 53."""

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Keep the DNS port rewrite table loaded until cancelled. Omit the socket match if nft_socket is missing."""
        if not self._can_rewrite_port:
            self.table.on_out_of_sync()
            task_status.started()
            return
        with suppress(EnvironmentFailure):  # the reconciler reports the failure
            await self._nft_socket_support.load_table_with_fallback(self.table)
        await self.table.run(task_status)

    def set_addresses(self, addresses: Collection[IPAddress]) -> None:
        """Set the IPs on which port 53 is rewritten to the router's DNS port. The change takes effect immediately."""
        before = self._addresses
        self._addresses = frozenset(addresses)
        if before != self._addresses and self._can_rewrite_port:
            try:
                self.table.update_elements(
                    element_transaction(
                        _listen_address_elements(before - self._addresses),
                        _listen_address_elements(self._addresses - before),
                    )
                )
            except EnvironmentFailure:
                self.table.trigger()  # the reconciler retries, and reports a lasting failure

    def _desired_tables(self) -> list[Table]:
        return [port_rewrite_table(self._addresses, has_socket_match=self._nft_socket_support.is_supported)]


def _listen_address_elements(addresses: Collection[IPAddress]) -> list[NftSetElement]:
    return sorted(
        NftSetElement(NFPROTO_INET, DNS_PORT_REWRITE.name, f"listen{address.version}", address.packed)
        for address in addresses
    )
