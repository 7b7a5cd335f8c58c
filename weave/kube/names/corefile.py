"""Add weave's stub zone to a Corefile, and remove it.

The stub zone is at the top, between two marker comments; the rest of the file stays byte for byte the same. A zone that
another block already serves on the same port is skipped, because CoreDNS rejects duplicate zones.

    # BEGIN weave ...
    weave.local:53 { ... }               forwarded to the router of the node that CoreDNS runs on
    32.10.in-addr.arpa:53 ... { ... }    reverse lookups of pod IPs: Kubernetes first, then weave
    # END weave
    .:53 { ... }                         unchanged

`kubeadm upgrade` rewrites the file without comments. So a block that is identical to a generated block also counts as
weave's.
"""

import re
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass

from weave.api.exports import CLUSTERSET_DOMAIN
from weave.kube.names.caddyfile import BadCorefile, Directive, ServerBlock, imported_files, parse_server_blocks
from weave.model.addresses import IPNetwork

BEGIN = "# BEGIN weave: the agent of weave keeps these lines. DNS_STUB_ZONE=0 in weave-net-options removes them."
END = "# END weave"
CUSTOM_KEY = "weave.server"
"""The name of weave's stub zone file, which the Corefile of k3s and AKS imports."""
_MARKED = re.compile(r"^# BEGIN weave\b[^\n]*\n.*?^# END weave\b[^\n]*(?:\n|\Z)", re.MULTILINE | re.DOTALL)
_BEGIN_LINE = re.compile(r"^# BEGIN weave: the agent[^\n]*\n", re.MULTILINE)
_CUSTOM_SERVERS = re.compile(r"(?:^|/)custom/\*\.server$")
_DEFAULT_PORT = "53"
type _Site = tuple[str, str]
"""A zone and the port on which it is served."""
_NOT_FOR_REVERSE = frozenset(("pods", "fallthrough", "transfer", "upstream", "resyncperiod", "multicluster"))
"""The `kubernetes` plugin options that are not copied to reverse zones: they are irrelevant, or weave sets them."""


@dataclass(frozen=True, slots=True)
class StubZone:
    """The zones that CoreDNS forwards to weave DNS, and the servers to forward to."""

    domain: str
    """The domain, without the trailing dot."""
    pod_ranges: tuple[IPNetwork, ...]
    """The pod ranges."""
    servers: tuple[str, ...]
    """CoreDNS tries the servers in this order."""
    forwards_clusterset_domain: bool = False
    """CoreDNS also forwards `clusterset.local`."""


def add_stub_zone(corefile: str, stub: StubZone, imported_files: Iterable[str] = ()) -> str:
    """Return the Corefile with the stub zone added; raise `BadCorefile` if it cannot be parsed.

    `imported_files` are the contents of the files that the Corefile may import.
    """
    rest = remove_stub_zone(corefile, stub)
    return _render_stub_section(rest, stub, _served_zones(rest, imported_files)) + rest


def remove_stub_zone(corefile: str, stub: StubZone) -> str:
    """Return the Corefile with the stub zone removed."""
    rest = _BEGIN_LINE.sub("", _MARKED.sub("", corefile))
    generated = {block.directives for block in parse_server_blocks(_render_stub_section(rest, stub, ()))}
    for block in reversed(parse_server_blocks(rest)):
        if block.directives in generated:
            rest = rest[: block.start_offset] + rest[block.end_offset :].lstrip()
    return rest


def render_coredns_custom_file(corefile: str, stub: StubZone, imported_files: Iterable[str] = ()) -> str:
    """Return the stub zone as a file for the Corefile to import; `imported_files` are the other imported files."""
    return _render_stub_section(corefile, stub, _served_zones(corefile, imported_files))


def imports_coredns_custom(corefile: str) -> bool:
    """Return whether the Corefile imports server blocks from the ConfigMap `coredns-custom`, as on k3s and AKS."""
    return any(map(_CUSTOM_SERVERS.search, imported_files(corefile)))


def reverse_zones(network: IPNetwork) -> list[str]:
    """Return the reverse DNS zones of a network, such as `32.10.in-addr.arpa`."""
    step = 8 if network.version == 4 else 4
    labels = max(1, -(-network.prefixlen // step))
    parts = network.subnets(new_prefix=labels * step)
    return [".".join(part.network_address.reverse_pointer.split(".")[-labels - 2 :]) for part in parts]


# --- the generated lines---------------------------------------------------------------------------------------------


def _render_stub_section(corefile: str, stub: StubZone, served_zones: Collection[_Site]) -> str:
    """Return the stub zone's server block; empty if the Corefile already serves all of weave's zones."""
    main = _cluster_server_block(parse_server_blocks(corefile))
    port = _DEFAULT_PORT if main is None else _parse_block_key(main.zone_keys[0])[1]
    domains = [stub.domain, *([CLUSTERSET_DOMAIN] if stub.forwards_clusterset_domain else [])]
    zones = domains, [zone for range_ in stub.pod_ranges for zone in reverse_zones(range_)]
    names, addresses = ([zone for zone in part if (zone, port) not in served_zones] for part in zones)
    common = ["errors", *_bind_directive_lines(main)]
    forward = [f"forward . {' '.join(stub.servers)} {{", "    policy sequential", "    health_check 0.5s", "}"]
    lines = [
        *(_render_server_block(names, port, [*common, *forward]) if names else ()),
        *(
            _render_server_block(addresses, port, [*common, *_kubernetes_directive_lines(main), *forward])
            if addresses
            else ()
        ),
    ]
    newline = "\r\n" if "\r\n" in corefile else "\n"
    return "".join(line + newline for line in (BEGIN, *lines, END)) if lines else ""


def _render_server_block(zones: Iterable[str], port: str, body: Iterable[str]) -> Iterator[str]:
    yield " ".join(f"{zone}:{port}" for zone in zones) + " {"
    yield from (f"    {line}" for line in body)
    yield "}"


def _kubernetes_directive_lines(main: ServerBlock | None) -> Iterator[str]:
    """Yield a `kubernetes` directive, so that CoreDNS still answers reverse lookups for cluster addresses."""
    for directive in _find_directives(main, "kubernetes"):
        domains = [
            token for token in directive.tokens[1:] if not token.rstrip(".").endswith(".arpa") and "/" not in token
        ]
        yield " ".join(("kubernetes", *(domains or ["cluster.local"]), "in-addr.arpa", "ip6.arpa", "{"))
        yield from (f"    {' '.join(option)}" for option in directive.options if option[0] not in _NOT_FOR_REVERSE)
        yield "    fallthrough"
        yield "}"


def _bind_directive_lines(main: ServerBlock | None) -> Iterator[str]:
    for directive in _find_directives(main, "bind"):
        yield " ".join(directive.tokens)


def _find_directives(block: ServerBlock | None, name: str) -> list[Directive]:
    return [] if block is None else [directive for directive in block.directives if directive.tokens[0] == name]


def _cluster_server_block(blocks: Iterable[ServerBlock]) -> ServerBlock | None:
    """Return the block with the `kubernetes` plugin, or else the block for the root zone."""
    candidates = [
        block for block in blocks if _find_directives(block, "kubernetes") and not block.zone_keys[0].startswith("(")
    ]
    return candidates[0] if candidates else next((b for b in blocks if _parse_block_key(b.zone_keys[0])[0] == ""), None)


def _served_zones(corefile: str, imported_files: Iterable[str]) -> set[_Site]:
    """Return the DNS zones that the Corefile and its imported files serve."""
    blocks = parse_server_blocks(corefile)
    for text in imported_files:
        with suppress(BadCorefile):
            blocks += parse_server_blocks(text)
    return {_parse_block_key(key) for block in blocks for key in block.zone_keys}


def _parse_block_key(key: str) -> _Site:
    """Parse a server block's key into the zone (without the trailing dot) and the port."""
    place = key.lower().removeprefix("dns://")
    zone, colon, port = place.rpartition(":")
    if not colon or not port.isdecimal():
        zone = place
        port = _DEFAULT_PORT
    return zone.rstrip("."), port
