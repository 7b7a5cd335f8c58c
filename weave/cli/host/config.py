"""`weave config` and `weave restart`: change the options of the installed service, and restart the service."""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import click

from weave.api.client import Client, Unreachable
from weave.api.text.suggestions import suggest_similar_name
from weave.cli.common import GroupWithSuggestions, print_json, router_client, with_output_options
from weave.cli.host.install import root_option
from weave.config.options import argparse_actions_by_option
from weave.defaults import SHARED_OPTIONS
from weave.errors import EnvironmentFailure, LocalError
from weave.install import clusters, environment, files, validation
from weave.install.layout import ENVIRONMENT
from weave.install.service_check import check_service_start
from weave.system.router_command import SERVICE, start_command

HOST_ROOT = Path("/")
_OPTIONS_AS_ARGUMENTS = {"ignore_unknown_options": True}


@click.group(cls=GroupWithSuggestions, epilog="Example: weave config set mtu 1400")
def config() -> None:
    """Read or change the router options in /etc/weave/weave.env.

    `weave help router` lists the options. Write an option with or without its leading dashes.
    """


@config.command(name="get", context_settings=_OPTIONS_AS_ARGUMENTS, epilog="Example: weave config get mtu")
@click.argument("name", required=False, metavar="[OPTION]")
@root_option
@with_output_options
def get_options(name: str | None, root: Path, as_json: bool) -> None:
    """List the options that are set, or print the value of one option. Exit with status 1 if that option is not set."""
    text, messages = _read_options_file(root)
    for message in messages:
        click.echo(f"weave: {message}; the next `weave config set` corrects this", err=True)
    values = _values_by_option(text)
    if name is not None:
        values = {option: values[option] for option in _option_spellings_in_file(name, values)}
        if not values:
            raise LocalError(f"{name} is not set, so the router uses the default; `weave help router` lists defaults")
    if as_json:
        print_json({option.removeprefix("--"): _option_values_to_json(texts) for option, texts in values.items()})
        return
    for option, texts in values.items():
        for value in texts:
            click.echo(value if name is not None and value else f"{option.removeprefix('--')} {value}".rstrip())


@config.command(name="set", context_settings=_OPTIONS_AS_ARGUMENTS, epilog="Example: weave config set mtu 1400")
@click.argument("arguments", nargs=-1, required=True, metavar="OPTION [VALUE] [--OPTION [VALUE]]...")
@root_option
def set_options(arguments: Sequence[str], root: Path) -> None:
    """Validate and store options, and restart the service if it is running.

    A new value replaces all earlier values of the option. If the router does not start with the new options, the
    previous options are restored.
    """
    first, equals, value = arguments[0].partition("=")
    options, others = environment.split_router_arguments(
        [_parse_option_name(first) + equals + value, *arguments[1:]], "weave config set"
    )
    if others:
        raise click.UsageError(
            f"unexpected argument {others[0]!r}; a flag takes no value, and further options need their dashes"
        )
    text, messages = _read_options_file(root)
    _apply_options(root, text, environment.replace_options(text, options), messages)


@config.command(name="unset", context_settings=_OPTIONS_AS_ARGUMENTS, epilog="Example: weave config unset mtu")
@click.argument("names", nargs=-1, required=True, metavar="OPTION...")
@root_option
def unset_options(names: Sequence[str], root: Path) -> None:
    """Return options to their defaults, and restart the service if it is running.

    Unsetting `password-file` sets `no-password`, which turns authentication and encryption off.
    """
    text, messages = _read_options_file(root)
    values = _values_by_option(text)
    options = [option for name in names for option in _options_to_unset(name, values)]
    _apply_options(root, text, environment.unset_options(text, options), messages)


@click.command(epilog="Example: weave restart")
def restart() -> None:
    """Restart the service, and wait until the router is ready. Container traffic continues."""
    if start_command(router_client().socket_path) != SERVICE:
        raise LocalError("this router is not a systemd service; run `weave stop`, then `weave launch` with its options")
    if files.systemd_service_state() != "active" and _is_router_running():
        raise LocalError(f"the running router was not started by the service; run `weave stop`, then `{SERVICE}`")
    check_service_start()
    _restart_service()


def _restart_service() -> None:
    try:
        files.restart_service()
    except EnvironmentFailure as exc:
        raise EnvironmentFailure(f"the router did not start; `weave logs` shows the reason ({exc})") from exc
    click.echo("restarted the service weave")


def _is_router_running() -> bool:
    try:
        Client().request("GET", "status")
    except Unreachable:
        return False
    return True


def _read_options_file(root: Path) -> tuple[str, list[str]]:
    if not files.is_installed(root):
        raise LocalError(f"{ENVIRONMENT} does not exist; run `weave install`, or pass the options to `weave launch`")
    text, messages = files.read_repaired_options(root)
    for warning in environment.describe_overridden_lines(text):
        click.echo(f"weave: {warning}", err=True)
    return text, messages


def _parse_option_name(name: str) -> str:
    """Return an option with its dashes; exit with status 2 if the router has no such option."""
    known = [
        option.removeprefix("--")
        for option in argparse_actions_by_option()
        if option not in ("-h", "--help", "--version")
    ]
    bare = name.removeprefix("--")
    if bare not in known:
        raise click.UsageError(f"the router has no option `{bare}`{suggest_similar_name(bare, known)}")
    return f"--{bare}"


def _option_spellings_in_file(name: str, values: dict[str, list[str]]) -> list[str]:
    """Return the spellings of an option that the file uses. An invalid option is found too, so that it can be unset."""
    option = f"--{name.removeprefix('--')}"
    spellings = environment.option_aliases(option if option in values else _parse_option_name(name))
    return [option for option in values if option in spellings]


def _options_to_unset(name: str, values: dict[str, list[str]]) -> list[str]:
    """Return the options that `weave config unset NAME` removes. `--password-file` applies even if it is omitted."""
    option = f"--{name.removeprefix('--')}"
    if option == "--password-file":
        return [option]
    if option == environment.NO_PASSWORD_OPTION:
        return [option] if option in values else []
    return _option_spellings_in_file(name, values)


def _values_by_option(text: str) -> dict[str, list[str]]:
    """Return the values of each option in the options file. The value of a flag is an empty string."""
    values: dict[str, list[str]] = {}
    for argument in environment.join_options_with_equals(environment.read_variable(text, environment.OPTIONS)):
        option, _, value = argument.partition("=")
        values.setdefault(option, []).append(value)
    return values


def _option_values_to_json(values: list[str]) -> list[str] | str | bool:
    return values if len(values) > 1 else values[0] or True


def _apply_options(root: Path, before: str, after: str, syntax_errors: Sequence[str]) -> None:
    """Validate and store the new text of the options file, and restart the service."""
    old_values = _values_by_option(before)
    new_values = _values_by_option(after)
    if old_values == new_values and not syntax_errors:
        click.echo("no option changed")
        return
    _validate_options(root, after)
    files.save_options(root, after)
    for message in syntax_errors:
        click.echo(f"corrected: {message}")
    arguments = environment.read_variable(after, environment.OPTIONS)
    click.echo(f"changed {ENVIRONMENT}: {environment.OPTIONS}={' '.join(arguments)}")
    for option in (*SHARED_OPTIONS, "--password-file"):
        if option != "--cluster-peer" and old_values.get(option) != new_values.get(option):
            click.echo(f"weave: all hosts must agree on {option}; make the same change on the other hosts", err=True)
    if environment.NO_PASSWORD_OPTION in new_values.keys() - old_values.keys():
        click.echo("weave: without a password, any machine that can connect to this host can join", err=True)
    if root == HOST_ROOT:
        _restart_or_roll_back(before)


def _validate_options(root: Path, text: str) -> None:
    settings = validation.validate_service_arguments(root, environment.read_variable(text, environment.OPTIONS))
    if root == HOST_ROOT:
        with suppress(Unreachable):
            clusters.require_ranges(settings.ipalloc_range, Client().report())
    if files.has_systemd(root) and files.systemd_service_state() == "active":
        check_service_start(text)


def _restart_or_roll_back(previous_text: str) -> None:
    """Restart the service if it is running. If a working router does not start again, roll back the options file."""
    state = files.systemd_service_state() if files.has_systemd(HOST_ROOT) else None
    if state is None:
        launch = " ".join(["weave launch", *files.router_arguments(HOST_ROOT)])
        click.echo(f"this host has no systemd; to apply the change, run `weave stop`, then `{launch}`")
    elif state == "inactive":
        click.echo(f"the service is not running; the change applies after `{SERVICE}`")
    elif state != "active":
        _restart_service()
    else:
        try:
            _restart_service()
        except EnvironmentFailure as exc:
            files.save_options(HOST_ROOT, previous_text)
            _restart_service()
            raise LocalError(
                "the router did not start with the new options, so the previous options were restored; "
                "`weave logs` shows the reason"
            ) from exc
