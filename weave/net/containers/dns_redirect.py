"""DNAT the DNS queries that a container sends to the host's name servers, so that weave DNS answers them.

The router does not use this module: it answers DNS queries in the container's own network namespace. `redirect_dns`
remains because it is public API.
"""

from collections.abc import Iterable
from pathlib import Path

from weave.model.addresses import IPAddress, ip_address, strip_zone_id
from weave.net.host.namespace import namespace
from weave.nft import runner
from weave.nft.hooks import REDIRECT, hook_declaration

DEFAULTS = ("8.8.8.8", "8.8.4.4")
"""The name servers that Docker falls back to if the host's name servers are on loopback."""


def dns_redirect_nft_script(servers: Iterable[str], resolver: IPAddress) -> str:
    """Return the nft commands that replace a container's table of DNS redirection (DNAT) rules."""
    addresses = [ip_address(strip_zone_id(server)) for server in servers]
    upstreams = {address for address in addresses if address.version == 4 and not address.is_loopback}
    listed = ", ".join(sorted(map(str, upstreams or map(ip_address, DEFAULTS))))
    return f"""
table {REDIRECT}
delete table {REDIRECT}
table {REDIRECT} {{
    chain queries {{
        {hook_declaration(REDIRECT, "queries")}
        ip daddr {{ {listed} }} meta l4proto {{ tcp, udp }} th dport 53 dnat to {resolver}
    }}
    chain source {{
        {hook_declaration(REDIRECT, "source")}
        ip daddr {resolver} meta l4proto {{ tcp, udp }} th dport 53 masquerade
    }}
}}
"""


async def redirect_dns(netns: Path, servers: Iterable[str], answering: IPAddress) -> None:
    """DNAT a container's DNS queries for `servers` to the IP `answering`. Do nothing if `answering` is IPv6."""
    if answering.version == 4:
        with namespace(netns) as descriptor:
            await runner.load(
                dns_redirect_nft_script(servers, answering),
                descriptor,
                "redirect a container's DNS queries",
                "the kernel needs nf_tables with NAT",
            )
