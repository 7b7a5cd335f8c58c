"""Parse the name servers of a resolv.conf."""

from weave.model.addresses import is_address, strip_zone_id

MAX_NAME_SERVERS = 8
"""The maximum number of nameservers read from a resolv.conf; the C library uses three."""


def parse_name_servers(text: str) -> tuple[str, ...]:
    """Return the addresses in `nameserver` lines, in order and without duplicates; keep scopes such as `%eth0`."""
    servers: dict[str, None] = {}
    for line in text.splitlines():
        words = line.split()
        if len(words) >= 2 and words[0] == "nameserver" and is_address(strip_zone_id(words[1])):
            servers[words[1]] = None
    return tuple(servers)[:MAX_NAME_SERVERS]
