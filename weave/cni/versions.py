"""The versions of the CNI specification, and the features of each."""

from weave.cni.errors import CniError, ErrorCode

VERSIONS = ("0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0")
"""All versions, the oldest first; a configuration may request any of them."""
OLDEST = VERSIONS[0]
NEWEST = VERSIONS[-1]
_FIRST_WITH_INTERFACES = "0.3.0"
_FIRST_WITH_CHECK = "0.4.0"
_FIRST_WITHOUT_FAMILY = "1.0.0"
_FIRST_WITH_DETAILS = "1.1.0"


def is_known_version(version: str) -> bool:
    """Return whether this is a known version of the CNI specification."""
    return version in VERSIONS


def require_command_support(version: str, verb: str) -> None:
    """Raise `CniError` if this CNI version does not support this operation."""
    if not is_known_version(version):
        raise CniError(
            ErrorCode.INCOMPATIBLE_VERSION,
            f"cniVersion {version[:32]!r} is not supported",
            f"supported versions: {', '.join(VERSIONS)}",
        )
    first = {"CHECK": _FIRST_WITH_CHECK, "GC": _FIRST_WITH_DETAILS, "STATUS": _FIRST_WITH_DETAILS}.get(verb, OLDEST)
    if not _is_version_at_least(version, first):
        raise CniError(
            ErrorCode.INCOMPATIBLE_VERSION,
            f"{verb} needs cniVersion {first} or newer, but the configuration has {version}",
        )


def supports_check(version: str) -> bool:
    """Return whether plugins can be called with CHECK (from 0.4.0)."""
    return _is_version_at_least(version, _FIRST_WITH_CHECK)


def result_has_interfaces(version: str) -> bool:
    """Return whether results list the interfaces and all addresses (from 0.3.0)."""
    return _is_version_at_least(version, _FIRST_WITH_INTERFACES)


def result_has_ip_version_key(version: str) -> bool:
    """Return whether each address in a result has a key `version`, "4" or "6" (0.3.0 to 0.4.0)."""
    return result_has_interfaces(version) and not _is_version_at_least(version, _FIRST_WITHOUT_FAMILY)


def result_has_mtu_and_route_options(version: str) -> bool:
    """Return whether interfaces in a result have an MTU, and routes have options (from 1.1.0)."""
    return _is_version_at_least(version, _FIRST_WITH_DETAILS)


def _is_version_at_least(version: str, first: str) -> bool:
    return VERSIONS.index(version) >= VERSIONS.index(first)
