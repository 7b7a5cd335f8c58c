"""The targets of a service whose backend is outside the network: `weave service add --to TARGET --via HOST`. No I/O.

A target is an IP address or a DNS name. Each `--via` host runs one *forwarder* for each address of a target, and the
forwarders are the service's backends.
"""

import re
from collections.abc import Collection, Iterable

from weave.errors import LocalError
from weave.model.addresses import IPAddress, IPNetwork, ip_address, ip_network

MAX_TARGETS = 8
"""The limit for the values of `--to`, and for the addresses to which one host forwards a service."""
FORWARDER_PROJECT = "via"
"""The project and the policy namespace of all forwarders."""
FORWARDER_LABEL = "weave.local/forwarder"
"""The label of a forwarder. Its value is the name of the service."""
FORWARDER_PREFIX = "via:"
"""The start of a forwarder's container ID. No runtime has a colon in its IDs."""
_DNS_NAME = re.compile(r"(?=.{1,254}$)([a-z0-9_][-a-z0-9_]{0,62}\.)*[a-z][-a-z0-9_]{0,62}\.?", re.ASCII)
"""The last label starts with a letter, because the resolver reads `127.1` and `0x7f000001` as addresses."""
_FORBIDDEN_RANGES = {
    "a loopback address": ("127.0.0.0/8", "::1/128"),
    "a link-local address": ("169.254.0.0/16", "fe80::/10"),
    "a multicast address": ("224.0.0.0/4", "ff00::/8"),
    "a reserved address": ("0.0.0.0/8", "240.0.0.0/4", "::/96", "::ffff:0:0/96"),
}


def forwarder_selector(service: str) -> str:
    """Return the backend selector for the forwarders of a service."""
    return f"label:{FORWARDER_LABEL}={service}"


def parse_targets(arguments: Iterable[str]) -> tuple[str, ...]:
    """Normalise and deduplicate the comma-separated values of `--to`; raise `LocalError` if one is invalid."""
    targets = sorted({_parse_target(text.strip().lower()) for argument in arguments for text in argument.split(",")})
    check_target_addresses(targets)
    if len(targets) > MAX_TARGETS:
        raise LocalError(f"--to lists {len(targets)} targets; the limit is {MAX_TARGETS}")
    if len(set(map(target_ip_version, targets))) > 1:
        raise LocalError("--to mixes IPv6 addresses with IPv4 addresses or DNS names; add one service for each family")
    return tuple(targets)


def target_address(target: str) -> IPAddress | None:
    """Return the address of a target; None if the target is a DNS name."""
    try:
        return ip_address(target)
    except ValueError:
        return None


def target_ip_version(target: str) -> int:
    """Return the IP version of a target. A DNS name is resolved to IPv4 addresses."""
    address = target_address(target)
    return 4 if address is None else address.version


def find_forbidden_kind(address: IPAddress, container_ranges: Collection[IPNetwork] = ()) -> str:
    """Return the kind of an address to which no host may forward, such as `a loopback address`; otherwise empty.

    A forwarder to a container would bypass network isolation, and one to a service could forward to itself.
    """
    for kind, ranges in _FORBIDDEN_RANGES.items():
        if any(address in ip_network(text) for text in ranges):
            return kind
    return "an address in the container range" if any(address in range_ for range_ in container_ranges) else ""


def check_target_addresses(targets: Iterable[str], container_ranges: Collection[IPNetwork] = ()) -> None:
    """Raise `LocalError` if a target is an address to which no host may forward."""
    for address in map(target_address, targets):
        if address is not None and (kind := find_forbidden_kind(address, container_ranges)):
            raise LocalError(f"--to {address} is {kind}; specify the device's address on the LAN of the --via host")


def _parse_target(text: str) -> str:
    if (address := target_address(text)) is not None:
        return str(address)
    if _DNS_NAME.fullmatch(text) is None:
        raise LocalError(
            f"--to {text[:80]!r} is neither an IP address nor a DNS name; use 192.168.1.20 or nas.lan, without a port"
        )
    if text.removesuffix(".").rpartition(".")[2] == "localhost":
        raise LocalError(f"--to {text} is a loopback name; specify the device's address on the LAN of the --via host")
    return text
