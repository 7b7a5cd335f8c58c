"""Derive the names of a lab's namespaces, devices and addresses.

    namespace  weavelab-<lab>-net           the underlay: one bridge, a port for each host
               weavelab-<lab>-<host>        a host: eth0 on the underlay, a router in it
               weavelab-<lab>-<host>.<name> a container on that host

The underlay uses the documentation ranges of RFC 5737, so its addresses never conflict with a real network.
"""

import re
from ipaddress import IPv4Address, IPv4Network

from weave.errors import LocalError

PREFIX = "weavelab-"
SWITCH = "net"
UNDERLAY = IPv4Network("198.51.100.0/24")
MAX_HOSTS = 200
_NAMESPACE = re.compile(rf"{PREFIX}(.+?)-(?:{SWITCH}|h[0-9]+)(?:\..*)?")
_WORD = re.compile(r"[a-z0-9][a-z0-9-]{0,14}")


def check_name(kind: str, name: str) -> str:
    """Return the name of a lab or container; raise `LocalError` if it cannot be part of a namespace name."""
    if not _WORD.fullmatch(name) or name == SWITCH:
        raise LocalError(
            f"{name!r} is not a valid {kind} name: use 1-15 characters of a-z, 0-9 and '-'; '{SWITCH}' is reserved"
        )
    return name


def namespace(lab: str, *parts: str) -> str:
    """Return the name of the network namespace for the underlay, a host or a container."""
    return f"{PREFIX}{lab}-" + ".".join(parts)


def lab_of_netns(netns: str) -> str | None:
    """Return the lab that a namespace belongs to; None for other namespaces."""
    match = _NAMESPACE.fullmatch(netns)
    return match[1] if match else None


def host_name(number: int) -> str:
    """Return the name of the host with this 1-based index."""
    return f"h{number}"


def underlay_address(number: int) -> IPv4Address:
    """Return the underlay address of the host with this 1-based index."""
    return UNDERLAY.network_address + number


def underlay_mac(number: int) -> str:
    """Return the underlay MAC of the host with this index: locally administered and easy to recognise."""
    return f"02:1a:b0:00:{number >> 8:02x}:{number & 255:02x}"
