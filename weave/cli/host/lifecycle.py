"""Commands that start and stop the router of this host: launch, router, stop, reset."""

import argparse
import os
import socket
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import click
from click.shell_completion import CompletionItem

from weave.api.client import Client, NotRunning, Refused, Unreachable
from weave.api.networks import REMOVAL_DEADLINE_S
from weave.cli.common import print_json, router_client, socket_path, with_output_options
from weave.cli.diagnosis.liveness import candidate_log_paths
from weave.cli.removed_commands import removed_option_message
from weave.config.open_ports import manual_firewall_rules
from weave.config.options import argparse_actions_by_option, build_parser
from weave.config.settings import Settings, parse_settings, strip_password_argument
from weave.controllers.dns.dns_process_client import end_orphaned_dns_process
from weave.defaults import DEFAULT_SOCKET, LOG_LINK_NAME, RESET_ERROR_NAME, RESET_NOTICE_NAME
from weave.errors import LocalError, WeaveError
from weave.install import files
from weave.install.founding import default_password_file, preview_settings, with_default_password
from weave.install.layout import PASSWORD, RUNTIME, STATE
from weave.system.router_command import LAUNCH, SERVICE, start_command

READY_DEADLINE_S = 60.0
"""The timeout for the router to become ready. Startup normally takes two seconds, but longer during boot."""
MAX_START_LOG_BYTES = 16 << 20
"""How much of the log is searched for the reason of a failed start."""
RESET_DEADLINE_S = 90.0
"""A reset also hands over VIPs, cleans up the kernel, and runs `weave-npc --wipe`."""
END_DEADLINE_S = 15.0
POLL_S = 0.05
RESPONSE_TIMEOUT_S = 5.0
_PASS_THROUGH = {"ignore_unknown_options": True}


class _RouterOptionsCommand(click.Command):
    """A command that also accepts the options of the router."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the command's own options; for a removed option of Weave Net, exit with status 2."""
        advice = None if ctx.resilient_parsing else removed_option_message(args, list(argparse_actions_by_option()))
        if advice is not None:
            ctx.exit(_print_usage_error(advice))
        return super().parse_args(ctx, args)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the command's own options, then those of the router."""
        super().format_options(ctx, formatter)
        for group in build_parser()._action_groups:
            rows = [
                _option_help_row(action)
                for action in group._group_actions
                if action.option_strings and action.help != argparse.SUPPRESS and action.dest not in ("help", "version")
            ]
            if rows:
                with formatter.section(f"Router, {group.title}"):
                    formatter.write_dl(rows)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Offer the options of this command and of `weave router` as shell completions."""
        completions = super().shell_complete(ctx, incomplete)
        if not incomplete.startswith("-"):
            return completions
        known = {completion.value for completion in completions}
        return completions + [
            CompletionItem(word, help=action.help)
            for action in build_parser()._actions
            if action.help != argparse.SUPPRESS
            for word in action.option_strings
            if word.startswith(incomplete) and word not in known
        ]


def _option_help_row(action: argparse.Action) -> tuple[str, str]:
    """Return an option of the router as `--option VALUE`, and its help."""
    value = "" if action.nargs == 0 else f" {action.metavar or action.dest.upper()}"
    return ", ".join(action.option_strings) + value, (action.help or "") % {"default": action.default}


def _print_usage_error(message: str) -> int:
    """Print one line on standard error; return the exit status for wrong usage."""
    click.echo(f"weave: {message}", err=True)
    return 2


@click.command(
    cls=_RouterOptionsCommand,
    context_settings={**_PASS_THROUGH, "help_option_names": [], "allow_interspersed_args": False},
    epilog="Example: weave router --password-file /etc/weave/password 192.0.2.1",
)
@click.argument("words", nargs=-1, type=click.UNPROCESSED, metavar="[OPTION|PEER]...")
def router(words: Sequence[str]) -> None:
    """Run the router of this host in the foreground."""
    kept, secret = strip_password_argument(words)
    environment = _router_environment(secret)
    command = _router_command(kept)
    os.execve(command[0], command, environment)  # noqa: S606 - weave's router


@click.command(
    cls=_RouterOptionsCommand,
    context_settings=_PASS_THROUGH,
    epilog="Example: weave launch --nickname h1 192.0.2.1 192.0.2.2",
)
@click.argument("words", nargs=-1, type=click.UNPROCESSED, metavar="[OPTION|PEER]...")
@click.option(
    "--log-file",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Log file of the router (router.log in the state directory).",
)
@with_output_options
def launch(words: Sequence[str], log_file: Path | None, as_json: bool) -> None:
    """Start the router of this host in the background, wait until it is ready, and print its peer name.

    This command also accepts all options of `weave router`.
    """
    kept, secret = strip_password_argument(words)
    environment = _router_environment(secret)
    if secret is not None:
        launch_options = ["--json"] if as_json else []
        launch_options += [] if log_file is None else ["--log-file", str(log_file)]
        command = [sys.executable, "-P", "-m", "weave", "launch", *launch_options, *kept]
        os.execve(command[0], command, environment)  # noqa: S606 - this same command
    settings = preview_settings(kept, environment)
    api = Client(settings.socket)
    if _fetch_router_http_status(api) is not None:
        raise LocalError("weave is already running; you can stop it with `weave stop`.")
    kept = with_default_password(kept, environment)
    log = log_file or settings.state_dir / "router.log"
    process, start = _spawn_router(_router_command(kept), environment, log)
    _wait_until_ready(process, api, log, start)
    _symlink_log_file(log.absolute(), api)
    if settings.no_host_firewall:
        click.echo(manual_firewall_rules(settings), err=True)
    if not settings.passwords:
        click.echo(
            "weave: this network has no password: any machine that can connect to a host can join; "
            + _missing_password_advice(settings),
            err=True,
        )
    report = api.report()["Router"]
    if as_json:
        print_json({"name": report["Name"], "nickname": report["NickName"], "pid": process.pid, "log": str(log)})
    else:
        click.echo(report["Name"])
        if sys.stdout.isatty():
            click.echo(_format_post_launch_advice(settings), err=True)


def _symlink_log_file(log: Path, api: Client) -> None:
    """Record where the log is, so that `weave logs` finds it after the router has exited."""
    if log not in candidate_log_paths(api):
        link = Path(api.socket_path).with_name(LOG_LINK_NAME)
        with suppress(OSError):  # `weave logs` then finds the log only while the router runs
            link.unlink(missing_ok=True)
            link.symlink_to(log)


def _missing_password_advice(settings: Settings) -> str:
    if start_command(str(settings.socket)) == LAUNCH:
        return "to set one, replace --no-password with --password-file FILE"
    return f"to use the options of the installed service, run `weave stop`, then `{SERVICE}`"


def _format_post_launch_advice(settings: Settings) -> str:
    """Return the hints that the first `weave launch` prints on a terminal: how to add hosts and containers."""
    given = "with the same password" if settings.passwords else "with --no-password"
    join = "" if settings.peers else f"On another host: `weave launch THIS-HOST` {given}.\n"
    return f"{join}Attach a container: `weave attach CONTAINER`. Show the status: `weave status`."


def _router_command(arguments: Sequence[str]) -> list[str]:
    return [sys.executable, "-P", "-m", "weave.router", *arguments]  # -P: do not import from the current directory


def _router_environment(secret: str | None) -> dict[str, str]:
    """Return the environment of the router process, with `WEAVE_SOCKET` and `WEAVE_PASSWORD` set if specified."""
    changes = {"WEAVE_SOCKET": socket_path(), "WEAVE_PASSWORD": secret}
    return {**os.environ, **{name: value for name, value in changes.items() if value is not None}}


def _spawn_router(
    command: Sequence[str], environment: dict[str, str], log: Path
) -> tuple[subprocess.Popen[bytes], int]:
    """Start the router in a new session; return the process, and the log offset at which its output starts."""
    if log.is_fifo():
        raise LocalError(f"the log file {log} is a pipe; use a regular file, or run `weave router` in the foreground")
    try:
        log.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with log.open("ab") as file:
            start = file.tell()
            process = subprocess.Popen(
                command, env=environment, stdin=subprocess.DEVNULL, stdout=file, stderr=file, start_new_session=True
            )
    except OSError as exc:
        raise LocalError(
            f"cannot start the router with its log at {log}: {exc.strerror}; run as root, or use another "
            "--state-dir or --log-file"
        ) from exc
    return process, start


def _wait_until_ready(process: subprocess.Popen[bytes], api: Client, log: Path, start: int) -> None:
    deadline = time.monotonic() + READY_DEADLINE_S
    while time.monotonic() < deadline:
        if process.poll() is not None:
            raise LocalError(f"the router exited: {_read_last_log_line(log, start)} (log: {log})")
        if _fetch_router_http_status(api) == 200:
            return
        time.sleep(POLL_S)
    raise LocalError(
        f"the router is not ready after {READY_DEADLINE_S:g} s, but still starting; see `weave status` and {log}"
    )


def _fetch_router_http_status(api: Client) -> int | None:
    """Return the HTTP status code of `GET /status`; None if no router responds."""
    try:
        return api.request("GET", "status", timeout_s=RESPONSE_TIMEOUT_S).status
    except Unreachable:
        return None


def _read_last_log_line(log: Path, start: int) -> str:
    try:
        with log.open("rb") as file:
            file.seek(start)
            lines = file.read(MAX_START_LOG_BYTES).decode("utf-8", "replace").strip().splitlines()
    except OSError:
        lines = []
    return lines[-1] if lines else "it logged nothing"


@click.command(epilog="Example: weave stop")
def stop() -> None:
    """Stop the router. Containers stay attached, and their traffic continues."""
    try:
        _stop_router(wipe=False)
    except NotRunning:
        end_orphaned_dns_process(Path(router_client().socket_path))
        raise


def _stop_router(*, wipe: bool) -> None:
    api = router_client()
    pid = api.server_pid()
    api.request_or_raise("POST", "stop", body={"wipe": wipe})
    timeout_s = RESET_DEADLINE_S if wipe else END_DEADLINE_S
    deadline = time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        if _fetch_router_http_status(api) is None and not _is_running(pid):
            return
        time.sleep(POLL_S)
    raise LocalError(f"the router is still running {timeout_s:g} s after the request to stop; see its log")


def _is_running(pid: int) -> bool:
    """Return whether a process is running and is not a zombie."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8", errors="replace")
    except OSError:
        return False
    return stat.rpartition(")")[2].split()[0] != "Z"


@click.command(epilog="Example: weave reset   (only on the host that leaves)")
@click.option(
    "--force",
    is_flag=True,
    help="Clean up even if the router is not running or cannot hand over its address space, and disconnect "
    "containers from weave's Docker networks.",
)
@click.option("--bridge", metavar="NAME", help="With --force: the bridge that the stopped router used.")
@click.option("--vxlan-port", metavar="PORT", help="With --force: the VXLAN port that it used.")
@click.option("--state-dir", metavar="DIR", help="With --force: its state directory.")
def reset(force: bool, **options: str | None) -> None:
    """Leave the network permanently: hand over IP ranges, stop the router, remove weave's devices, rules and state.

    The command also disables the service, and deletes the password file that weave has written. The options stay, so
    `weave install` or `weave join` brings the host back. It removes weave's Docker networks, and fails if containers
    still use them.

    If the router is not running, use --force, and pass the options with which the router was started. The Docker
    networks then remain, and the command prints how to remove them.
    """
    words = [f"--{name.replace('_', '-')}={value}" for name, value in options.items() if value is not None]
    if words and not force:
        raise click.UsageError(
            f"{words[0].partition('=')[0]} requires --force; router options are needed only to "
            "reset a router that is not running"
        )
    try:
        _remove_docker_networks(force=force)
        router_client().request_or_raise("DELETE", "peer")
    except Refused as error:
        if not force and error.reason != "off":
            raise
    except Unreachable as exc:
        if not force:
            raise LocalError(f"{exc}; or use --force, then run `weave rmpeer NICKNAME` on another host") from exc
        _wipe_stopped_router(words)
        return
    _remove_membership(words, is_running=True)  # first, because a container ends with its router
    _stop_router(wipe=True)
    _report_reset_result()


def _remove_membership(arguments: Sequence[str], *, is_running: bool) -> None:
    """Keep the router from joining its network again. Another router, as in a lab, leaves the host's files alone."""
    password_file = default_password_file(arguments, os.environ).absolute()
    if password_file == PASSWORD:
        if router_client().socket_path != DEFAULT_SOCKET:
            return
        for line in files.disable_service(stop=not is_running):  # systemd restarts a router that has failed
            click.echo(line, err=True)
    for line in files.remove_credentials(Path("/"), password_file):
        click.echo(line, err=True)


def _report_reset_result() -> None:
    """Print what the router has kept during `weave reset`; raise `LocalError` if it could not remove the rest."""
    if notice := _consume_reset_file(RESET_NOTICE_NAME):
        click.echo(notice, err=True)
    if (reason := _consume_reset_file(RESET_ERROR_NAME)) is not None:
        raise LocalError(reason)


def _consume_reset_file(name: str) -> str | None:
    path = Path(router_client().socket_path).with_name(name)
    if not path.exists():
        return None
    text = path.read_text(encoding="utf-8")
    path.unlink()
    return text


def _remove_docker_networks(*, force: bool) -> None:
    """Ask the router to remove the weave networks from Docker, which works only while weave's Docker driver runs."""
    try:
        removed = (
            router_client()
            .request_or_raise("DELETE", "networks", body={"force": force}, timeout_s=REMOVAL_DEADLINE_S)
            .text
        )
    except Refused as error:
        if not force:
            raise
        removed = f"{error}\n"
    click.echo(removed, nl=False, err=True)


def _warn_of_docker_networks(settings: Settings) -> None:
    """Warn about the weave networks that remain in Docker because no router was running to remove them."""
    if settings.docker_socket is None or "docker0" not in (name for _, name in socket.if_nameindex()):
        return  # in a lab, the socket may belong to the Docker daemon of another network namespace
    try:
        listed = Client(settings.docker_socket).request_json("GET", "networks", timeout_s=RESPONSE_TIMEOUT_S)
    except WeaveError:  # Docker is not running
        return
    names = " ".join(
        sorted(
            str(network.get("Name"))
            for network in (listed if isinstance(listed, list) else ())
            if isinstance(network, dict) and str(network.get("Driver")).startswith("weave")
        )
    )
    if names:
        click.echo(
            f"weave: Docker still has the weave networks {names}, and will wait for their driver at each start; "
            f"remove their containers, and run `docker network rm {names}` before Docker restarts",
            err=True,
        )


def _remove_router_directories(settings: Settings) -> None:
    """Remove the router's log file, then its state and runtime directories if they are empty.

    A directory at a non-default path is left unchanged.
    """
    if settings.state_dir == STATE:
        (STATE / "router.log").unlink(missing_ok=True)
    for place, used in ((STATE, settings.state_dir), (RUNTIME, settings.socket.parent)):
        if used == place:
            with suppress(OSError):
                place.rmdir()


def _wipe_stopped_router(arguments: Sequence[str]) -> None:
    """Run `weave router --wipe` to remove a stopped router's devices, rules and state, and print what was removed."""
    environment = _router_environment(None)
    settings = parse_settings(arguments, environment)
    _remove_membership(arguments, is_running=False)
    done = subprocess.run(
        _router_command(["--wipe", *arguments]),
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        lines = done.stderr.strip().splitlines() or [f"exit status {done.returncode}"]
        raise LocalError(f"cannot remove weave's devices, rules and state: {lines[-1]}")
    _report_reset_result()
    _remove_router_directories(settings)
    _warn_of_docker_networks(settings)
    click.echo(
        f"removed the bridge {settings.bridge}, the devices of VXLAN port {settings.vxlan_port} and the state "
        f"in {settings.state_dir}; to reclaim this host's IP ranges, run `weave rmpeer NICKNAME` on another host"
    )
