"""Decide whether a container's Traefik labels may restrict the clients of its site. No I/O.

The labels are not parsed, because they may be invalid, or meant for another version of Traefik. Whatever is unknown
counts as a restriction: a plugin, a new type of middleware, or a middleware that the container does not define.
"""

import re
from collections.abc import Mapping
from difflib import get_close_matches
from typing import NamedTuple

from weave.api.traffic.sites import SITE_LABEL, is_traefik_enabled, normalise_host_name
from weave.traffic.sites.traefik.rules import guess_host_names

_ADMITS_EVERY_REQUEST = re.compile(
    r"""(addprefix | buffering | chain | compress | contenttype | errors | grpcweb | headers | passtlsclientcert
      | redirectregex | redirectscheme | replacepath | replacepathregex | retry | stripprefix | stripprefixregex)
    (\.(?!allowedhosts|max[a-z]+bodybytes).+)?""",
    re.IGNORECASE | re.VERBOSE,
)
"""Matches `TYPE` or `TYPE.OPTION` of an HTTP middleware that rejects no request."""
_DEFINITION = re.compile(r"traefik\.http\.middlewares\.(?P<name>[^.]+)\.(?P<option>.+)", re.IGNORECASE)
_REFERENCE = re.compile(
    r"traefik\.http\.((routers|services)\.[^.]+|middlewares\.[^.]+\.chain)\.middlewares(\[\d+\])?", re.IGNORECASE
)
_ACCESS_CONTROL = re.compile(
    r"""traefik\.(http|tcp)\.(
        [^=]*\bmiddlewares\b
      | routers\.[^.]+\.tls\.options=
      | routers\.[^.]+\.rule=.*\b(clientip|headers?|method|query)(regexp)?\s*\(
    )""",
    re.IGNORECASE | re.DOTALL | re.VERBOSE,
)
"""Matches `KEY=VALUE` for any other label that may restrict the clients."""
_ROUTER_MIDDLEWARES = re.compile(r"(?P<prefix>.{1,20}routers\.)(?P<router>[^.]+)\.middlewares(\[\d+\])?")
_ROUTER_RULE = re.compile(r"(?P<prefix>traefik\.(http|tcp)\.routers\.)(?P<router>[^.]+)\.rule")
_PREFIXES = ("traefik.http.routers.", "traefik.tcp.routers.")
_MIN_SIMILARITY = 0.92
"""`treafik.http.routers.` is a typo, and `traefik.lan.http.routers.` belongs to another tool."""


class LoginTypo(NamedTuple):
    """A `middlewares` label that misses its router."""

    key: str
    reason: str


def may_restrict_clients(labels: Mapping[str, str]) -> bool:
    """Return whether the labels have a login, an allow list or another check that `weave.site` would bypass."""
    permissive = _list_permissive_middlewares(labels)
    return any(_is_restriction(key, value, permissive) for key, value in labels.items() if value)


def may_router_restrict_clients(labels: Mapping[str, str], router: str) -> bool:
    """Return whether one router has a login, an allow list or another check. `router` is the prefix of its labels."""
    prefix = f"{router.lower()}."
    lowered = {key.lower(): value for key, value in labels.items() if value}
    own = {key: value for key, value in lowered.items() if key.startswith((prefix, "traefik.http.services."))}
    pending = [value for key, value in own.items() if _REFERENCE.fullmatch(key)]
    while pending:
        for name in _split_references(pending.pop().lower()):
            chain = f"traefik.http.middlewares.{name}.chain.middlewares"
            references = {key: value for key, value in lowered.items() if key.startswith(chain) and key not in own}
            own |= references
            pending += references.values()
    permissive = _list_permissive_middlewares(labels)
    return any(_is_restriction(key, value, permissive) for key, value in own.items())


def has_login_for_site_label(labels: Mapping[str, str]) -> bool:
    """Return whether a container's own Traefik router restricts the clients of the host name in its `weave.site`."""
    if SITE_LABEL not in labels or not is_traefik_enabled(labels):
        return False
    host_name = normalise_host_name(labels[SITE_LABEL].strip().partition(" ")[0])
    return any(
        may_router_restrict_clients(labels, key.rpartition(".")[0])
        for key, rule in labels.items()
        if _ROUTER_RULE.fullmatch(key.lower()) and host_name in guess_host_names(rule)
    )


def find_login_typo(labels: Mapping[str, str]) -> LoginTypo | None:
    """Return a `middlewares` label with a login or an allow list that a typo keeps from a router with a rule."""
    permissive = _list_permissive_middlewares(labels)
    references = [
        (key, match["prefix"], match["router"], _split_references(value) - permissive)
        for key, value in sorted(labels.items())
        if (match := _ROUTER_MIDDLEWARES.fullmatch(key.lower()))
    ]
    rules = (_ROUTER_RULE.fullmatch(key.lower()) for key, value in labels.items() if value)
    applied: dict[tuple[str, str], set[str]] = {(rule["prefix"], rule["router"]): set() for rule in rules if rule}
    for _, prefix, router, logins in references:
        applied.get((prefix, router), set()).update(logins)
    for key, prefix, router, logins in references:
        intended = "".join(get_close_matches(prefix, _PREFIXES, n=1, cutoff=_MIN_SIMILARITY))
        if logins and intended and intended != prefix and not logins <= applied.get((intended, router), set()):
            return LoginTypo(key, f"should begin with {intended}")
        unprotected = sorted(name for (kind, name), used in applied.items() if kind == prefix and not logins <= used)
        if unprotected and (prefix, router) not in applied:
            return LoginTypo(key, f"names a router without a rule; add the rule, or name the router {unprotected[0]}")
    return None


def _split_references(value: str) -> set[str]:
    return {name.strip().removesuffix("@docker") for name in value.split(",") if name.strip()}


def _list_permissive_middlewares(labels: Mapping[str, str]) -> set[str]:
    """Return the middlewares that the labels define, and that admit every request. An empty value counts too."""
    options = [match for key in labels if (match := _DEFINITION.fullmatch(key))]
    restrictive = {match["name"].lower() for match in options if not _ADMITS_EVERY_REQUEST.fullmatch(match["option"])}
    return {match["name"] for match in options if match["name"].lower() not in restrictive}


def _is_restriction(key: str, value: str, permissive: set[str]) -> bool:
    if _REFERENCE.fullmatch(key):
        return not _split_references(value) <= permissive
    if match := _DEFINITION.fullmatch(key):
        return match["name"] not in permissive
    return _ACCESS_CONTROL.match(f"{key}={value}") is not None
