"""Remove what an earlier router process has set up for `--dns-address` IPs that are no longer configured.

Those IPs and their nftables table stay when the router stops, so that DNS fails over. The kernel does not show which
addresses of the bridge they are, so the router lists them in the runtime directory.
"""

from functools import partial

from weave.config.settings import Settings
from weave.controllers.component import Component
from weave.controllers.runtime_table import RuntimeDirectory, RuntimeTable
from weave.model.addresses import IPAddress, parse_address
from weave.net.bridge.dns_address import remove_from_bridge
from weave.nft.hooks import DNS
from weave.nft.runner import remove


def build_stale_address_cleanup(settings: Settings) -> Component:
    """Return the start-up step that removes the former IPs. List it before the components that read the bridge."""
    return Component(name="former DNS addresses", restore_state=partial(_remove_stale_dns_addresses, settings))


async def _remove_stale_dns_addresses(settings: Settings) -> None:
    copies = RuntimeTable(
        settings.socket,
        RuntimeDirectory.DNS_ADDRESSES,
        encode=_encode,
        decode=lambda text: parse_address(text.decode()),
    )
    configured = () if settings.no_dns else settings.dns_addresses
    if former := [address for address in copies.read() if address not in configured]:
        remove_from_bridge(settings.bridge, former)
    if not configured:
        await remove([DNS])
    copies.retain_only(map(_encode, configured))
    for address in configured:
        copies.write(_encode(address), address)


def _encode(address: IPAddress) -> bytes:
    return str(address).encode()
