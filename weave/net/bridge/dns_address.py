"""Provide two DNS server IPs on every host. The first IP is served locally; the second is DNATed to another host.

    container -> first    the bridge has the address, so the local router answers
              -> second   table inet weave_dns: DNAT to the router of another host

While no router listens at the first address, queries for that address are also forwarded to another host. Rejecting the
queries would not make clients fail over quickly: the kernel sends each client only one ICMP error per second, and all
other queries time out. Forwarding needs no local process, because the addresses and the table stay when the router
stops. If no other host answers DNS queries, there is no table, and the local router answers at both addresses.
"""

import errno
from collections.abc import Sequence

from weave.model.addresses import IPAddress, IPInterface, parse_ip_interface
from weave.net.bridge.dns_port import HAS_LISTENER, PORT, NftSocketMatchDetector
from weave.netlink import messages
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.replies import read_link
from weave.nft.hooks import DNS
from weave.nft.managed import ManagedTable
from weave.nft.table import IP, MASQUERADE, Table, base_chain, commented_rule


def dns_forwarding_table(
    addresses: Sequence[IPAddress], servers: Sequence[IPAddress], *, has_socket_match: bool = True
) -> Table | None:
    """Return the nftables table that DNATs DNS queries round-robin to `servers` on other hosts; None without servers.

    `addresses` are the two DNS server IPs that clients use. All queries for the second IP are forwarded. With
    `has_socket_match` (the kernel has nft_socket), container queries for the first IP are also forwarded while no
    router listens. Queries from the host itself need no such rule: they get an immediate ICMP error, because local ICMP
    errors are not rate-limited. Forwarded queries are masqueraded, so that the replies return through this host.
    """
    chains: dict[str, list[str]] = {"prerouting": [], "output": [], "postrouting": []}
    for index, address in enumerate(addresses):
        dnat = _dnat_statement(address, servers)
        ip = IP[address.version]
        if not dnat or not (index or has_socket_match):
            continue
        for protocol in ("udp", "tcp"):  # during NAT, only conntrack has the original port (`dns_port`)
            query = f"{ip} daddr {address} meta l4proto {protocol} ct original proto-dst {PORT}"
            if index:
                for chain in ("prerouting", "output"):
                    chains[chain].append(commented_rule(f"{query} {dnat}", "DNS to another host"))
            else:
                chains["prerouting"] += [
                    commented_rule(f"{query} {HAS_LISTENER} accept", "DNS to the local router"),
                    commented_rule(f"{query} {dnat}", "DNS while no local router listens"),
                ]
        chains["postrouting"].append(
            commented_rule(
                f"ct original {ip} daddr {address} ct status dnat {MASQUERADE}", "DNS forwarded to another host"
            )
        )
    if not chains["postrouting"]:
        return None
    return Table(DNS, [], [base_chain(DNS, name, rules) for name, rules in chains.items()])


def _dnat_statement(address: IPAddress, servers: Sequence[IPAddress]) -> str:
    """Return the nftables DNAT statement for the DNS servers in the IP family of `address`; empty without servers."""
    usable = [server for server in servers if server.version == address.version]
    if len(usable) < 2:
        return f"dnat {IP[address.version]} to {usable[0]}" if usable else ""
    targets = ", ".join(f"{number} : {server}" for number, server in enumerate(usable))
    return f"dnat {IP[address.version]} to numgen inc mod {len(usable)} map {{ {targets} }}"


class DnsAddressManager:
    """Owns the DNS addresses on the bridge, and the table that forwards queries to other hosts."""

    def __init__(self, bridge: str, addresses: Sequence[IPAddress]) -> None:
        """`addresses` are the one or two DNS server IPs that clients query. The caller must start `table.run`."""
        self.addresses = tuple(addresses)
        self.failover_table = ManagedTable(
            "dns-failover", (DNS,), self._desired_tables, impact="DNS queries are not forwarded to other hosts"
        )
        self._bridge = bridge
        self._failover_servers: Sequence[IPAddress] | None = None
        self._nft_socket_support = NftSocketMatchDetector()

    async def reconcile(self, servers: Sequence[IPAddress]) -> None:
        """Add the DNS server IPs to the bridge. DNAT queries for the second DNS IP to the routers `servers`."""
        self._add_to_bridge()
        self._failover_servers = servers
        await self._nft_socket_support.load_table_with_fallback(self.failover_table)

    def _desired_tables(self) -> list[Table] | None:
        if self._failover_servers is None:
            return None
        table = dns_forwarding_table(
            self.addresses, self._failover_servers, has_socket_match=self._nft_socket_support.is_supported
        )
        return [] if table is None else [table]

    def _add_to_bridge(self) -> None:
        with Netlink() as netlink:
            index = read_link(netlink.query(messages.get_link(self._bridge), f"find the bridge {self._bridge}")).index
            batch = [messages.add_address(index, _with_max_prefix_length(address)) for address in self.addresses]
            for error in netlink.run_collecting_errors(batch):
                if error.code != errno.EEXIST:
                    address = self.addresses[error.message_index]
                    raise NetlinkFailure(f"add {address} to the bridge {self._bridge}", error.code, error.reason)


def remove_from_bridge(bridge: str, addresses: Sequence[IPAddress]) -> None:
    """Remove DNS server IPs from the bridge, if it has them."""
    with Netlink() as netlink:
        index = read_link(netlink.query(messages.get_link(bridge), f"find the bridge {bridge}")).index
        for error in netlink.run_collecting_errors(
            [messages.delete_address(index, _with_max_prefix_length(address)) for address in addresses]
        ):
            if error.code != errno.EADDRNOTAVAIL:
                address = addresses[error.message_index]
                raise NetlinkFailure(f"remove {address} from the bridge {bridge}", error.code, error.reason)


def _with_max_prefix_length(address: IPAddress) -> IPInterface:
    return parse_ip_interface(f"{address}/{address.max_prefixlen}")
