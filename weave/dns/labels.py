"""Domain names as tuples of labels. Names are always compared in this form.

A label may contain any bytes, even dots, so names cannot be compared as text. Unless stated otherwise, `Labels` are in
lower case (ASCII only, RFC 4343), with the leftmost label first and without the root. `qualify_name` checks the
names that users and containers choose, and explains what is wrong.
"""

import re
from collections.abc import Container, Iterable
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network

from weave.dns.limits import MAX_LABEL_BYTES, MAX_NAME_BYTES
from weave.errors import LocalError
from weave.model.addresses import IPAddress, IPNetwork

type Labels = tuple[bytes, ...]

IN_ADDR_ARPA: Labels = (b"in-addr", b"arpa")
IP6_ARPA: Labels = (b"ip6", b"arpa")
_HOST_LABEL = re.compile(r"[a-z0-9_]([a-z0-9_-]*[a-z0-9_])?")
_NIBBLES = {b"%x" % value: value for value in range(16)}


def labels_of(text: str) -> Labels:
    """Return the labels of a plain name (`c1.weave.local.`), lower-case; the final dot may be missing."""
    return tuple(part.encode() for part in text.lower().rstrip(".").split(".") if part)


def labels_to_wire(labels: Labels) -> bytes:
    """Return the uncompressed wire form of a name."""
    return b"".join(bytes((len(label),)) + label for label in labels) + b"\0"


def is_valid_fqdn(text: str) -> bool:
    """Return whether `text` is a valid host name in lower case, with the final dot, that fits into a DNS message."""
    parts = text.removesuffix(".").split(".")
    return (
        text.endswith(".")
        and len(text) + 1 <= MAX_NAME_BYTES
        and all(len(part) <= MAX_LABEL_BYTES and _HOST_LABEL.fullmatch(part) for part in parts)
    )


def qualify_name(text: str, domain: str) -> str:
    """Return the FQDN under which `text` is registered in `domain`; raise `LocalError` if it is invalid.

    A single label is completed with the domain. A name with several labels must end in the domain.
    """
    name = text.strip().lower()
    if "." not in name.removesuffix("."):
        name = name.removesuffix(".") + "." + domain
    if not name.endswith("."):
        name += "."
    if not name.endswith("." + domain):
        raise LocalError(f"{text!r} is not in the weave domain; use a single label, or a name that ends in .{domain}")
    for part in name.removesuffix("." + domain).split("."):
        _check_host_label(part, text)
    if len(name) + 1 > MAX_NAME_BYTES:
        raise LocalError(f"the name {name[:40]}... has {len(name)} characters; the limit is {MAX_NAME_BYTES - 1}")
    return name


def move_to_domain(text: str, domain: str, former_domains: Iterable[str]) -> str:
    """Return a name that was registered in one of `former_domains` as a name in `domain`.

    A name that is valid in `domain` is returned unchanged. Raise `LocalError` if the name is in none of the domains,
    or becomes too long.
    """
    with suppress(LocalError):
        qualify_name(text, domain)
        return text
    name = text.strip().lower().removesuffix(".") + "."
    former = max((former for former in former_domains if name.endswith("." + former)), key=len, default=None)
    return qualify_name(text if former is None else name.removesuffix(former) + domain, domain)


def _check_host_label(part: str, text: str) -> None:
    if not part:
        raise LocalError(f"{text!r} has an empty label; write it like c1 or c1.weave.local")
    if len(part) > MAX_LABEL_BYTES:
        raise LocalError(f"{part[:40]}... in {text[:80]!r} is longer than {MAX_LABEL_BYTES} characters")
    if not _HOST_LABEL.fullmatch(part):
        raise LocalError(
            f"{text!r} is not a valid host name; use letters, digits, - and _, with no - at either end of a label"
        )


def reverse_name_of(address: IPAddress) -> Labels:
    """Return the reverse name of an address: `4.3.2.1.in-addr.arpa`."""
    return labels_of(address.reverse_pointer)


def reverse_name_to_subnet(labels: Labels) -> IPNetwork | None:
    """Return the subnet that a reverse name represents; None if it is not a valid reverse name.

    `4.3.2.1.in-addr.arpa` is 1.2.3.4/32, `2.1.in-addr.arpa` is 1.2.0.0/16; the same by nibbles in `ip6.arpa`.
    """
    digits = labels[-3::-1]
    if labels[-2:] == IN_ADDR_ARPA and len(digits) <= 4:
        return _parse_reverse_ipv4(digits)
    if labels[-2:] == IP6_ARPA and len(digits) <= 32:
        return _parse_reverse_ipv6(digits)
    return None


def _parse_reverse_ipv4(digits: Labels) -> IPNetwork | None:
    number = 0
    for digit in digits:
        if not (digit.isdigit() and len(digit) <= 3 and int(digit) <= 255 and (digit == b"0" or digit[0] != 0x30)):
            return None
        number = number << 8 | int(digit)
    bits = 8 * len(digits)
    return IPv4Network((IPv4Address(number << 32 - bits), bits))


def _parse_reverse_ipv6(digits: Labels) -> IPNetwork | None:
    number = 0
    for digit in digits:
        if digit not in _NIBBLES:
            return None
        number = number << 4 | _NIBBLES[digit]
    bits = 4 * len(digits)
    return IPv6Network((IPv6Address(number << 128 - bits), bits))


def reverse_zone_label_count(zone_network: IPNetwork) -> int:
    """Return the number of labels in the names of a subnet's reverse zones.

    A name has one label per octet (IPv4) or nibble (IPv6) of the prefix, rounded up, and two labels for `in-addr.arpa`
    or `ip6.arpa`.
    """
    step = 8 if zone_network.version == 4 else 4
    return 2 + -(-zone_network.prefixlen // step)


def find_zone(name: Labels, zones: Container[Labels]) -> Labels:
    """Return the longest zone that contains a name; empty if there is none."""
    return next((name[depth:] for depth in range(len(name)) if name[depth:] in zones), ())
