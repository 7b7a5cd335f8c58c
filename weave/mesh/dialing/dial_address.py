"""Parses and formats addresses that can be dialled: `host1`, `host1:6783`, `10.0.0.2`, `[fd00::2]:6783`.

All spellings of an address have the same *key*: `host:port` in lower case, with a port and without a final dot.
Nothing is resolved here. An operator may name a host by its DNS name. Other peers may publish only IP addresses, so
that they cannot make weave send DNS queries. Only a configured link-local address may have a zone (`%eth0`). Zones are
never gossiped.
"""

import re
from functools import lru_cache

from weave.errors import LocalError
from weave.model.addresses import ip_address, join_host_port, unmap_ipv4

LONGEST_HOST = 253
"""The longest DNS name; IP addresses are shorter."""
_LABEL = r"[a-z0-9_]([a-z0-9_-]{0,61}[a-z0-9_])?"
_HOST_NAME = re.compile(rf"{_LABEL}(\.{_LABEL})*")
_LAST_LABEL_IS_NUMBER = re.compile(r"(.*\.)?\d+")
"""Recognises mistyped IPv4 addresses such as 10.0.0 or 10.0.0.256, which are not host names."""
_ZONED = re.compile(r"(fe80:[0-9a-f:]+)(%[a-z0-9_.-]{1,15})")
_BRACKETED = re.compile(r"\[([^\[\]]*)\](?::(.*))?")


def normalize_address(text: str, default_port: int) -> str:
    """Normalize a user-supplied peer address to `host:port`; raise `LocalError` if it is invalid."""
    host, port = _parse_host_port(text.strip().lower(), default_port)
    host = host.removesuffix(".")
    zoned = _ZONED.fullmatch(host)
    literal, zone = zoned.groups() if zoned else (host, "")
    if (address := _canonical_ip(literal)) is not None:
        return join_host_port(address + zone, port)
    if not _is_host_name(host):
        raise LocalError(f"{text!r} is not an address to connect to; write it like 192.0.2.7, [fd00::7]:6783 or host1")
    return f"{host}:{port}"


@lru_cache(maxsize=1 << 14)
def normalize_gossiped_address(text: str) -> str | None:
    """Normalize an `ip:port` that a peer published; return None if it is invalid or cannot belong to a peer."""
    try:
        host, port = _parse_host_port(text, 0)
    except LocalError:
        return None
    address = _canonical_ip(host)
    if address is None or port == 0 or ip_address(address).is_multicast or ip_address(address).is_unspecified:
        return None
    return join_host_port(address, port)


def split_address(key: str) -> tuple[str, int]:
    """Split a normalized `host:port` into the host, without brackets, and the port."""
    return host_of(key), int(key.rpartition(":")[2])


def host_of(key: str) -> str:
    """Return the host of a normalized `host:port`, without brackets."""
    return key.rpartition(":")[0].strip("[]")


def _is_host_name(host: str) -> bool:
    """Return whether a string is a valid host name."""
    if len(host) > LONGEST_HOST or _LAST_LABEL_IS_NUMBER.fullmatch(host):
        return False
    return _HOST_NAME.fullmatch(host) is not None


def _parse_host_port(text: str, default_port: int) -> tuple[str, int]:
    """Split an address into host and port; the port is optional."""
    if bracketed := _BRACKETED.fullmatch(text):
        return bracketed[1], default_port if bracketed[2] is None else _parse_port(bracketed[2], text)
    host, colon, port = text.partition(":")
    if not colon or ":" in port:
        return text, default_port
    return host, _parse_port(port, text)


def _parse_port(text: str, whole: str) -> int:
    """Parse a port number; raise `LocalError` if it is invalid."""
    if text.isascii() and text.isdigit() and len(text) <= 5 and 0 < int(text) < 1 << 16:
        return int(text)
    raise LocalError(f"{whole!r} has no valid port number (1 to 65535) after the colon")


def _canonical_ip(host: str) -> str | None:
    """Return an IP address in its canonical form; None if the host is not an IP address."""
    try:
        address = ip_address(host)
    except ValueError:
        return None
    return str(unmap_ipv4(address))
