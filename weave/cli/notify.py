"""`weave notify`: send lasting faults and their all-clears to webhooks."""

import sys
from collections.abc import Iterator
from getpass import getpass
from typing import cast

import click

from weave.api.client import Refused
from weave.api.monitoring.notify import (
    MAX_PAUSE_S,
    MAX_URL_CHARACTERS,
    NO_RECEIVER,
    RECEIVER_NAME,
    TEST_DEADLINE_S,
    NotifyReport,
    ReceiverFormat,
    ReceiverReport,
)
from weave.api.text.formatting import align_columns, format_age
from weave.cli.common import GroupWithSuggestions, print_json, router_client, with_output_options
from weave.errors import LocalError
from weave.model.durations import parse_duration
from weave.system.text_files import TextEncodingError, decode_text

MAX_INPUT_BYTES = 8 * MAX_URL_CHARACTERS


@click.group(cls=GroupWithSuggestions, epilog="Example: weave notify add phone")
def notify() -> None:
    """Send a message when a host or a container fails."""


def _validate_name(_context: click.Context, _parameter: click.Parameter, name: str | None) -> str | None:
    if name is not None and not RECEIVER_NAME.fullmatch(name):  # the message omits the name, which may be a URL
        raise click.UsageError(
            "NAME has up to 32 lower-case letters, digits, dots, - and _. The URL is a secret, and no argument: "
            "`weave notify add NAME` prompts for it"
        )
    return name


def _read_url() -> str:
    """Read the URL from the prompt or from standard input, so that no process list or shell history has it."""
    if sys.stdin.isatty():
        text = getpass("URL: ")
    else:
        try:
            text = decode_text(sys.stdin.buffer.read(MAX_INPUT_BYTES))
        except TextEncodingError:
            raise LocalError("standard input is not a URL in UTF-8, or in UTF-16 with a byte order mark") from None
    if not text.strip():
        raise LocalError("no URL was given; enter it at the prompt, or pipe it to this command")
    return text.strip()


def _fetch_report(*, includes_urls: bool = False) -> NotifyReport:
    return cast(
        "NotifyReport", router_client().request_json("GET", "notify", query={"urls": str(includes_urls).lower()})
    )


@notify.command(epilog="Example: weave notify add phone")
@click.argument("name", callback=_validate_name)
@click.option(
    "--format",
    "body_format",
    type=click.Choice([ReceiverFormat.TEXT.value, ReceiverFormat.JSON.value]),
    help="text (the default) for ntfy; json for Slack, Mattermost, Discord, Gotify and Apprise.",
)
@click.option("--heartbeat", is_flag=True, help="Send no messages, but request the URL after each round of checks.")
def add(name: str, body_format: str | None, heartbeat: bool) -> None:
    """Add or change a receiver on all hosts.

    Enter its URL at the prompt, or pipe the URL to this command.
    """
    if heartbeat and body_format:
        raise click.UsageError("a heartbeat has no body; omit --format")
    body = {"url": _read_url(), "format": ReceiverFormat.HEARTBEAT if heartbeat else body_format or ReceiverFormat.TEXT}
    reply = cast("dict[str, list[str]]", router_client().request_json("PUT", "notify", "receivers", name, body=body))
    for warning in reply["Warnings"]:
        click.echo(f"warning: {warning}", err=True)


@notify.command(name="ls", epilog="Example: weave notify ls")
@click.option("--show-urls", is_flag=True, help="Also print the URLs, which are secrets.")
@with_output_options
def list_receivers(show_urls: bool, as_json: bool) -> None:
    """List the receivers, their senders and the open incidents."""
    report = _fetch_report(includes_urls=show_urls)
    if as_json:
        print_json(report)
    else:
        click.echo("\n".join(_render_report(report)) if report["Receivers"] else NO_RECEIVER)


def _render_report(report: NotifyReport) -> Iterator[str]:
    receivers = report["Receivers"]
    headings = ("NAME", "FORMAT", "SENDER", "STATE", "URL" if "URL" in receivers[0] else "")
    rows = [(row["Name"], row["Format"], row["Sender"], _describe_state(row), row.get("URL", "")) for row in receivers]
    yield from align_columns([headings, *rows])
    if report["PausedSeconds"]:
        yield f"paused for another {format_age(report['PausedSeconds'])}; to resume, run `weave notify pause off`"
    yield from (f"open incident: {name}" for name in sorted({name for row in receivers for name in row["Incidents"]}))


def _describe_state(row: ReceiverReport) -> str:
    if row["Failing"]:
        return f"delivery failed on {', '.join(row['Failing'])}"
    return "rate-limited" if row["IsRateLimited"] else "ok"


@notify.command(epilog="Example: weave notify rm phone")
@click.argument("name", callback=_validate_name)
def rm(name: str) -> None:
    """Remove a receiver from all hosts."""
    router_client().request_or_raise("DELETE", "notify", "receivers", name)


@notify.command(name="test", epilog="Example: weave notify test phone")
@click.argument("name", required=False, callback=_validate_name)
def send_test(name: str | None) -> None:
    """Send a test message from this host to one receiver, or to all."""
    names = [name] if name else [row["Name"] for row in _fetch_report()["Receivers"]]
    if not names:
        raise LocalError(NO_RECEIVER)
    errors = []
    for receiver in names:
        try:
            router_client().request_or_raise(
                "POST", "notify", "receivers", receiver, "test", timeout_s=TEST_DEADLINE_S + 5
            )
            click.echo(f"delivered to {receiver}")
        except Refused as exc:
            errors.append(str(exc))
    if errors:
        raise LocalError("; ".join(errors))


@notify.command(epilog="Example: weave notify pause 2h")
@click.argument("duration")
def pause(duration: str) -> None:
    """Send no messages for a time, such as 30m or 2h.

    Faults that outlast the pause are sent when it ends. Heartbeats continue. The DURATION `off` ends the pause.
    """
    seconds = 0 if duration == "off" else parse_duration(duration, "the pause", minimum_s=0, maximum_s=MAX_PAUSE_S)
    router_client().request_or_raise("PUT", "notify", "pause", body={"seconds": seconds})
