"""`weave check`: diagnose all hosts, or the path between two endpoints."""

import io
import json
import math
import os
import shlex
import subprocess
import sys
import tarfile
import time
import zlib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import cast

import click

from weave.api.codes import advised_router_option
from weave.api.diagnosis.check import CheckReport, FindingReport, is_healthy
from weave.api.diagnosis.findings import Qualifier, join_cause_and_fix
from weave.api.diagnosis.quotes import MAX_CONTAINERS, Quote, Quotes, list_failing_containers
from weave.api.diagnosis.severity import WARNING
from weave.api.text.check import format_findings, render_check
from weave.cli import completion
from weave.cli.common import detect_terminal, print_json, router_client, router_option_hint, with_output_options
from weave.cli.diagnosis.check_page import render_page
from weave.cli.diagnosis.liveness import check_host_while_router_down, diagnose_router
from weave.cli.diagnosis.site_check import observe_site
from weave.cli.diagnosis.trace import request_path_diagnosis
from weave.cli.watch import watch_page
from weave.diagnosis.gather.bundle import collect_bundle_files
from weave.diagnosis.judge.verdict import build_report
from weave.diagnosis.recording import parse_observations
from weave.errors import LocalError, WeaveError
from weave.model.durations import parse_duration
from weave.system.progress import show_progress

DEADLINE_S = 30.0
WAIT_INTERVAL_S = 1.0
"""The delay before each check of `--wait`. The first delay lets gossip spread the containers that have just started."""
BUNDLE_DIRECTORY = "weave-check"
OBSERVATIONS_FILE = "observations.json"
MAX_OBSERVATIONS_BYTES = 64 << 20


def write_support_bundle(path: Path, report: CheckReport, hosts: Mapping[str, Mapping[str, str]]) -> int:
    """Write the check report and the hosts' files to a tar.gz that only its owner can read; return the file count."""
    result = {key: value for key, value in report.items() if key != "Observations"}
    files = {
        "check.txt": render_check(report),
        "check.json": json.dumps(result, indent=1),
        OBSERVATIONS_FILE: json.dumps(report["Observations"], indent=1),
    }
    files |= {f"{host.replace('/', '-')}/{name}": text for host, found in hosts.items() for name, text in found.items()}
    now = int(time.time())
    try:
        with path.open("xb") as target, tarfile.open(fileobj=target, mode="w:gz") as archive:
            path.chmod(0o600)
            for name, text in files.items():
                content = text.encode(errors="replace")
                entry = tarfile.TarInfo(f"{BUNDLE_DIRECTORY}/{name}")
                entry.size, entry.mtime, entry.mode = len(content), now, 0o600
                archive.addfile(entry, io.BytesIO(content))
    except OSError as exc:
        raise LocalError(f"cannot write {path}: {exc.strerror}; choose another file") from exc
    return len(files)


def read_recorded_observations(path: Path) -> object:
    """Return the JSON of the observations in a support bundle; raise `LocalError` if the bundle has none."""
    try:
        with tarfile.open(path) as archive:
            member = archive.extractfile(f"{BUNDLE_DIRECTORY}/{OBSERVATIONS_FILE}")
            return json.loads(b"" if member is None else member.read(MAX_OBSERVATIONS_BYTES))
    except KeyError as exc:
        raise LocalError(f"{path} has no observations; read its check.txt") from exc
    except (OSError, EOFError, ValueError, RecursionError, tarfile.TarError, zlib.error) as exc:
        raise LocalError(f"cannot read the support bundle {path}: {exc}") from exc


def _replay_support_bundle(path: Path) -> CheckReport:
    return build_report(parse_observations(read_recorded_observations(path)))


def prompt_and_run_fixes(report: CheckReport) -> int:
    """Prompt for each finding, run the confirmed fixes, and return how many fixes succeeded.

    Only commands that the local router proposes for this host are run, and never in a shell.
    """
    fixed = 0
    for item in report["Findings"]:
        if item["State"] not in ("broken", WARNING) or item.get("ExplainedBy"):
            continue
        where = f" (on {item['Host']})" if item["Host"] else ""
        click.echo(f"{item['Cause']}{where} [{item['Code']}]")
        if not item["Safe"]:
            click.echo(
                f"  fix this manually: {join_cause_and_fix('', item['Remedy'], item['Command']) or 'no fix is known'}"
            )
        elif click.confirm(f"  run `{item['Command']}`?", default=False):
            fixed += _run_fix_command(item["Command"])
    return fixed


def _run_fix_command(command: str) -> bool:
    try:
        done = subprocess.run(shlex.split(command), capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    except (OSError, subprocess.TimeoutExpired) as exc:
        click.echo(f"  failed: {exc}")
        return False
    if done.returncode:
        click.echo(f"  failed: {(done.stderr or done.stdout).strip() or f'exit status {done.returncode}'}")
        return False
    click.echo("  done")
    return True


_VERBOSE = click.option(
    "-v", "--verbose", "is_verbose", is_flag=True, help="On a terminal, also show symptoms, notes and probe counters."
)


@click.command(epilog="Example: weave check web db tcp/5432")
@click.argument(
    "source", metavar="[FROM", required=False, shell_complete=completion.make_report_completer("endpoint_names")
)
@click.argument(
    "destination", metavar="TO", required=False, shell_complete=completion.make_report_completer("endpoint_names")
)
@click.argument("port", metavar="[PROTOCOL/PORT]]", required=False)
@click.option("-w", "--watch", "is_watching", is_flag=True, help="Repeat the check every 2 s, until ctrl-c.")
@click.option(
    "--wait",
    metavar="DURATION",
    help="Repeat the check until nothing is starting, such as for 60s; with FROM, until the check passes.",
)
@click.option(
    "--save",
    "archive",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Write diagnostics from all hosts to a .tar.gz archive for a bug report, without secrets.",
)
@click.option(
    "--fix",
    "is_fixing",
    is_flag=True,
    help="Offer to run the fix of each finding, if the fix is safe. Then check again.",
)
@click.option(
    "--replay",
    "bundle",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Evaluate the observations in an archive of --save, without a router.",
)
@click.option(
    "--accept",
    "closed_port",
    metavar="HOST:PORT",
    help="Accept that you have closed the port of a proxy to clients that had reached it.",
)
@click.option("--quote", "is_quoting", is_flag=True, hidden=True)
@_VERBOSE
@with_output_options
def check(
    source: str | None,
    destination: str | None,
    port: str | None,
    is_watching: bool,
    wait: str | None,
    archive: Path | None,
    is_fixing: bool,
    bundle: Path | None,
    closed_port: str | None,
    is_quoting: bool,
    is_verbose: bool,
    as_json: bool,
) -> None:
    """Find the cause of a network problem, on all hosts or between two endpoints.

    FROM and TO are endpoints, as for `weave trace`. TO can also be a service or a VIP, and FROM can be `lan` or the
    address of an external client. The check sends probes, counts them at each hop, and resolves the name of TO with
    the resolver of FROM. Without a port, the check probes the ports on which TO listens. The exit status is 1 if
    something is broken, if a known host does not respond, or if something is still starting at the end of --wait.

    With one argument, a host name of `weave sites`, the check requests the site through each proxy.
    """
    if is_quoting:
        _print_findings_with_quotes()
        return
    if closed_port is not None:
        if source is not None or is_watching or is_fixing or as_json or any((wait, archive, bundle)):
            raise click.UsageError("--accept cannot be combined with FROM and TO, or with other options")
        router_client().request_json("POST", "check", "accept", body={"port": closed_port})
        click.echo(f"accepted: {closed_port} may be closed, until a check finds it open again")
        return
    if is_watching and (as_json or archive is not None):
        raise click.UsageError("--watch cannot be combined with JSON output or --save")
    if is_fixing and (as_json or is_watching or archive is not None):
        raise click.UsageError("--fix is interactive, and cannot be combined with other options")
    if wait is not None:
        if is_watching or is_fixing or archive is not None or bundle is not None:
            raise click.UsageError("--wait cannot be combined with --watch, --fix, --save or --replay")
        _check_until_started(source, destination, port, wait, as_json=as_json, is_verbose=is_verbose)
        return
    if bundle is not None:
        if source is not None or is_watching or is_fixing or archive is not None:
            raise click.UsageError("--replay cannot be combined with FROM and TO, --watch, --fix or --save")
        _print_check_report(_replay_support_bundle(bundle), None, as_json=as_json, is_verbose=is_verbose)
        return
    if is_watching:
        watch_page("weave check", lambda: _run_and_render_check(source, destination, port, is_verbose=is_verbose))
        return
    started_at = time.monotonic()
    report = _run_check_with_progress(source, destination, port, record=archive is not None)
    has_safe_fix = any(finding["Safe"] for finding in report["Findings"])
    if is_fixing and (has_safe_fix or not is_healthy(report)) and prompt_and_run_fixes(report):
        report = _run_check_with_progress(source, destination, port)
    if archive is not None:
        _save_support_bundle(archive, report)
        return
    _print_check_report(report, started_at, as_json=as_json, is_verbose=is_verbose)


@click.command(epilog="Example: weave ping shop/web shop/db")
@click.argument(
    "endpoints",
    nargs=-1,
    required=True,
    metavar="[FROM] TO",
    shell_complete=completion.make_report_completer("endpoint_names"),
)
@_VERBOSE
@with_output_options
def ping(endpoints: tuple[str, ...], is_verbose: bool, as_json: bool) -> None:
    """Send ICMP probes to a container or a host, and show where they are lost.

    FROM is a container on any host; the default is this host. This command is `weave check FROM TO icmp`.
    """
    if len(endpoints) > 2:
        raise click.UsageError("specify TO, or FROM and TO; to probe a port, run `weave check FROM TO PORT`")
    source, destination = ("host", *endpoints)[-2:]
    _print_check_report(
        _run_check_with_progress(source, destination, "icmp"), None, as_json=as_json, is_verbose=is_verbose
    )


def _check_until_started(
    source: str | None, destination: str | None, port: str | None, wait: str, *, as_json: bool, is_verbose: bool
) -> None:
    """Repeat a check until nothing is starting, and print its last result. At the deadline, exit with status 1."""
    deadline = time.monotonic() + parse_duration(wait, "--wait")
    with show_progress("waiting", in_pipe=False):
        while True:
            time.sleep(WAIT_INTERVAL_S)
            started_at = time.monotonic()
            report = _run_check(source, destination, port)
            starting = [
                row for row in report["Findings"] if row.get("Starting") or row.get("Rule") == Qualifier.STARTING
            ]
            # A check of one target rarely knows what is starting, so any failure may end.
            is_pending = bool(starting) or (source is not None and not is_healthy(report))
            if not is_pending or time.monotonic() >= deadline:
                break
    for row in starting:
        where = f" on {row['Host']}" if row["Host"] else ""
        click.echo(f"still starting after {wait}{where}: {row['Cause']} [{row['Code']}]", err=True)
    _print_check_report(report, started_at, as_json=as_json, is_verbose=is_verbose)
    if starting:
        raise click.exceptions.Exit(1)


def _print_check_report(report: CheckReport, started_at: float | None, *, as_json: bool, is_verbose: bool) -> None:
    """Print the result of a check, with quotes if it has a start time; exit with status 1 if something is broken."""
    if as_json:
        print_json(report)
    else:
        click.echo(_render_check_report(report, started_at, is_verbose=is_verbose), nl=False)
        for hint in dict.fromkeys(
            filter(None, (router_option_hint(advised_router_option(finding["Code"])) for finding in report["Findings"]))
        ):
            click.echo(hint, err=True)
    if not is_healthy(report):
        raise click.exceptions.Exit(1)


def _run_and_render_check(source: str | None, destination: str | None, port: str | None, *, is_verbose: bool) -> str:
    started_at = time.monotonic()
    return _render_check_report(_run_check(source, destination, port), started_at, is_verbose=is_verbose)


def _render_check_report(report: CheckReport, started_at: float | None, *, is_verbose: bool) -> str:
    """Format a check result: as a page on a terminal, otherwise as one line per finding."""
    quoted = [row for row in report["Findings"] if is_verbose or not row.get("ExplainedBy")]
    quotes = {} if started_at is None else _fetch_quotes(quoted, time.monotonic() - started_at)
    screen = detect_terminal()
    return (
        render_check(report, quotes) if screen is None else render_page(report, screen, quotes, is_verbose=is_verbose)
    )


def _print_findings_with_quotes() -> None:
    """Print the findings of `weave check --json` that `weave compose` has selected, and passes on stdin."""
    try:
        findings = json.load(sys.stdin)
        lines = format_findings(findings, _fetch_quotes(findings, 0))
    except (ValueError, LookupError, TypeError) as exc:
        raise LocalError(f"--quote needs a JSON list of findings on stdin: {exc!r}") from exc
    click.echo("\n".join(lines))


def _fetch_quotes(findings: Sequence[FindingReport], age_s: float) -> Quotes:
    """Return what the runtimes know about the failing containers. Only root may read their logs."""
    containers = [*dict.fromkeys(id_ for finding in findings for id_ in list_failing_containers(finding))]
    if not containers or os.geteuid() != 0:
        return {}
    query: dict[str, str | list[str]] = {"container": containers[:MAX_CONTAINERS], "age": str(math.ceil(age_s))}
    try:
        response = router_client().request_json("GET", "check", "quotes", query=query)
    except WeaveError as exc:  # the findings matter more
        click.echo(f"cannot quote the failing containers: {exc}", err=True)
        return {}
    lines_by_container = cast("dict[str, list[list[str]]]", response)
    return {container: [Quote(*line) for line in lines] for container, lines in lines_by_container.items()}


def _run_check_with_progress(
    source: str | None, destination: str | None, port: str | None, *, record: bool = False
) -> CheckReport:
    target = "the path" if destination else "the site"
    with show_progress(f"checking {target if source else 'all hosts'}", in_pipe=False):
        return _run_check(source, destination, port, record=record)


def _run_check(source: str | None, destination: str | None, port: str | None, *, record: bool = False) -> CheckReport:
    """Run the check on the router. If the router does not respond, check only this host."""
    why = diagnose_router(router_client())
    if why is not None:
        return check_host_while_router_down(why, record=record)
    if source is not None and destination is None:
        return build_report(observe_site(source), record=record)
    options = {"record": "true"} if record else {}
    if source is None or destination is None:
        return cast("CheckReport", router_client().request_json("GET", "check", query=options))
    return cast("CheckReport", request_path_diagnosis("check", source, destination, port, **options))


def _save_support_bundle(path: Path, report: CheckReport) -> None:
    """Write a support bundle with the files of all hosts, or only of this host if the router does not respond."""
    if report["Hosts"] or not report["Silent"]:  # the check of a site that is down has probed no host
        hosts = cast("dict[str, dict[str, str]]", router_client().request_json("GET", "bundle"))
    else:
        hosts = {host: collect_bundle_files(()) for host in report["Silent"]}
    count = write_support_bundle(path, report, hosts)
    click.echo(f"{path}: {count} files from the hosts {', '.join(hosts)}; review the archive before you publish it")
