"""Find the host names that the rule of a Traefik router matches.

    rule := term { "||" term }      term := factor { "&&" factor }
    factor := "!" factor | "(" rule ")" | MATCHER "(" [ STRING { "," STRING } ] ")"

A rule is *confined* if it matches no request for another host name. Any matcher that this module does not know, such as
`HostRegexp` or `PathPrefix`, may match every host name.
"""

import re
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass

from weave.api.sites import normalise_host_name

MAX_DEPTH = 32
HOST_MATCHERS = ("host", "hostsni")
_TOKEN = re.compile(r'`[^`]*`|"(?:[^"\\\n]|\\.)*"|&&|\|\||[A-Za-z]+|\S')
_HOST_CALL = re.compile(r"""\bhost(?:sni)?\(\s*[`"']([^`"']*)""", re.IGNORECASE)


class RuleError(ValueError):
    """A rule has a syntax error."""


@dataclass(frozen=True, slots=True)
class Rule:
    """The host names of a rule."""

    host_names: frozenset[str] = frozenset()
    is_confined: bool = False


def parse_rule(text: str) -> Rule:
    """Parse a rule; raise `RuleError` if its syntax is invalid."""
    tokens = deque(_TOKEN.findall(text))
    rule = _parse_alternatives(tokens, MAX_DEPTH)
    if tokens:
        raise RuleError
    return rule


def guess_host_names(text: str) -> frozenset[str]:
    """Return the host names in a rule that may be invalid, for display."""
    return frozenset(filter(None, map(normalise_host_name, _HOST_CALL.findall(text))))


def exclude_host_names(text: str, host_names: Iterable[str]) -> str:
    """Return an HTTP rule that matches like `text`, except for these host names.

    `!Host()` would not do, because Traefik applies a router's TLS options to every name in a `Host` matcher.
    """
    alternatives = "|".join(name.replace(".", r"\.") for name in sorted(host_names))
    return rf"({text.strip()}) && !HostRegexp(`(?i)^({alternatives})\.?$`)"


def _parse_alternatives(tokens: deque[str], depth: int) -> Rule:
    terms = [_parse_term(tokens, depth)]
    while _accept(tokens, "||"):
        terms.append(_parse_term(tokens, depth))
    return Rule(_all_host_names(terms), all(term.is_confined for term in terms))


def _parse_term(tokens: deque[str], depth: int) -> Rule:
    factors = [_parse_factor(tokens, depth)]
    while _accept(tokens, "&&"):
        factors.append(_parse_factor(tokens, depth))
    return Rule(_all_host_names(factors), any(factor.is_confined for factor in factors))


def _parse_factor(tokens: deque[str], depth: int) -> Rule:
    if not depth or not tokens:
        raise RuleError
    if _accept(tokens, "!"):
        _parse_factor(tokens, depth - 1)
        return Rule()
    if _accept(tokens, "("):
        rule = _parse_alternatives(tokens, depth - 1)
        _expect(tokens, ")")
        return rule
    matcher = tokens.popleft()
    if not matcher.isalpha():
        raise RuleError
    names = [normalise_host_name(argument) for argument in _parse_arguments(tokens)]
    return Rule(frozenset(filter(None, names)), all(names)) if matcher.lower() in HOST_MATCHERS else Rule()


def _parse_arguments(tokens: deque[str]) -> list[str]:
    _expect(tokens, "(")
    arguments: list[str] = []
    while not arguments or _accept(tokens, ","):
        if not tokens or len(tokens[0]) < 2 or tokens[0][0] not in '`"':
            raise RuleError
        arguments.append(tokens.popleft()[1:-1])
    _expect(tokens, ")")
    return arguments


def _accept(tokens: deque[str], token: str) -> bool:
    return bool(tokens and tokens[0] == token and tokens.popleft())


def _expect(tokens: deque[str], token: str) -> None:
    if not _accept(tokens, token):
        raise RuleError


def _all_host_names(rules: Iterable[Rule]) -> frozenset[str]:
    return frozenset[str]().union(*(rule.host_names for rule in rules))
