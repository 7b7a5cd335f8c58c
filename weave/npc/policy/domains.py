"""Domain names in policies: `api.example.org`, or `*.example.org` for every name below `example.org`. No I/O.

Names are compared in lower case, without the trailing dot. As in ClusterNetworkPolicy, a wildcard matches one or more
labels: `*.example.org` matches `a.example.org` and `b.a.example.org`, but not `example.org`.

CiliumNetworkPolicy writes that wildcard as `**.example.org`, and its `*.example.org` matches exactly one label. The
internal form of the one-label wildcard is `?.example.org`. In `toFQDNs`, a `*` anywhere in a name matches any
characters except a dot. Its internal form is also `?`, as in `api-?.example.org`. A lone `*` matches every name.
"""

import re
from collections.abc import Iterator
from fnmatch import fnmatchcase

from weave.model.dns.domain_names import is_domain
from weave.npc.policy.parsing.fields import ManifestError, expect_text, quote

WILDCARD = "*."
ONE_LABEL = "?."
ANY_NAME = "*"


def parse_domain(value: object, field_path: str) -> str:
    """Parse a domain name, or a wildcard such as `*.example.org`; raise `ManifestError` for anything else."""
    written = expect_text(value, field_path)
    name = written.lower().removesuffix(".")
    if not is_domain(name.removeprefix(WILDCARD)) or name.replace(".", "").isdecimal():
        hint = "; write international names as xn--..." if not written.isascii() else ""
        raise ManifestError(
            f"{field_path} should have names like api.example.org or *.example.org, not {quote(written)}{hint}"
        )
    return name


def parse_cilium_domain(value: object, field_path: str) -> str:
    """Parse a name or wildcard as CiliumNetworkPolicy writes it; raise `ManifestError` for anything else."""
    written = expect_text(value, field_path)
    for cilium_prefix, internal_prefix in (("**.", WILDCARD), ("*.", ONE_LABEL), ("", "")):
        if written.startswith(cilium_prefix):
            name = written.removeprefix(cilium_prefix)
            if "*" in name:
                raise ManifestError(
                    f"{field_path} should have names like api.example.org, *.example.org or "
                    f"**.example.org, not {quote(written)}"
                )
            return internal_prefix + parse_domain(name, field_path)
    raise AssertionError(written)


def parse_fqdn_match_pattern(value: object, field_path: str) -> str:
    """Parse a `matchPattern` of `toFQDNs`; raise `ManifestError` if the pattern is invalid."""
    written = expect_text(value, field_path)
    name = written.lower().removesuffix(".")
    if name in (ANY_NAME, "**"):
        return ANY_NAME
    prefix, rest = (WILDCARD, name.removeprefix("**.")) if name.startswith("**.") else ("", name)
    if "*" not in rest:
        return parse_cilium_domain(written, field_path)
    if not is_domain(rest.replace("*", "a")):
        raise ManifestError(
            f"{field_path} should be a pattern like *.example.org or api-*.example.org, not {quote(written)}"
        )
    return prefix + re.sub(r"\*+", "?", rest)


def is_glob(pattern: str) -> bool:
    """Return whether a domain pattern needs glob matching (`matches_domain`) instead of a lookup by suffix."""
    return pattern == ANY_NAME or "?" in pattern.removeprefix(ONE_LABEL)


def matches_domain(pattern: str, name: str) -> bool:
    """Return whether a lower-case domain name matches `pattern`, a parsed name or wildcard from a policy."""
    if pattern in (name, ANY_NAME):
        return True
    globs = pattern.replace("?", "*").split(".")
    labels = name.split(".")
    if pattern.startswith(WILDCARD):
        labels = labels[-len(globs) :]
    return len(globs) == len(labels) and all(map(fnmatchcase, labels, globs, strict=True))


def domain_to_regex(name: str) -> str:
    """Return a regular expression for the names that a name or wildcard matches."""
    for wildcard, labels in ((WILDCARD, "[^ ]+"), (ONE_LABEL, "[^ .]+")):
        if name.startswith(wildcard):
            return labels + re.escape(name.removeprefix(wildcard[:-1]))
    return re.escape(name)


def matching_patterns(name: str) -> Iterator[str]:
    """Yield the name and all wildcards that match it."""
    yield name
    _, dot, parent = name.partition(".")
    if dot:
        yield ONE_LABEL + parent
    while dot:
        yield WILDCARD + parent
        _, dot, parent = parent.partition(".")
