"""Decide whether a container's Traefik labels may restrict the clients of its site. No I/O.

The labels are not parsed, because they may be invalid, or meant for another version of Traefik. Whatever is unknown
counts as a restriction: a plugin, a new type of middleware, or a middleware that the container does not define.
"""

import re
from collections.abc import Mapping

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


def may_restrict_clients(labels: Mapping[str, str]) -> bool:
    """Return whether the labels have a login, an allow list or another check that `weave.site` would bypass."""
    permissive = _list_permissive_middlewares(labels)
    return any(_is_restriction(key, value, permissive) for key, value in labels.items() if value)


def _list_permissive_middlewares(labels: Mapping[str, str]) -> set[str]:
    """Return the middlewares that the labels define, and that admit every request. An empty value counts too."""
    options = [match for key in labels if (match := _DEFINITION.fullmatch(key))]
    restrictive = {match["name"].lower() for match in options if not _ADMITS_EVERY_REQUEST.fullmatch(match["option"])}
    return {match["name"] for match in options if match["name"].lower() not in restrictive}


def _is_restriction(key: str, value: str, permissive: set[str]) -> bool:
    if _REFERENCE.fullmatch(key):
        return any(name.strip().removesuffix("@docker") not in permissive for name in value.split(",") if name.strip())
    if match := _DEFINITION.fullmatch(key):
        return match["name"] not in permissive
    return _ACCESS_CONTROL.match(f"{key}={value}") is not None
