"""Parse and match the HTTP request patterns of policies. No I/O.

A pattern is a regular expression that must match the whole method, path or host. The CLI evaluates patterns with
Python, and the proxy with PCRE. So only the syntax on which Python, PCRE and Envoy agree is accepted: letters, escaped
punctuation, `.`, character classes, groups, alternatives and repetitions.

As in Cilium, `path` is matched against the path with its query. The server gets the request unchanged, so matching
applies only the path normalisations that all servers perform: percent-encoded characters are decoded, and `//` and
`/./` become `/`. An encoded `/` or `?` (`%2F`, `%3F`) is matched only by the wildcard `.`. A path that servers
interpret differently, such as one with a `..` segment, matches only the patterns that allow every path.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import pairwise
from urllib.parse import unquote

from weave.npc.policy.domains import matching_patterns
from weave.npc.policy.model import ContentPattern, PatternIntersection, RequestPattern, ServerNamePattern
from weave.npc.policy.parsing.fields import ManifestError, expect_text, quote

MAX_PATTERN_CHARACTERS = 1000
MAX_GROUPS = 100
"""The proxy cannot compile groups that are nested much deeper."""
AMBIGUOUS = (
    r"^//|[^!-~]|[#\\]|%(5[cC]|7[fF]|[01])|%(?![0-9a-fA-F]{2})"
    r"|(/|%2[fF])(\.|%2[eE])((\.|%2[eE])?(;|%3[bB])|(\.|%2[eE])(/|%2[fF]|$))"
)
"""Path elements that servers interpret differently. Some servers resolve `..` and some route by the unresolved path;
some strip what follows a semicolon first; some read a leading `//` as a host name. The proxy uses the same pattern."""
ENCODED_DELIMITER = "%[23][fF]"
PLACEHOLDER = "\x01"
"""Stands for an encoded `/` or `?` in a normalised path. Some servers treat these as delimiters, and some as text."""
ANY_PATH = ("", ".*", "/.*")
ONLY_EMPTY = "^$"
"""The pattern that matches only an empty field. An empty pattern matches every field."""
_QUANTIFIERS = "*+?{"
_AMBIGUOUS = re.compile(AMBIGUOUS)
_TOKEN = re.compile(
    r"""
      \\[][.\-/+*?(){}^$|]                                  # a character that would have a meaning
    | \\[dw]
    | (?P<negated>\[\^) (?: [!-Z_-~] | \\[][.\-/+*?(){}^$|dw] )+ \]
    | \[ (?: [!-Z_-~] | \\[][.\-/+*?(){}^$|dw] )+ \]
    | (?P<any>\.)
    | \{[0-9]{1,3}(?:,[0-9]{0,3})?\}
    | [A-Za-z0-9_~!@#%&=:;,/+*?()|-]
""",
    re.VERBOSE,
)
_PIECE = re.compile(r"\\.|\[(?:\\.|[^]])+]|\)\{([0-9]+),?([0-9]*)}|.", re.DOTALL)
"""One regex token: an escape, a character class, a closing parenthesis with a repeat count, or a single character."""
_REPEATED_TWICE = re.compile(r"(?<!\\)[*+?}][*+?{]")
_RESERVED = re.compile(r"--|&&|~~|\|\||\[([:.=]).*\1\]")
"""Non-portable syntax in a character class: Python reserves `--`, `&&`, `~~`, `||`; PCRE rejects `[:a:]`, `[.a.]`."""


@dataclass(frozen=True, slots=True)
class HttpRequest:
    """The fields of an HTTP request that policies match."""

    method: str
    path: str
    """The path and query as the client sent them."""
    host: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)
    """The headers, with lower-case names."""

    def __str__(self) -> str:
        return f"{self.method} {self.path}"


@dataclass(frozen=True, slots=True)
class TlsConnection:
    """The field of a TLS connection that policies match."""

    server_name: str
    """The SNI that the client sent, in lower case."""

    def __str__(self) -> str:
        return f"TLS {self.server_name}"


NOT_HTTP = HttpRequest("", "")
"""The placeholder request for a connection that is neither HTTP nor TLS. It matches no pattern."""


def parse_regex(value: object, field_path: str) -> str:
    """Parse a regular expression; raise `ManifestError` if regex engines may interpret it differently."""
    written = expect_text(value, field_path, MAX_PATTERN_CHARACTERS)
    pattern = written.removeprefix("^")
    if pattern.endswith("$") and not pattern.endswith("\\$"):
        pattern = pattern[:-1]
    if written and not pattern:
        return ONLY_EMPTY
    position = 0
    while position < len(pattern):
        token = _TOKEN.match(pattern, position)
        if token is None or (token[0][0] == "[" and _RESERVED.search(token[0])):
            raise ManifestError(
                f"{field_path} has {quote(pattern[position : position + 10])}, which this version does not "
                "support in a regular expression"
            )
        position = token.end()
    if "(?" in pattern or _REPEATED_TWICE.search(pattern):
        raise ManifestError(f"{field_path} has unsupported regular expression syntax: {quote(written)}")
    if pattern.count("(") > MAX_GROUPS:
        raise ManifestError(f"{field_path} has more than {MAX_GROUPS} groups; split it into several rules")
    try:
        re.compile(pattern, re.ASCII)
    except (re.error, OverflowError) as exc:
        raise ManifestError(f"{field_path} is not a valid regular expression: {exc}") from exc
    if expanded_regex_length(pattern) > MAX_PATTERN_CHARACTERS:
        raise ManifestError(
            f"{field_path} has more than {MAX_PATTERN_CHARACTERS} characters when its counted repetitions "
            "are expanded; use + or * instead"
        )
    return pattern


def expanded_regex_length(expression: str) -> int:
    """Return a regular expression's length after counted repetitions such as `(ab){3}` are expanded."""
    if "){" not in expression:
        return len(expression)
    lengths = [0]
    for piece in _PIECE.finditer(expression):
        if piece[0] == "(":
            lengths.append(1)
        elif piece[0].startswith(")"):
            group = lengths.pop() + 1
            lengths[-1] += group * max(1, *(int(count or 0) for count in piece.groups()))
        else:
            lengths[-1] += len(piece[0])
    return lengths[0]


def exclude_chars_from_regex(pattern: str, excluded: str) -> str:
    """Restrict a regex so that it cannot match any character in `excluded`.

    The HTTP proxy joins a request's fields into one string, and a match must not extend into the next field. A negated
    character class also excludes `PLACEHOLDER`, which stands for an encoded `/` or `?` in a path.
    """

    def confine(token: re.Match[str]) -> str:
        if token["any"]:
            return f"[^{excluded}]"
        if token["negated"]:
            first = token[0].removeprefix("[^")
            return f"[^{excluded}{PLACEHOLDER}" + (rf"\{first}" if first.startswith("-") else first)  # not a range
        return token[0]

    return "()" if pattern == ONLY_EMPTY else _TOKEN.sub(confine, pattern)


def can_match_via_query_string(pattern: str) -> bool:
    """Return whether a query string can supply text that a path pattern requires, as `/admin?.png` does for `.*\\.png`.

    That is so if a repeated wildcard matches `?`, and the rest of the pattern does not match the empty string.
    """
    lexemes = [lexeme[0] for lexeme in _TOKEN.finditer(pattern)]
    is_in_query = False
    for index, (lexeme, quantifier) in enumerate(pairwise(lexemes)):
        is_in_query = lexeme == r"\?" or (is_in_query and lexeme != "|")
        if is_in_query or lexeme[0] not in ".[" or quantifier[0] not in "*+{" or not re.fullmatch(lexeme, "?"):
            continue
        remainder = _remaining_tokens_in_branch(lexemes[index + 2 :])
        if remainder[:1] != [r"\?"] and not _regex_matches_empty_string(remainder):
            return True
    return False


def _remaining_tokens_in_branch(lexemes: Sequence[str]) -> list[str]:
    """Return those of the lexemes after a position in a pattern that are not in another branch than the position."""
    remainder: list[str] = []
    depth = 0
    is_other_branch = follows_group = False
    for lexeme in lexemes:
        if depth == 0 and lexeme in ("|", ")"):  # of a group that was opened before the position
            is_other_branch = lexeme == "|"
            follows_group = True
            continue
        depth += (lexeme == "(") - (lexeme == ")")
        if not is_other_branch and not (follows_group and lexeme[0] in _QUANTIFIERS):
            remainder.append(lexeme)
        follows_group = False
    return remainder


def _regex_matches_empty_string(lexemes: Sequence[str]) -> bool:
    """Return whether a regex matches the empty string. `re` would need exponential time for `(|)(|)...x`."""
    groups = [[True]]  # for each open group, whether each of its branches can be empty so far
    for lexeme, next_lexeme in pairwise([*lexemes, ""]):
        if lexeme == "(":
            groups.append([True])
        elif lexeme == "|":
            groups[-1].append(True)
        elif lexeme[0] not in _QUANTIFIERS:
            is_empty_group = lexeme == ")" and any(groups.pop())
            groups[-1][-1] &= is_empty_group or next_lexeme.startswith(("*", "?", "{0,", "{0}"))
    return any(groups[0])


def normalise_path(target: str) -> str | None:
    """Return a request's normalised URL path, followed by its unchanged query.

    Return None if HTTP servers interpret the path differently, for example because it contains a `..` segment.
    """
    path, mark, query = target.partition("?")
    if not path.startswith("/") or _AMBIGUOUS.search(path):
        return None
    decoded = unquote(re.sub(ENCODED_DELIMITER, PLACEHOLDER, path), "latin-1")
    query_bytes = query.encode(errors="surrogateescape").decode("latin-1")  # the proxy matches bytes
    return re.sub(r"/(\.?/)*(\.\Z)?", "/", decoded) + mark + query_bytes


def matches_l7_pattern(pattern: ContentPattern, content: HttpRequest | TlsConnection) -> bool:
    """Return whether a request or a TLS connection matches a pattern."""
    if isinstance(pattern, PatternIntersection):
        return all(matches_l7_pattern(part, content) for part in flatten_pattern(pattern))
    if isinstance(content, TlsConnection):
        return isinstance(pattern, ServerNamePattern) and pattern.name in matching_patterns(content.server_name)
    return isinstance(pattern, RequestPattern) and matches_request(pattern, content)


def flatten_pattern(pattern: ContentPattern) -> Iterator[RequestPattern | ServerNamePattern]:
    """Yield the patterns of an intersection, or else the pattern itself."""
    if isinstance(pattern, PatternIntersection):
        yield from flatten_pattern(pattern.first)
        yield from flatten_pattern(pattern.second)
    else:
        yield pattern


def matches_request(pattern: RequestPattern, request: HttpRequest) -> bool:
    """Return whether a request matches every field of a pattern."""
    path = normalise_path(request.path)
    has_path = pattern.path in ANY_PATH or (path is not None and _is_full_match(pattern.path, path))
    host = re.sub(r":\d+\Z", "", request.host).lower()
    return (
        bool(request.method)
        and _is_full_match(pattern.method, request.method)
        and has_path
        and _is_full_match(pattern.host, host)
        and all(name in request.headers and value in (None, request.headers[name]) for name, value in pattern.headers)
    )


def _is_full_match(pattern: str, value: str) -> bool:
    return not pattern or _compile_regex(pattern).fullmatch(value) is not None


@lru_cache(1000)
def _compile_regex(pattern: str) -> re.Pattern[str]:
    return re.compile(exclude_chars_from_regex(pattern, "\n"), re.ASCII)


def describe_l7_pattern(pattern: ContentPattern) -> str:
    """Describe a policy's HTTP request pattern or TLS server name for display."""
    if isinstance(pattern, PatternIntersection):
        return " if also ".join(map(describe_l7_pattern, flatten_pattern(pattern)))
    if isinstance(pattern, ServerNamePattern):
        return f"TLS to {pattern.name}"
    parts = [pattern.method or "any method", pattern.path or "any path"]
    parts += [f"host {pattern.host}"] if pattern.host else []
    parts += [f"header {name}" + ("" if value is None else f": {value}") for name, value in pattern.headers]
    return " ".join(parts)
