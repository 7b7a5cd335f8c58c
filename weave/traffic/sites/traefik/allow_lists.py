"""Keep Traefik's allow lists from admitting the clients of `docker-proxy`. No I/O.

`docker-proxy` connects from the gateway IP of a Docker bridge, on behalf of any IPv6 client of a published port. That
IP is private, so a list of the private ranges would admit the IPv6 internet.
"""

from collections.abc import Collection, Iterator, Sequence

from weave.model.addresses import IPAddress, IPNetwork, ip_network
from weave.traffic.sites.traefik.labels import Options

ALLOW_LISTS = ("ipallowlist", "ipwhitelist")


def exclude_gateways(middleware: Options, gateways: Collection[IPAddress]) -> Options:
    """Return a middleware whose allow list omits the gateways that it does not name as single IPs."""
    narrowed = {
        kind: {**options, "sourcerange": list(_exclude(options["sourcerange"], gateways))}
        for kind, options in middleware.items()
        if kind in ALLOW_LISTS and options.get("sourcerange")
    }
    return middleware | narrowed


def _exclude(entries: Sequence[str], gateways: Collection[IPAddress]) -> Iterator[str]:
    """Yield the entries, split around the gateways. A single IP, and a prefix that admits every client, stay."""
    for entry in entries:
        prefix = _parse_prefix(entry)
        if prefix is None or prefix.prefixlen in (0, prefix.max_prefixlen) or not any(ip in prefix for ip in gateways):
            yield entry
        else:
            yield from map(str, _split_around(prefix, gateways))


def _split_around(prefix: IPNetwork, excluded: Collection[IPAddress]) -> Iterator[IPNetwork]:
    inside = [ip for ip in excluded if ip in prefix]
    if not inside:
        yield prefix
    elif prefix.num_addresses > 1:
        for half in prefix.subnets():
            yield from _split_around(half, inside)


def _parse_prefix(entry: str) -> IPNetwork | None:
    try:
        return ip_network(entry, strict=False)
    except ValueError:
        return None  # Traefik disables the routers of such a list
