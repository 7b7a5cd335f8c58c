"""Parse and validate the request that a CNI plugin executable forwards to the router.

    plugin executable -> router:  NAME=value \0 NAME=value \0 ... \0 \0 standard input
    router -> plugin executable:  exit status, a line feed, standard output

Nothing is escaped: a variable cannot contain a zero byte, and an empty variable separates the variables from standard
input. Only the CNI environment variables are forwarded.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum

from weave.cni.errors import CniError, ErrorCode
from weave.cni.netconf import NetConf, read_cni_version, read_netconf, read_netconf_for_del
from weave.cni.versions import is_known_version, require_command_support
from weave.errors import LocalError

MAX_VARIABLES = 32
PREFIX = "CNI_"
_CONTAINER = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]*", re.ASCII)
_INTERFACE = re.compile(r"[^\s/:]{1,15}")
MAX_CONTAINER_CHARACTERS = 200
"""The maximum length of a container id. The id is stored in the interface alias (at most 255 bytes)."""


class CniCommand(Enum):
    """The operation that a runtime requests."""

    ADD = "ADD"
    DEL = "DEL"
    CHECK = "CHECK"
    GC = "GC"
    STATUS = "STATUS"
    VERSION = "VERSION"


_NEEDS: Mapping[CniCommand, tuple[str, ...]] = {
    CniCommand.ADD: ("CNI_CONTAINERID", "CNI_NETNS", "CNI_IFNAME", "CNI_PATH"),
    CniCommand.CHECK: ("CNI_CONTAINERID", "CNI_NETNS", "CNI_IFNAME", "CNI_PATH"),
    CniCommand.DEL: ("CNI_CONTAINERID", "CNI_IFNAME", "CNI_PATH"),
    CniCommand.GC: ("CNI_PATH",),
    CniCommand.STATUS: ("CNI_PATH",),
    CniCommand.VERSION: (),
}


@dataclass(frozen=True, slots=True)
class RawCniRequest:
    """A raw CNI request: the environment variables and standard input of the plugin executable."""

    environment: Mapping[str, str]
    stdin: bytes


@dataclass(frozen=True, slots=True)
class CniCall:
    """A validated CNI request."""

    command: CniCommand
    container: str
    netns: str
    """Path of the network namespace; can be empty for verbs other than ADD and CHECK."""
    interface: str
    cni_args: Mapping[str, str]
    """The pairs in `CNI_ARGS`."""
    cni_path: tuple[str, ...]
    """The directories in `CNI_PATH`."""
    conf: NetConf
    raw_request: RawCniRequest


def decode_request(body: bytes) -> RawCniRequest:
    """Decode the request that a CNI plugin executable sent; raise `LocalError` if it is malformed."""
    environment: dict[str, str] = {}
    offset = 0
    while True:
        end = body.find(b"\0", offset)
        if end < 0:
            raise LocalError("malformed CNI request: the list of environment variables lacks its terminating NUL")
        entry = body[offset:end]
        offset = end + 1
        if not entry:
            return RawCniRequest(environment, body[offset:])
        name, equals, value = entry.decode("utf-8", "replace").partition("=")
        if not equals or not name.startswith(PREFIX) or name in environment or len(environment) == MAX_VARIABLES:
            raise LocalError(f"malformed CNI request: expected at most {MAX_VARIABLES} unique CNI_* variables")
        environment[name] = value


def parse_cni_call(request: RawCniRequest) -> CniCall:
    """Validate a CNI request; raise `CniError` if it is invalid."""
    verb = _read_command(request.environment)
    if verb is CniCommand.VERSION:
        return _build_call(verb, request, NetConf(read_cni_version(request.stdin), ""))
    _check_environment(verb, request.environment)
    if verb is CniCommand.DEL:
        return _build_call(verb, request, read_netconf_for_del(request.stdin))
    version = read_cni_version(request.stdin)
    if not is_known_version(version):  # the keys may have another meaning in that version
        require_command_support(version, verb.value)
    conf = read_netconf(request.stdin)
    require_command_support(version, verb.value)
    return _build_call(verb, request, conf)


def cni_call_from_environment(request: RawCniRequest, conf: NetConf) -> CniCall:
    """Build a CNI call from a request's environment variables; raise `CniError` if they are invalid.

    This function is for requests whose standard input is not a CNI configuration. It uses `conf` instead.
    """
    verb = _read_command(request.environment)
    _check_environment(verb, request.environment)
    return _build_call(verb, request, conf)


def _build_call(verb: CniCommand, request: RawCniRequest, conf: NetConf) -> CniCall:
    get = request.environment.get
    path = tuple(directory for directory in get("CNI_PATH", "").split(":") if directory)
    return CniCall(
        verb,
        get("CNI_CONTAINERID", ""),
        get("CNI_NETNS", ""),
        get("CNI_IFNAME", ""),
        parse_cni_args(get("CNI_ARGS", "")),
        path,
        conf,
        request,
    )


def _read_command(environment: Mapping[str, str]) -> CniCommand:
    word = environment.get("CNI_COMMAND", "")
    if not word:
        raise CniError(
            ErrorCode.INVALID_ENVIRONMENT,
            "the environment lacks CNI_COMMAND",
            "container runtimes call this program; to attach a container by hand, use `weave attach`",
        )
    try:
        return CniCommand(word)
    except ValueError:
        raise CniError(
            ErrorCode.INVALID_ENVIRONMENT,
            f"CNI_COMMAND {word[:32]!r} is not supported; use one of {', '.join(verb.value for verb in CniCommand)}",
        ) from None


def _check_environment(verb: CniCommand, environment: Mapping[str, str]) -> None:
    """Raise one `CniError` that lists all missing CNI environment variables, or else names a malformed variable."""
    missing = [name for name in _NEEDS[verb] if not environment.get(name)]
    if missing:
        raise CniError(ErrorCode.INVALID_ENVIRONMENT, f"the environment lacks {', '.join(missing)}")
    container = environment.get("CNI_CONTAINERID", "")
    interface = environment.get("CNI_IFNAME", "")
    if "CNI_CONTAINERID" in _NEEDS[verb] and not (
        _CONTAINER.fullmatch(container) and len(container) <= MAX_CONTAINER_CHARACTERS
    ):
        raise CniError(
            ErrorCode.INVALID_ENVIRONMENT,
            f"CNI_CONTAINERID {container[:80]!r} should begin with a "
            f"letter or digit, and have up to {MAX_CONTAINER_CHARACTERS} letters, digits, '_', '.' and '-'",
        )
    if "CNI_IFNAME" in _NEEDS[verb] and not is_interface_name(interface):
        raise CniError(
            ErrorCode.INVALID_ENVIRONMENT,
            f"CNI_IFNAME {interface[:32]!r} should be up to 15 characters with no space, '/' or ':'",
        )


def is_interface_name(name: str) -> bool:
    """Return whether the kernel accepts this as the name of an interface."""
    return bool(_INTERFACE.fullmatch(name)) and name.isascii() and name.isprintable() and name not in (".", "..")


def parse_cni_args(text: str) -> dict[str, str]:
    """Return the pairs in `CNI_ARGS`, `KEY=value;KEY=value`; ignore anything else."""
    pairs = (pair.partition("=") for pair in text.split(";"))
    return {key: value for key, equals, value in pairs if equals}
