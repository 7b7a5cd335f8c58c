"""Compile HTTP rules into the maps with which haproxy filters requests. No I/O.

For each request, haproxy looks up the server and the client in maps, joins the results with the request's fields into
one string, and searches `rules` for a matching line:

    SERVER ,CLIENT, METHOD host /path?query\\r\\nname: value\\r\\n...
    TLS SERVER ,CLIENT, name

For ingress rules, the map `servers` lists the local servers (`ADDRESS:PORT`), and `clients` lists the clients. For
egress rules, `servers` lists the local clients (`ADDRESS>SERVER_PORT`), and `outside` lists the servers.

A match cannot span two fields of that string: patterns never match their field's separator, and a request with a
misplaced space is rejected. A URL path that servers interpret differently, such as one with a `..` segment, is replaced
by a carriage return, which only the rules that allow every path match.

haproxy cannot change several maps atomically, so server and client ids carry a generation. The maps also cannot change
atomically with the nftables rules, and they rely on the nftables rules of their own generation to drop denied
connections. So while the nftables rules change, a request must pass every generation that the kernel may have:

    `combine_maps` ──► load the nftables rules ──► the new maps alone

A row of `servers` is `ID|headers|POLICIES`, followed during a change by the server's ids in the previous generations.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby, takewhile
from operator import eq, itemgetter

from weave.model.addresses import ip_network
from weave.npc.http.config import MAX_PREVIOUS_GENERATIONS, PREVIOUS
from weave.npc.policy.domains import domain_to_regex
from weave.npc.policy.model import ContentPattern, PatternIntersection, RequestPattern, ServerNamePattern
from weave.npc.policy.requests import (
    ANY_PATH,
    PLACEHOLDER,
    exclude_chars_from_regex,
    expanded_regex_length,
    flatten_pattern,
)
from weave.npc.ruleset.requests import HttpRuleset, PortHttpRules

Rows = tuple[tuple[str, str], ...]
Rule = tuple[str, ...]
"""Expressions for consecutive fields of a request. Rules are merged into a prefix tree of these expressions."""
MAPS = ("servers", "clients", "outside", "rules")
MAX_JOINED_CHARACTERS = 4000
"""The length limit of a merged regex. haproxy limits a command to 16 KiB, and a compiled regex to 64 KiB."""
_LINE = "\r\n"
_ANY_KIND = "(?:TLS )?"
_PLAIN_BEGINNING = re.compile(r"[\w/-]{1,40}(?![*+?{])")
"""The literal prefix of a regex. Its length is limited: each character may add a nested group, and PCRE allows 250."""
_OPEN = "open"
"""The id of a server that no longer has HTTP rules, so that its existing proxied connections continue."""
_CLOSED = "closed"
"""An id that no rule matches."""


@dataclass(frozen=True, slots=True)
class HaproxyMaps:
    """The contents of haproxy's map files for one set of HTTP rules."""

    servers: Rows
    clients: Rows
    outside: Rows
    rules: Rows

    def rows(self, name: str) -> Rows:
        """Return the rows of one haproxy map."""
        return {"servers": self.servers, "clients": self.clients, "outside": self.outside, "rules": self.rules}[name]


def compile_haproxy_maps(plan: HttpRuleset, generation: int, former_servers: Sequence[str] = ()) -> HaproxyMaps:
    """Compile the HTTP rules into haproxy maps.

    `former_servers` lists the servers whose HTTP rules were removed; the maps allow all requests to these servers.
    """
    numbers: dict[object, str] = {}
    servers = []
    rules = [_escape_map_key(f"^{_ANY_KIND}{_OPEN} ")]
    dropped_peer_rules = []
    for name, server in (
        *((f"{address}:{port}", requests) for (address, port), requests in plan.ingress_rules.items()),
        *((f"{address}>{port}", requests) for (address, port), requests in plan.egress_rules.items()),
    ):
        identity = (server.policy_names, tuple(server.allowed_requests_by_peer_group.items()))
        if identity not in numbers:
            numbers[identity] = f"{len(numbers)}g{generation}"
            rules += _http_rules_to_map_regexes(numbers[identity], server, generation)
            dropped_peer_rules.append(_dropped_peers_regex(numbers[identity], server, generation))
        has_headers = any(
            isinstance(part, RequestPattern) and part.headers
            for opened in server.allowed_requests_by_peer_group.values()
            for _, pattern in opened or ()
            for part in flatten_pattern(pattern)
        )
        servers.append(
            (
                name,
                f"{numbers[identity]}|{'headers' if has_headers else ''}|{_sanitize_policy_names(server.policy_names)}",
            )
        )
    known = {name for name, _ in servers}
    servers += [(name, f"{_OPEN}||") for name in former_servers if name not in known]
    clients, outside = (
        tuple((str(network), f",{group}g{generation},") for network, group in peers.items())
        for peers in (plan.client_group_by_cidr, plan.server_group_by_cidr)
    )
    return HaproxyMaps(
        tuple(servers), clients, outside, tuple((rule, "allowed") for rule in rules + dropped_peer_rules)
    )


def _dropped_peers_regex(number: str, server: PortHttpRules, generation: int) -> str:
    """Return the regex with which a previous generation passes the peers that its nftables rules drop.

    Only a newer generation can admit such a peer. Without this regex, a new client's first request could get a 403.
    """
    groups = "|".join(map(str, server.allowed_requests_by_peer_group))
    return _escape_map_key(f"^{_ANY_KIND}{number} {PREVIOUS}(?![^ ]*,(?:{groups})g{generation},)")


def _http_rules_to_map_regexes(number: str, server: PortHttpRules, generation: int) -> Iterator[str]:
    """Merge one server's HTTP rules into a few regular expressions, because haproxy evaluates them sequentially."""
    clients: dict[ContentPattern | None, list[int]] = {}
    for client, opened in server.allowed_requests_by_peer_group.items():
        for pattern in {None: None} if opened is None else dict.fromkeys(pattern for _, pattern in opened):
            clients.setdefault(pattern, []).append(client)
    rules = sorted(
        _pattern_to_regex_parts(f"{number} [^ ]*,(?:{'|'.join(map(str, allowed))})g{generation},[^ ]* ", pattern)
        for pattern, allowed in clients.items()
    )
    return (_escape_map_key(f"^{_rules_to_regex(batch)}") for batch in _batch_rules(rules))


def _pattern_to_regex_parts(endpoint_ids: str, pattern: ContentPattern | None) -> Rule:
    """Return the parts of the haproxy regex that allows a request pattern; a pattern of None allows all requests."""
    if pattern is None:
        return (f"{_ANY_KIND}{endpoint_ids}",)
    if isinstance(pattern, PatternIntersection):
        lookahead = "".join(_pattern_to_regex_parts(endpoint_ids, pattern.first))
        return f"(?={lookahead})", *_pattern_to_regex_parts(endpoint_ids, pattern.second)
    if isinstance(pattern, ServerNamePattern):
        return f"TLS {endpoint_ids}", *_split_literal_prefix(domain_to_regex(pattern.name)), f"$(?!{_LINE[1]})"
    method, host = (
        _split_literal_prefix(exclude_chars_from_regex(field or ".*", " ")) for field in (pattern.method, pattern.host)
    )
    path = (
        ("[^\n]*",)
        if pattern.path in ANY_PATH
        else _split_literal_prefix(exclude_chars_from_regex(pattern.path, _LINE))
    )
    return (
        endpoint_ids,
        *method,
        " ",
        *host,
        " ",
        *path,
        f"(?={_LINE})",
        "".join(_header_to_regex(*header) for header in pattern.headers),
    )


def _split_literal_prefix(expression: str) -> Rule:
    """Split an expression into its leading literal characters and the remainder."""
    if "|" in expression:
        return (f"(?:{expression})",)
    plain = _PLAIN_BEGINNING.match(expression)
    end = plain.end() if plain else 0
    return *expression[:end], expression[end:]


def _batch_rules(rules: Sequence[Rule]) -> Iterator[Sequence[Rule]]:
    """Yield the sorted HTTP rules in batches that each fit into one regex of `MAX_JOINED_CHARACTERS`."""
    batch: list[Rule] = []
    length = 0
    for rule in rules:
        shared = len(list(takewhile(bool, map(eq, rule, batch[-1] if batch else (), strict=False))))
        length += sum(map(expanded_regex_length, rule[shared:])) + len("(?:|)")
        if batch and length > MAX_JOINED_CHARACTERS:
            yield batch
            batch = []
            length = sum(map(expanded_regex_length, rule))
        batch.append(rule)
    if batch:
        yield batch


def _rules_to_regex(rules: Sequence[Rule]) -> str:
    """Return one regex that matches any of the sorted HTTP rules, with common prefixes and suffixes factored out."""
    if len(rules) == 1 or not rules[0]:
        return "".join(rules[0])
    beginnings: dict[str, list[str]] = {}
    for first, same in groupby(rules, itemgetter(0)):
        beginnings.setdefault(_rules_to_regex([rule[1:] for rule in same]), []).append(first)
    return _regex_alternation([_regex_alternation(firsts) + rest for rest, firsts in beginnings.items()])


def _regex_alternation(branches: Sequence[str]) -> str:
    return branches[0] if len(branches) == 1 else f"(?:{'|'.join(branches)})"


def _escape_map_key(expression: str) -> str:
    """Escape spaces and control characters, which would terminate a key in a map file."""
    return expression.replace(" ", r"\x20").replace("\r", r"\r").replace("\n", r"\n").replace(PLACEHOLDER, r"\x01")


def _header_to_regex(name: str, value: str | None) -> str:
    """Return the condition that a header occurs exactly once, optionally with a given value."""
    line = f"(?s:.*){_LINE}(?i:{re.escape(name)}):"
    expected = "" if value is None else f" {_escape_regex(value)}{_LINE}"
    return f"(?!{line}{line})(?={line}{expected})"


def _escape_regex(text: str) -> str:
    return re.sub(r"([^A-Za-z0-9 ])", r"\\\1", text)


def _sanitize_policy_names(text: str) -> str:
    return "".join(letter for letter in text if letter.isascii() and letter.isprintable() and letter != "|")


def combine_maps(old: HaproxyMaps, new: HaproxyMaps) -> HaproxyMaps:
    """Return the maps that allow a request only if both `old` and `new` allow it.

    `old` is itself combined if a load of the nftables rules has failed. If haproxy cannot evaluate that many
    generations, the servers of `old` deny all requests.
    """
    if any(len(_server_ids(value)) > MAX_PREVIOUS_GENERATIONS for _, value in old.servers):
        closed = tuple((name, f"{_CLOSED}||" if _server_ids(value) else value) for name, value in old.servers)
        old = HaproxyMaps(closed, (), (), ())
    before = dict(old.servers)
    after = dict(new.servers)
    unfiltered = f"{_OPEN}||"
    return HaproxyMaps(
        tuple(
            (name, _combine_server(before.get(name, unfiltered), after.get(name, unfiltered)))
            for name in before | after
        ),
        _combine_peers(dict(old.clients), dict(new.clients)),
        _combine_peers(dict(old.outside), dict(new.outside)),
        tuple(dict((*old.rules, *new.rules)).items()),
    )


def _server_ids(value: str) -> list[str]:
    """Return the ids in a row of `servers` that can deny a request."""
    current, _, _, *previous = value.split("|")
    return [server_id for server_id in (current, *previous) if server_id != _OPEN]


def _combine_server(old: str, new: str) -> str:
    _, old_headers, old_policies, *_ = old.split("|")
    server_id, headers, policies = new.split("|")
    return "|".join((server_id, headers or old_headers, policies or old_policies, *_server_ids(old)))


def _combine_peers(old: Mapping[str, str], new: Mapping[str, str]) -> Rows:
    networks = list({**old, **new})
    groups = zip(networks, _lookup_peer_groups(old, networks), _lookup_peer_groups(new, networks), strict=True)
    return tuple((network, before + after) for network, before, after in groups)


def _lookup_peer_groups(peers: Mapping[str, str], networks: Sequence[str]) -> Iterator[str]:
    """Look up each CIDR block in a haproxy map of clients or servers, by longest prefix match."""
    lengths = sorted({int(network.partition("/")[2]) for network in peers}, reverse=True)
    for network in networks:
        if network in peers:
            yield peers[network]
            continue
        block = ip_network(network)
        supernets = (str(block.supernet(new_prefix=length)) for length in lengths if length < block.prefixlen)
        yield next((peers[supernet] for supernet in supernets if supernet in peers), "")


def plan_map_updates(maps: HaproxyMaps, *, is_combined: bool) -> list[tuple[str, Rows]]:
    """Return the updates that load `maps`, ordered so that `servers` never refers to a missing generation."""
    return [(name, maps.rows(name)) for name in (reversed(MAPS) if is_combined else MAPS)]


def format_map_rows(rows: Rows) -> str:
    """Return a map as haproxy reads it from a file."""
    return "".join(f"{key} {value}\n" for key, value in rows)


def parse_map_rows(output: str) -> Rows:
    """Parse the output of `show map`, which has an internal id, the key and the value on each line."""
    rows = (line.split(" ", 2) for line in output.splitlines())
    return tuple((row[1], row[2]) for row in rows if len(row) == 3)


def parse_request_counts(output: str) -> Mapping[tuple[str, str], int]:
    """Parse the numbers of allowed and denied requests, by policy."""
    matches = re.findall(r"key=(.*?) use=.* gpc0=([0-9]+) gpc1=([0-9]+)", output)
    return {
        (policies.replace("\\", ""), verdict): count
        for policies, total, refused in matches
        if policies
        for verdict, count in (("allowed", int(total) - int(refused)), ("refused", int(refused)))
    }


def latest_map_generation(maps: HaproxyMaps) -> int:
    """Return the highest generation number in the server and client ids of haproxy's maps; 0 if there are none."""
    return max(
        (
            int(generation)
            for rows in (maps.servers, maps.clients, maps.outside)
            for _, value in rows
            for generation in re.findall(r"[0-9]g([0-9]+)", value)
        ),
        default=0,
    )


def rows_by_map_name(maps: HaproxyMaps) -> Mapping[str, Rows]:
    """Return the rows of each haproxy map, keyed by map name."""
    return {name: maps.rows(name) for name in MAPS}
