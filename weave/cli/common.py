"""Helpers for all commands: the API client, text and JSON output, and suggestions for mistyped arguments."""

import json
import os
import shutil
import sys
from collections.abc import Callable, Sequence
from functools import wraps
from pathlib import Path
from typing import Any

import click

from weave.api.client import Client
from weave.api.text.suggestions import suggest_similar_name
from weave.cli.tables import Terminal
from weave.config.advice import config_command_hint
from weave.defaults import DEFAULT_STATE_DIR

MIN_COLUMNS = 80
"""The minimum width for tables."""
DESTRUCTIVE_COMMANDS = frozenset(
    {"reset", "uninstall", "rmpeer", "revoke", "forget", "leave", "rm", "dns-remove", "unset", "detach", "hide"}
    | {"stop", "restart", "drain", "down", "kill", "reboot", "cut"}
)
"""The commands that remove something or interrupt traffic. They are never suggested after a typo."""


def socket_path() -> str | None:
    """Return the path from `--socket` or `WEAVE_SOCKET`; None for the default."""
    given: str | None = click.get_current_context().find_root().obj
    return given


def state_directory() -> Path:
    """Return the default state directory of this host's router."""
    return Path(os.environ.get("WEAVE_STATE_DIR") or DEFAULT_STATE_DIR)


def router_client() -> Client:
    """Return a client for this host's router."""
    return Client(socket_path())


def fetch_secondary_interfaces() -> list[dict[str, Any]]:
    """Return the containers' secondary interfaces."""
    return fetch_api_list("extras")


def fetch_api_list(path: str) -> list[Any]:
    """Fetch a list from the API."""
    response = router_client().request_json("GET", path)
    assert isinstance(response, list)
    return response


def with_output_options(function: Callable[..., None]) -> Callable[..., None]:
    """Add the options `-o json` and `--json` to a command; pass the choice as the argument `as_json`."""

    @click.option("-o", "--output", type=click.Choice(["text", "json"]), default="text", help="Output format (text).")
    @click.option("--json", "is_json", is_flag=True, help="Same as -o json.")
    @wraps(function)
    def command(*args: object, output: str, is_json: bool, **options: object) -> None:
        function(*args, as_json=is_json or output == "json", **options)

    return command


def detect_terminal() -> Terminal | None:
    """Return the width and colours of the terminal; None if the output is not a terminal."""
    if not sys.stdout.isatty():
        return None
    is_coloured = not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"
    return Terminal(max(MIN_COLUMNS, shutil.get_terminal_size().columns), is_coloured)


def print_token(instruction: str, token: str) -> None:
    """Print an invitation token. On a terminal it has its own line, for copying; scripts get a single line."""
    separator = "\n" if sys.stdout.isatty() else " "
    click.echo(f"{instruction}:{separator}{token}")


def router_option_hint(option: str) -> str:
    """Return how to set a router option; empty unless this host runs the service."""
    if not option:
        return ""
    return config_command_hint(option, router_client().socket_path)


def trim_argument_whitespace(arguments: Sequence[str]) -> list[str]:
    """Strip surrounding whitespace from command-line arguments, except passwords and arguments for other programs."""
    stripped: list[str] = []
    for word in arguments:
        is_in_lab_command = stripped[-2:-1] == ["exec"] and "lab" in stripped
        if stripped[-1:] == ["--"] or is_in_lab_command or stripped == ["compose"]:
            return [*stripped, *arguments[len(stripped) :]]
        name, equals, value = word.partition("=")
        if stripped[-1:] == ["--password"]:
            stripped.append(word)
        elif equals and name.lstrip().startswith("--"):
            stripped.append(f"{name.strip()}={value if name.strip() == '--password' else value.strip()}")
        else:
            stripped.append(word.strip())
    return stripped


class GroupWithSuggestions(click.Group):
    """A group of commands with suggestions for mistyped names."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Return the command that the first argument names; exit with status 2 if it is unknown."""
        if not ctx.resilient_parsing and not args[0].startswith("-"):
            self.require_command(ctx, args[0])
        if args[1:] == ["-h"]:  # some commands use -h for a name, but alone it means --help
            args = [args[0], "--help"]
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands. Wrap a long summary, which click would truncate."""
        commands = {name: self.require_command(ctx, name) for name in self.list_commands(ctx)}
        rows = [
            (name, command.get_short_help_str(sys.maxsize)) for name, command in commands.items() if not command.hidden
        ]
        with formatter.section("Commands"):
            formatter.write_dl(rows)

    def require_command(self, ctx: click.Context, name: str) -> click.Command:
        """Return the subcommand `name`; exit with status 2 if it is unknown."""
        command = self.get_command(ctx, name)
        if command is None:
            harmless = [known for known in self.list_commands(ctx) if known not in DESTRUCTIVE_COMMANDS]
            ctx.fail(f"there is no command `{name}`{suggest_similar_name(name, harmless)}")
        return command


class ChoiceWithSuggestions(click.Choice[str]):
    """A click choice parameter that suggests the closest valid value after a typo."""

    def convert(
        self,
        value: str,
        param: click.Parameter | None,  # noqa: ARG002 - click's signature
        ctx: click.Context | None,
    ) -> str:
        """Return the argument if it is one of the choices; otherwise exit with status 2."""
        if value not in self.choices:
            known = ", ".join(self.choices)
            raise click.UsageError(f"`{value}` is not one of {known}{suggest_similar_name(value, self.choices)}", ctx)
        return value


def print_json(value: object) -> None:
    """Print a value as JSON, with the indentation of Weave Net's report."""
    click.echo(json.dumps(value, indent=4))


def print_addresses(value: object, *, as_json: bool) -> None:
    """Print an API response as JSON, or print its IPs as Weave Net does: on one line, without prefix lengths."""
    if as_json:
        print_json(value)
        return
    assert isinstance(value, dict)
    click.echo(" ".join(str(address).partition("/")[0] for address in value["addresses"]))
