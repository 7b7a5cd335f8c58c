"""Parse the ports and L7 rules of a CiliumNetworkPolicy rule. No I/O."""

import re
from collections.abc import Iterator, Sequence

from weave.defaults import MAX_PORT
from weave.npc.policy.domains import parse_cilium_domain
from weave.npc.policy.model import (
    AnyPort,
    ContentPattern,
    NamedPort,
    Port,
    PortRange,
    Protocol,
    RequestPattern,
    ServerNamePattern,
)
from weave.npc.policy.parsing.fields import (
    Fields,
    ManifestError,
    expect_int,
    expect_list,
    expect_object,
    expect_text,
    quote,
)
from weave.npc.policy.parsing.parts import parse_port_name, parse_protocol
from weave.npc.policy.requests import can_match_via_query_string, parse_regex

MAX_HEADERS_CHARACTERS = 2000
"""The limit on all headers of one rule together, because the proxy limits the length of a map line."""


def parse_ports(
    value: object, field_path: str, *, is_egress: bool
) -> tuple[tuple[Port, ...], tuple[ContentPattern, ...] | None]:
    """Parse one entry of `toPorts` into its ports and its L7 rules."""
    read = expect_object(value, field_path, ("ports", "rules", "serverNames"))
    ports = parse_l4_ports(read, field_path)
    rules = expect_object(read.get("rules"), f"{field_path}.rules", ("http", "dns"))
    if any(entry != {"matchPattern": "*"} for entry in expect_list(rules.get("dns"), f"{field_path}.rules.dns")):
        raise ManifestError(
            f'{field_path}.rules.dns should be matchPattern "*", because weave does not filter DNS queries'
        )
    patterns = expect_list(rules.get("http"), f"{field_path}.rules.http")
    names = expect_list(read.get("serverNames"), f"{field_path}.serverNames")
    if not patterns and not names:
        return ports, None
    l7_field = f"{field_path}.{'rules.http' if patterns else 'serverNames'}"
    if patterns and names:
        raise ManifestError(
            f"{field_path} has rules.http and serverNames; the proxy cannot inspect HTTP inside TLS, so use "
            "a separate toPorts entry for each"
        )
    ports = tuple(port for port in ports if port.protocol is Protocol.TCP)
    if not ports or not all(
        (isinstance(port, PortRange) and port.first == port.last) or (isinstance(port, NamedPort) and not is_egress)
        for port in ports
    ):
        raise ManifestError(f"{l7_field} requires individual TCP ports, not port ranges or other protocols")
    if names:
        return ports, tuple(ServerNamePattern(parse_cilium_domain(entry, l7_field)) for entry in names)
    return ports, tuple(_parse_http_rule(entry, f"{l7_field}[{index}]") for index, entry in enumerate(patterns))


def parse_l4_ports(section: Fields, field_path: str) -> tuple[PortRange | NamedPort | AnyPort, ...]:
    """Parse the `ports` list of a Cilium rule; raise `ManifestError` if it is empty."""
    listed = expect_list(section.get("ports"), f"{field_path}.ports")
    if not listed:
        raise ManifestError(f"{field_path}.ports should have at least one entry")
    return tuple(
        port for index, entry in enumerate(listed) for port in _parse_port(entry, f"{field_path}.ports[{index}]")
    )


def _parse_port(value: object, field_path: str) -> Sequence[PortRange | NamedPort | AnyPort]:
    read = expect_object(value, field_path, ("port", "endPort", "protocol"))
    written = read.get("protocol", "ANY")
    protocols = tuple(Protocol) if written == "ANY" else (parse_protocol(written, f"{field_path}.protocol"),)
    given = read.get("port")  # the API server accepts only strings, but files may have numbers
    port = (
        str(expect_int(given, f"{field_path}.port", 0, MAX_PORT))
        if type(given) is int
        else expect_text(given, f"{field_path}.port")
    )
    if not port.isdecimal():
        name = parse_port_name(port, f"{field_path}.port")
        if "endPort" in read:
            raise ManifestError(f"{field_path} has endPort, which requires port to be a number")
        return [NamedPort(protocol, name) for protocol in protocols]
    if port == "0":
        if read.get("endPort"):
            raise ManifestError(f"{field_path} has endPort with port 0, which means every port; start at port 1")
        return [AnyPort(protocol) for protocol in protocols]
    if port.startswith("0") or not port.isascii():
        raise ManifestError(f"{field_path}.port should be a number like 80, not {quote(port)}")
    first = expect_int(int(port[:6]), f"{field_path}.port", 1, MAX_PORT)
    last = expect_int(read.get("endPort") or first, f"{field_path}.endPort", first, MAX_PORT)
    return [PortRange(protocol, first, last) for protocol in protocols]


def _parse_http_rule(value: object, field_path: str) -> RequestPattern:
    if value is None:
        raise ManifestError(f"{field_path} is null")
    read = expect_object(value, field_path, ("method", "path", "host", "headers", "headerMatches"))
    patterns = {name: parse_regex(read.get(name, ""), f"{field_path}.{name}") for name in ("method", "path", "host")}
    matches = f"{field_path}.headerMatches"
    headers = {
        *(
            _parse_header(entry, f"{field_path}.headers")
            for entry in expect_list(read.get("headers"), f"{field_path}.headers")
        ),
        *(
            _parse_header_match(entry, f"{matches}[{index}]")
            for index, entry in enumerate(expect_list(read.get("headerMatches"), matches))
        ),
    }
    if len(dict(headers)) < len(headers):
        raise ManifestError(f"{field_path} has conflicting values for the same header")
    if sum(len(name) + len(content or "") for name, content in headers) > MAX_HEADERS_CHARACTERS:
        raise ManifestError(
            f"the header names and values in {field_path} exceed {MAX_HEADERS_CHARACTERS} characters in all"
        )
    return RequestPattern(
        patterns["method"],
        patterns["path"],
        patterns["host"].lower(),
        tuple(sorted(headers, key=lambda header: header[0])),
    )


def _parse_header(value: object, field_path: str) -> tuple[str, str | None]:
    name, colon, content = expect_text(value, field_path).partition(":")
    if not name.isascii() or not name.replace("-", "").replace("_", "").isalnum() or not content.isascii():
        raise ManifestError(f"{field_path} should have entries like X-Team: blue, not {quote(value)}")
    return name.lower(), content.strip() if colon else None


def _parse_header_match(value: object, field_path: str) -> tuple[str, str | None]:
    """Parse a header match. Cilium's `mismatch` actions are not supported."""
    read = expect_object(value, field_path, ("name", "value"))
    content = expect_text(read["value"], f"{field_path}.value") if "value" in read else ""
    return _parse_header(
        expect_text(read.get("name"), f"{field_path}.name") + (f": {content}" if content else ""), field_path
    )


def lint_request_patterns(requests: Sequence[ContentPattern]) -> Iterator[str]:
    """Yield warnings about HTTP request patterns that are valid but probably mistakes."""
    for pattern in requests:
        if isinstance(pattern, RequestPattern):
            if pattern.path.endswith("/*"):
                yield (
                    f"the path {quote(pattern.path)} is a regular expression and matches no subpaths; for "
                    f"that, write {quote(f'{pattern.path[:-1]}.*')}"
                )
            if pattern.path and not pattern.path.startswith(("/", "(", "[", ".", "\\")):
                yield (
                    f"no request matches the path {quote(pattern.path)}, because the pattern must match the whole "
                    "path and query, starting with a slash"
                )
            if can_match_via_query_string(pattern.path):
                yield (
                    f"a query string can satisfy the end of the path {quote(pattern.path)}, because a wildcard also "
                    "matches '?'; write [^?] instead of a dot, and [^/?] instead of [^/]"
                )
            if pattern.method.isalpha() and pattern.method.islower():
                yield (
                    f"the method {quote(pattern.method)} is not {quote(pattern.method.upper())}; write it in capitals"
                )
            if encoded := re.search("%[0-9A-Fa-f]{2}", pattern.path.partition(r"\?")[0]):
                yield (
                    f"{quote(encoded[0])} in the path {quote(pattern.path)} never matches, because paths are "
                    "percent-decoded first; write a dot in its place"
                )
            if _occurs_outside_regex_groups(pattern.host, ":") and "[" not in pattern.host:
                yield f"no host matches {quote(pattern.host)}, because the port is not compared; leave it out"


def _occurs_outside_regex_groups(pattern: str, text: str) -> bool:
    """Return whether the first occurrence of the text `text` in a regex is outside all groups; False if absent."""
    before, separator, _ = pattern.partition(text)
    return bool(separator) and before.count("(") == before.count(")")
