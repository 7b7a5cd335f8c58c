"""The domain names that policies accept, and that flows record. No I/O."""

import re
from collections.abc import Sequence

MAX_DOMAIN_CHARACTERS = 253
MAX_NAMES_PER_IP = 4
"""The number of names that a flow lists. Any number of names can resolve to one IP of a CDN."""
_LABEL = r"[a-z0-9_]([-a-z0-9_]{0,61}[a-z0-9_])?"
_NAME = re.compile(rf"({_LABEL}\.)+{_LABEL}", re.ASCII)


def is_domain(name: str) -> bool:
    """Return whether a lower-case string without a trailing dot is a domain name with at least two labels."""
    return len(name) <= MAX_DOMAIN_CHARACTERS and _NAME.fullmatch(name) is not None


def is_host_name(name: str) -> bool:
    """Return whether a string is a domain name that cannot be mistaken for an IP address."""
    return is_domain(name) and not name.replace(".", "").isdecimal()


def merge_names(latest: Sequence[str], earlier: Sequence[str]) -> tuple[str, ...]:
    """Return the `MAX_NAMES_PER_IP` latest names of an IP, the latest first."""
    return tuple(dict.fromkeys((*latest, *earlier)))[:MAX_NAMES_PER_IP]
