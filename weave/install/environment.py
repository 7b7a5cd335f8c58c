"""Read and change the options file, /etc/weave/weave.env. No I/O; `files` reads and writes it.

The file has `NAME=value` lines (systemd.exec(5)). This module does not change a line that has quotes or a line
continuation: an error asks the user to edit that line.
"""

import re
import shlex
from collections.abc import Container, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from weave.config.options import DEFAULT_CONTROL_PORT, argparse_actions_by_option, build_parser
from weave.defaults import SHARED_OPTIONS
from weave.errors import LocalError
from weave.install.layout import ENVIRONMENT, PASSWORD, PREVIOUS_PASSWORD
from weave.mesh.dialing.dial_address import normalize_address, split_address

if TYPE_CHECKING:
    from weave.mesh.keys.invitations import JoinSettings

PEERS = "WEAVE_PEERS"
OPTIONS = "WEAVE_OPTIONS"
VARIABLES = (OPTIONS, PEERS, "WEAVE_NPC_OPTIONS")
PASSWORD_OPTION = f"--password-file={PASSWORD}"
NO_PASSWORD_OPTION = "--no-password"  # noqa: S105 - the name of an option
REJOIN_OPTION = "--rejoin"
PREVIOUS_PASSWORD_OPTION = f"--accept-password-file={PREVIOUS_PASSWORD}"
RESET_OPTIONS = ("--bridge", "--vxlan-port", "--state-dir")
"""The options that `weave reset --force` needs if no router runs."""
LIST_OPTIONS = ("--ipalloc-range", "--ipalloc-default-subnet", "--network-range", "--cluster-peer")
_PASSWORD_CHOICE = frozenset({"--password-file", NO_PASSWORD_OPTION})
_SPECIAL = re.compile(r"""['"\\]""")
_ASSIGNMENT = re.compile(r"\s*(?P<export>export\s+)?(?P<setting>WEAVE_\w+\s*=.*?)(?P<comment>(?<=[\s=])#.*)?")


def repair_systemd_syntax(text: str) -> tuple[str, list[str]]:
    """Rewrite the lines that a shell accepts and systemd misreads; return the text, and a message for each line."""
    lines: list[str] = []
    messages: list[str] = []
    for number, line in enumerate(text.splitlines(), 1):
        match = _ASSIGNMENT.fullmatch(line)
        if match is None or not (match["export"] or match["comment"]) or _has_open_quote(match["setting"]):
            lines.append(line)
            continue
        lines += filter(None, (match["comment"], match["setting"].rstrip()))
        if match["export"]:
            messages.append(f"line {number} of {ENVIRONMENT} starts with `export`, so systemd ignores the line")
        if match["comment"]:
            messages.append(f"line {number} of {ENVIRONMENT} ends in a comment, which systemd reads as arguments")
    return ("\n".join([*lines, ""]) if messages else text), messages


def describe_overridden_lines(text: str) -> list[str]:
    """Return a warning for each line whose value is lost, because a later line sets the same variable.

    Such lines are not repaired: only their author knows whether the later line should extend or replace them.
    """
    lines = text.splitlines()
    return [
        f"systemd ignores `{lines[index].strip()}` in {ENVIRONMENT}, because a later line sets {name} again; "
        "merge the lines into one"
        for name in VARIABLES
        for index in _find_variable_lines(text, name)[:-1]
        if lines[index].partition("=")[2].strip()
    ]


def changed_lines(before: str, after: str) -> list[str]:
    """Return the effective assignments of the options file `after` that the file `before` does not have."""
    return [line for line in _effective_lines(after) if line not in _effective_lines(before)]


def _effective_lines(text: str) -> list[str]:
    return [text.splitlines()[index] for name in VARIABLES for index in _find_variable_lines(text, name)[-1:]]


def _has_open_quote(text: str) -> bool:
    return text.count('"') % 2 == 1 or text.count("'") % 2 == 1


def read_variable(text: str, name: str) -> list[str]:
    """Split a variable's value into arguments; empty if unset. Raise `LocalError` for quotes or continued lines."""
    index = _find_variable_line(text, name)
    return [] if index is None else _split_arguments(text.splitlines()[index], index, name)


def set_variable(text: str, name: str, arguments: Sequence[str]) -> str:
    """Return the text of the options file with the variable `name` set to `arguments`. Other lines stay unchanged."""
    index = _find_variable_line(text, name)
    line = f"{name}={' '.join(arguments)}"
    lines = text.splitlines()
    if index is None:
        return "\n".join([*lines, line, ""])
    _split_arguments(lines[index], index, name)
    return "\n".join([*lines[:index], line, *lines[index + 1 :], ""])


def add_peers(text: str, peers: Iterable[str]) -> str:
    """Return the text of the options file with `peers` added to the configured peers."""
    known = read_variable(text, PEERS)
    merged = list(dict.fromkeys([*known, *peers]))
    return text if merged == known else set_variable(text, PEERS, merged)


def peers_not_dialled(text: str, targets: Sequence[str]) -> list[str]:
    """Return the configured peers that are not among a router's targets. A peer without a port matches any port."""
    addresses = [normalize_address(target, DEFAULT_CONTROL_PORT) for target in targets]
    return [
        peer
        for peer in read_variable(text, PEERS)
        if not any(normalize_address(peer, split_address(address)[1]) == address for address in addresses)
    ]


def _find_variable_line(text: str, name: str) -> int | None:
    """Return the index of the line that sets a variable; the last such line wins."""
    return max(_find_variable_lines(text, name), default=None)


def _find_variable_lines(text: str, name: str) -> list[int]:
    return [index for index, line in enumerate(text.splitlines()) if re.match(rf"\s*{name}\s*=", line)]


def _split_arguments(line: str, index: int, name: str) -> list[str]:
    value = line.partition("=")[2].strip()
    try:
        plain = " ".join(shlex.split(value))
    except ValueError:  # a quote that is closed on a later line, or a line that is continued
        plain = "\\"
    if _SPECIAL.search(plain) or value.endswith("\\"):
        raise LocalError(
            f"line {index + 1} of {ENVIRONMENT} has quotes or a line continuation, so this command "
            f"cannot change it; edit {name} in that file manually"
        )
    return plain.split()


def apply_join_settings(text: str, network: JoinSettings) -> str:
    """Return the options file's text, with the password and network-wide options of the network being joined."""
    kept = list(without_options(read_variable(text, OPTIONS), {*SHARED_OPTIONS, "--password", *_PASSWORD_CHOICE}))
    password = PASSWORD_OPTION if network.password else NO_PASSWORD_OPTION
    arguments = [password, *kept, *(f"{name}={value}" for name, value in network.shared_options.items())]
    return text if arguments == read_variable(text, OPTIONS) else set_variable(text, OPTIONS, arguments)


def add_option(text: str, argument: str) -> str:
    """Return the options file with one more option, unless the file has that option already."""
    arguments = read_variable(text, OPTIONS)
    return text if argument in arguments else set_variable(text, OPTIONS, [*arguments, argument])


def replace_options(text: str, options: Sequence[str]) -> str:
    """Return the options file with `options`, each one argument. They replace the options of the same names."""
    if not options:
        return text
    replaced = {spelling for option in options for spelling in option_aliases(option.partition("=")[0])}
    return set_variable(text, OPTIONS, [*without_options(read_variable(text, OPTIONS), replaced), *options])


def without_membership(text: str) -> str:
    """Return the options file without the peers and the options that need the password of the previous network."""
    left = (REJOIN_OPTION, PREVIOUS_PASSWORD_OPTION)
    options = [argument for argument in read_variable(text, OPTIONS) if argument not in left]
    return set_variable(set_variable(text, OPTIONS, options), PEERS, ())


def unset_options(text: str, names: Sequence[str]) -> str:
    """Return the options file without these options. Unsetting a password option selects the opposite option."""
    removed = {spelling for name in names for spelling in option_aliases(name)}
    opposite = {"--password-file": NO_PASSWORD_OPTION, NO_PASSWORD_OPTION: PASSWORD_OPTION}
    added = [opposite[name] for name in names if name in opposite][:1]
    return set_variable(text, OPTIONS, [*added, *without_options(read_variable(text, OPTIONS), removed)])


def option_aliases(name: str) -> set[str]:
    """Return all options that change the same setting as `name`, such as `--flow-cache` and `--no-flow-cache`."""
    if name in _PASSWORD_CHOICE:
        return set(_PASSWORD_CHOICE)
    actions = argparse_actions_by_option()
    return {name} | {other for other in actions if name in actions and actions[other].dest == actions[name].dest}


def join_options_with_equals(arguments: Iterable[str]) -> list[str]:
    """Return the arguments with each `--name value` joined to `--name=value`."""
    joined: list[str] = []
    for argument in arguments:
        if joined and _expects_value(joined[-1]) and not argument.startswith("--"):
            joined[-1] += f"={argument}"
        else:
            joined.append(argument)
    return joined


def _expects_value(argument: str) -> bool:
    action = argparse_actions_by_option().get(argument)
    return argument.startswith("--") and "=" not in argument and (action is None or action.nargs != 0)


def split_router_arguments(arguments: Sequence[str], command: str = "weave router") -> tuple[list[str], list[str]]:
    """Split the arguments of `weave router` into options, each as `--name` or `--name=value`, and peers.

    Raise `LocalError` for an option that the options file cannot store. A usage error names `command`, and exits
    with status 2.
    """
    build_parser(command).parse_intermixed_args(arguments)
    joined = join_options_with_equals(arguments)
    options = [argument for argument in joined if argument.startswith("--")]
    peers = [argument for argument in joined if not argument.startswith("--")]
    for name, _, value in (option.partition("=") for option in options):
        if name == "--password":
            raise LocalError(f"all users can read {ENVIRONMENT}; write the password to {PASSWORD} instead")
        if name == "--wipe":
            raise LocalError("the service cannot run with --wipe; to remove the router's state, run `weave reset`")
        if re.search(r"[\s$]", value) or _SPECIAL.search(value):
            raise LocalError(f"cannot store {name} in {ENVIRONMENT}: use a value without spaces, quotes, `\\` or `$`")
    return options, peers


def read_option_values(text: str, names: Container[str]) -> dict[str, str]:
    """Return the values that the options file sets for the router options in `names`."""
    return parse_option_values(read_variable(text, OPTIONS), names)


def parse_option_values(arguments: Iterable[str], names: Container[str]) -> dict[str, str]:
    """Return the values of the router options in `names`.

    Repeating a list option extends the list. For any other option, the last value wins.
    """
    values: dict[str, list[str]] = {}
    rest = iter(arguments)
    for argument in rest:
        name, has_value, value = argument.partition("=")
        if name in names:
            values.setdefault(name, []).append(value if has_value else next(rest, ""))
    return {
        name: ",".join(dict.fromkeys(texts)) if name in LIST_OPTIONS else texts[-1] for name, texts in values.items()
    }


def without_options(arguments: Iterable[str], names: Container[str]) -> Iterator[str]:
    """Yield the arguments, omitting the given options in both forms: `--name=value` and `--name value`."""
    is_value_omitted = False
    for argument in arguments:
        is_omitted = argument.partition("=")[0] in names
        if not is_omitted and (argument.startswith("--") or not is_value_omitted):
            yield argument
        is_value_omitted = is_omitted and _expects_value(argument)


def options_for_reset(text: str) -> dict[str, str]:
    """Read the options file, and return the router options that `weave reset --force` needs; empty on a parse error."""
    try:
        return read_option_values(text, RESET_OPTIONS)
    except LocalError:
        return {}


def matches_options_template(text: str, template: str) -> bool:
    """Return whether the options file equals its template, except for the values that `weave install` sets."""
    return _parse_peers_and_options(text) == _parse_peers_and_options(template)


def _parse_peers_and_options(text: str) -> tuple[list[str], list[str]]:
    try:
        options = [
            argument
            for argument in without_options(
                read_variable(text, OPTIONS), {*SHARED_OPTIONS, *_PASSWORD_CHOICE, REJOIN_OPTION}
            )
            if argument != PREVIOUS_PASSWORD_OPTION
        ]
    except LocalError:
        options = [text]
    return options, [line for line in text.splitlines() if not line.startswith((f"{PEERS}=", f"{OPTIONS}="))]
