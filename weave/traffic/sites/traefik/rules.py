"""Find the host names and the paths that the rule of a Traefik router matches.

    rule := term { "||" term }      term := factor { "&&" factor }
    factor := "!" factor | "(" rule ")" | MATCHER "(" [ STRING { "," STRING } ] ")"

A rule is *confined* if it matches no request for another host name. Any matcher that this module does not know, such as
`HostRegexp` or `PathPrefix`, may match every host name.

Traefik 2 rejects a document with the option `ruleSyntax`. So a rule that weave writes must be safe in both syntaxes.
"""

import re
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import product

from weave.api.traffic.sites import normalise_host_name

MAX_DEPTH = 32
HOST_MATCHERS = ("host", "hostsni")
AND, OR, NOT = "&&", "||", "!"
_PATH_MATCHERS = {name.lower(): name for name in ("Path", "PathPrefix", "PathRegexp")}
_VERSION_DEPENDENT = re.compile(r'\{[^0-9]|^".*\\')
"""Matches a quoted argument that may be a template of Traefik 2, or that has an escape sequence."""
_PATH_SYNTAX = re.compile(r"[{%\\]")
"""Matches the start of a template of Traefik 2, or of an escape sequence."""
_PLAIN_PREFIX = re.compile(r'(?<!!)PathPrefix\([`"](/[A-Za-z0-9._~/-]*)[`"]\)')
_TOKEN = re.compile(r'`[^`]*`|"(?:[^"\\\n]|\\.)*"|&&|\|\||[A-Za-z]+|\S')
_LITERAL_RUN = re.compile(r"(?:[a-z0-9-]|\\\.)+")
_HOST_CALL = re.compile(r"""\bhost(?:sni)?\(\s*[`"']([^`"']*)""", re.IGNORECASE)


class RuleError(ValueError):
    """A rule has a syntax error."""


@dataclass(frozen=True, slots=True)
class Rule:
    """A rule or a part of a rule, with its host names."""

    host_names: frozenset[str] = frozenset()
    is_confined: bool = False
    operator: str = field(default="", compare=False)
    """`AND`, `OR`, `NOT`, or the name of a matcher in lower case."""
    operands: tuple[Rule, ...] = field(default=(), compare=False)
    arguments: tuple[str, ...] = field(default=(), compare=False, repr=False)
    """The arguments of a matcher, with their quotes."""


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


def match_other_host_names(host_names: Iterable[str]) -> str:
    """Return an HTTP rule for all host names except these. Each version of Traefik reads one matcher as a literal.

    `!Host()` would not do, because Traefik applies a router's TLS options to every name in a `Host` matcher.
    """
    alternatives = "|".join(name.replace(".", r"\.") for name in sorted(host_names))
    expression = rf"(?i:{alternatives})\.?"
    return f"!HostRegexp(`^{expression}$`) && !HostRegexp(`{{name:{expression}}}`)"


def has_negation(rule: Rule) -> bool:
    """Return whether any part of a rule is negated."""
    return rule.operator == NOT or any(map(has_negation, rule.operands))


def find_routed_prefix(rule: Rule, host_name: str) -> str:
    """Return a path prefix at which a rule is certain to match every request for a host name; else empty."""
    condition = _condition_for(rule, host_name, result=True)
    if isinstance(condition, bool):
        return "/" if condition else ""
    prefix = None if AND in condition else _PLAIN_PREFIX.search(condition)
    return "" if prefix is None else prefix[1]


def may_match_host_name(rule: Rule, host_name: str) -> bool:
    """Return whether a rule may match some request for a host name."""
    if rule.operator in (AND, OR):
        results = (may_match_host_name(operand, host_name) for operand in rule.operands)
        return all(results) if rule.operator == AND else any(results)
    if rule.operator == "hostregexp":
        return any(_has_literal_ends(host_name, quoted[1:-1].lower()) for quoted in rule.arguments)
    return match_unrouted_paths([rule], host_name) is not True


def _has_literal_ends(host_name: str, expression: str) -> bool:
    """Return whether a name has the text at both ends of an expression. To run the expression could take hours."""
    body = expression.removeprefix("^").removesuffix("$")
    for run in () if "|" in body else _LITERAL_RUN.finditer(body):
        text = run[0].replace("\\", "")[1:-1]  # the first character may end an escape, and the last may be optional
        if (run.start() == 0 or run.end() == len(body)) and text not in host_name:
            return False
    return True


def are_disjoint(rule: Rule, other: Rule) -> bool:
    """Return whether it is certain that no request matches two rules, by their host names or their path prefixes."""
    for first, second in ((rule, other), (other, rule)):
        if first.is_confined and first.host_names.isdisjoint(second.host_names):
            names = () if second.is_confined else first.host_names
            if not any(may_match_host_name(second, name) for name in names):
                return True
    prefixes = product(_list_path_prefixes(rule), _list_path_prefixes(other))
    return not any(first.startswith(second) or second.startswith(first) for first, second in prefixes)


def _list_path_prefixes(rule: Rule) -> list[str]:
    """Return prefixes of which each matching request has at least one."""
    if rule.operator == OR:
        return [prefix for operand in rule.operands for prefix in _list_path_prefixes(operand)]
    if rule.operator == AND:
        return max(map(_list_path_prefixes, rule.operands), key=lambda prefixes: min(map(len, prefixes)))
    if rule.operator in ("path", "pathprefix"):
        return [_PATH_SYNTAX.split(quoted[1:-1])[0] for quoted in rule.arguments]
    return [""]


def match_unrouted_paths(rules: Iterable[Rule], host_name: str) -> str | bool:
    """Return an HTTP rule for the paths of a host name that none of `rules` can match; True for all, False for none.

    A client chooses its method, headers and source IP. So a path counts as routed if any request for it can match.
    """
    return intersect_paths(_condition_for(rule, host_name, result=False) for rule in rules)


def intersect_paths(paths: Iterable[str | bool]) -> str | bool:
    """Return the paths that all these results of `match_unrouted_paths` have."""
    return _combine(AND, list(paths))


def _condition_for(rule: Rule, host_name: str, *, result: bool) -> str | bool:
    """Return a condition under which a rule is certain to have this result, for a request for the host name."""
    if rule.operator == NOT:
        return _condition_for(rule.operands[0], host_name, result=not result)
    if rule.operator in (AND, OR):
        conditions = [_condition_for(operand, host_name, result=result) for operand in rule.operands]
        return _combine(AND if (rule.operator == AND) == result else OR, conditions)
    conditions = [_matcher_condition(rule.operator, quoted, host_name, result=result) for quoted in rule.arguments]
    return bool(conditions) and _combine(OR if result else AND, conditions)


def _matcher_condition(matcher: str, quoted: str, host_name: str, *, result: bool) -> str | bool:
    argument = quoted[1:-1]
    if _VERSION_DEPENDENT.search(quoted):
        return False
    if matcher == "host" and argument.startswith("*."):
        return not result and not host_name.endswith(argument[1:].lower().rstrip("."))
    if matcher == "host" and (name := normalise_host_name(argument)):
        return (name == host_name) == result
    if matcher == "hostregexp" and not result:  # unlike an expression, `Host` ignores a trailing dot
        return f"(!HostRegexp({quoted}) && HostRegexp(`[^.]$`))"  # never true in the syntax of Traefik 2
    if (matcher, argument) == ("pathprefix", "/"):
        return result
    return matcher in _PATH_MATCHERS and f"{'' if result else NOT}{_PATH_MATCHERS[matcher]}({quoted})"


def _combine(operator: str, conditions: list[str | bool]) -> str | bool:
    decisive = operator == OR
    if decisive in conditions:
        return decisive
    texts = sorted({condition for condition in conditions if isinstance(condition, str)})
    if len(texts) > 1:
        return f"({f' {operator} '.join(texts)})"
    return texts[0] if texts else not decisive


def _parse_alternatives(tokens: deque[str], depth: int) -> Rule:
    terms = [_parse_term(tokens, depth)]
    while _accept(tokens, OR):
        terms.append(_parse_term(tokens, depth))
    return Rule(_all_host_names(terms), all(term.is_confined for term in terms), OR, tuple(terms))


def _parse_term(tokens: deque[str], depth: int) -> Rule:
    factors = [_parse_factor(tokens, depth)]
    while _accept(tokens, AND):
        factors.append(_parse_factor(tokens, depth))
    return Rule(_all_host_names(factors), any(factor.is_confined for factor in factors), AND, tuple(factors))


def _parse_factor(tokens: deque[str], depth: int) -> Rule:
    if not depth or not tokens:
        raise RuleError
    if _accept(tokens, NOT):
        return Rule(operator=NOT, operands=(_parse_factor(tokens, depth - 1),))
    if _accept(tokens, "("):
        rule = _parse_alternatives(tokens, depth - 1)
        _expect(tokens, ")")
        return rule
    matcher = tokens.popleft().lower()
    if not matcher.isalpha():
        raise RuleError
    arguments = tuple(_parse_arguments(tokens))
    if matcher not in HOST_MATCHERS:
        return Rule(operator=matcher, arguments=arguments)
    names = [normalise_host_name(argument[1:-1]) for argument in arguments]
    return Rule(frozenset(filter(None, names)), all(names), matcher, arguments=arguments)


def _parse_arguments(tokens: deque[str]) -> list[str]:
    _expect(tokens, "(")
    arguments: list[str] = []
    while not arguments or _accept(tokens, ","):
        if not tokens or len(tokens[0]) < 2 or tokens[0][0] not in '`"':
            raise RuleError
        arguments.append(tokens.popleft())
    _expect(tokens, ")")
    return arguments


def _accept(tokens: deque[str], token: str) -> bool:
    return bool(tokens and tokens[0] == token and tokens.popleft())


def _expect(tokens: deque[str], token: str) -> None:
    if not _accept(tokens, token):
        raise RuleError


def _all_host_names(rules: Iterable[Rule]) -> frozenset[str]:
    return frozenset[str]().union(*(rule.host_names for rule in rules))
