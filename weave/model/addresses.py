"""Parse and format IPv4 and IPv6 addresses and prefixes. All other modules parse addresses through this module.

The standard library accepts almost any text as a zone identifier (`fd00::50%eth0`) and prints that text again, so the
text would reach nftables as syntax. These parsers reject zone identifiers; ruff bans the stdlib parsers.
`ip_address`, `ip_network` and `ip_interface` raise `ValueError`; the `parse_` functions raise `LocalError` for users.
"""

import ipaddress
import re
from collections.abc import Mapping
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Interface, IPv6Network

from weave.defaults import MAX_PORT
from weave.errors import LocalError

IPAddress = IPv4Address | IPv6Address
IPInterface = IPv4Interface | IPv6Interface
"""An address together with the prefix of its subnet: `10.32.0.1/12`."""
IPNetwork = IPv4Network | IPv6Network
EVERYWHERE: Mapping[int, IPNetwork] = {4: IPv4Network("0.0.0.0/0"), 6: IPv6Network("::/0")}
"""The default route prefix (`0.0.0.0/0` or `::/0`), by IP version."""
PARSED_INTERFACES = 128
"""The size of the cache of `ip_interface`. An attach parses each of its addresses, and the gateway, several times."""


class _ZoneIdError(ValueError):
    """An IPv6 address has a zone identifier."""


def _reject_zone_id(address: IPAddress) -> None:
    if isinstance(address, IPv6Address) and address.scope_id is not None:
        raise _ZoneIdError("zone identifiers are not supported; remove the % and the interface name")


def ip_address(value: str | bytes | int | IPAddress) -> IPAddress:
    """Call `ipaddress.ip_address`, but raise `ValueError` for a zone identifier."""
    address = ipaddress.ip_address(value)
    _reject_zone_id(address)
    return address


def ip_network(
    value: str | IPAddress | IPNetwork | tuple[str | bytes | int | IPAddress, int], *, strict: bool = True
) -> IPNetwork:
    """Call `ipaddress.ip_network`, but raise `ValueError` for a zone identifier."""
    network = ipaddress.ip_network(value, strict)
    # clearing the host bits also clears the zone identifier, so check the text
    _reject_zone_id(
        ipaddress.ip_interface(value) if isinstance(value, str) and "%" in value else network.network_address
    )
    return network


@lru_cache(maxsize=PARSED_INTERFACES)
def ip_interface(value: str | IPAddress | tuple[str | bytes | int | IPAddress, int]) -> IPInterface:
    """Call `ipaddress.ip_interface`, but raise `ValueError` for a zone identifier."""
    interface = ipaddress.ip_interface(value)
    _reject_zone_id(interface)
    return interface


def strip_zone_id(text: str) -> str:
    """Remove the IPv6 zone identifier (such as `%eth0`) from an address.

    Zone identifiers occur in resolv.conf, and in state files that older versions wrote.
    """
    return re.sub(r"%[^/]*", "", text)


def unmap_ipv4(address: IPAddress) -> IPAddress:
    """Return the IPv4 address in an IPv4-mapped IPv6 address (`::ffff:192.0.2.1`), or else the address itself."""
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address


def unspecified_address(version: int) -> IPAddress:
    """Return `0.0.0.0` or `::`."""
    return ip_address(bytes(4 if version == 4 else 16))


def parse_address(text: str) -> IPAddress:
    """Parse an address from a user; raise `LocalError` if it is invalid."""
    try:
        return ip_address(text.strip())
    except _ZoneIdError as exc:
        raise LocalError(f"{text!r} is not an IP address: {exc}") from exc
    except ValueError as exc:
        raise LocalError(f"{text!r} is not an IP address") from exc


def is_address(text: str) -> bool:
    """Return whether a string is an IP address."""
    try:
        ip_address(text)
    except ValueError:
        return False
    return True


def parse_network(text: str) -> IPNetwork:
    """Parse a subnet from a user (`10.32.0.0/12`); an address alone is a subnet with one host.

    Raise `LocalError` if it is invalid or has host bits.
    """
    try:
        return ip_network(text.strip())
    except ValueError as exc:
        raise LocalError(f"{text!r} is not a subnet: {exc}") from exc


def parse_ip_interface(text: str) -> IPInterface:
    """Parse an address in CIDR notation (`10.32.0.1/12`); raise `LocalError` if it is invalid or has no `/LENGTH`."""
    if "/" not in text:
        raise LocalError(f"{text!r} lacks a prefix length; write it like 10.32.0.1/12")
    try:
        return ip_interface(text.strip())
    except ValueError as exc:
        raise LocalError(f"{text!r} is not an address with a prefix length: {exc}") from exc


def int_to_address(family: int, number: int) -> IPAddress:
    """Return the address of `family` (4 or 6) whose integer value is `number`."""
    return IPv4Address(number) if family == 4 else IPv6Address(number)


def mac_bytes(mac: str) -> bytes:
    """Return the six bytes of a MAC, or of a peer's name, written as `02:00:00:00:00:01`."""
    return bytes.fromhex(mac.replace(":", ""))


def join_host_port(host: str, port: int) -> str:
    """Return `host:port`, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def parse_listen_address(text: str, option: str) -> tuple[str, int] | None:
    """Parse the `ADDRESS:PORT` on which a server listens; return None for `off` or an empty text."""
    if text in ("", "off"):
        return None
    host, _, port = text.rpartition(":")
    if not host or not port.isdecimal() or len(port) > len(str(MAX_PORT)) or not 0 < int(port) <= MAX_PORT:
        raise LocalError(f"{option} {text[:80]!r} should be off, or ADDRESS:PORT with a port from 1 to {MAX_PORT}")
    return str(parse_address(host.strip("[]"))), int(port)


def split_destination(text: str, port: str | None) -> tuple[str, str | None]:
    """Split `192.0.2.1:80`, `[2001:db8::1]:80` or `192.0.2.1:53/udp`, unless a separate `port` is given."""
    host, _, suffix = text.rpartition(":")
    is_bracketed = host.startswith("[") and host.endswith("]")
    address = host[1:-1] if is_bracketed else host
    has_port = suffix and is_address(address) and is_bracketed == (":" in address)
    return (address, suffix) if has_port and not port else (text, port)


def parse_host_ip(address: str) -> IPAddress | None:
    """Return the address part of `192.0.2.1:6783` or `[2001:db8::1]:6783`; None if it is not a literal address."""
    host = address.rpartition(":")[0] if address.count(":") == 1 else address.partition("]")[0].lstrip("[")
    try:
        parsed = ip_address(host.partition("%")[0])
    except ValueError:
        return None
    return unmap_ipv4(parsed)


def is_subnet_of(inner: IPNetwork, outer: IPNetwork) -> bool:
    """Return whether `inner` is a subnet of `outer`; False if their families differ."""
    return inner.version == outer.version and inner.subnet_of(outer)  # type: ignore[arg-type]


def address_to_dns_label(address: str) -> str:
    """Return the DNS label of an endpoint that has no hostname, such as `10-32-0-5` for 10.32.0.5."""
    return address.replace(".", "-").replace(":", "-").strip("-")
