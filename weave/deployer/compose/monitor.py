"""`weave compose ps`, `ls`, `logs` and `history`: what all reachable hosts have. None of them needs the lock."""

import heapq
import re
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from subprocess import Popen

import click

from weave.api.monitoring.workloads import endpoints_with_workloads
from weave.deployer.compose.host import ProjectHost, in_parallel
from weave.deployer.compose.planning.rollback import is_kept
from weave.deployer.compose.release import Release
from weave.deployer.compose.state import Container, HostState, merge_histories
from weave.deployer.reports import peer_name_of
from weave.deployer.ssh import blank_control_characters
from weave.errors import EnvironmentFailure, LocalError

_LIST_PROJECTS = "printf [; docker compose ls --all --format json; printf ,; weave report || printf null; printf ]"
_LOGS = 'name=$1; shift; docker compose --project-name "$name" logs --no-color --timestamps "$@"'
_SORTED_LOGS = f'lines=$({_LOGS}); printf "%s\\n" "$lines" | LC_ALL=C sort -sb -k3,3'
"""A line is `web-1 | TIME TEXT`. Compose does not order the lines of different containers."""
_TIME = re.compile(r"\| \d{4}-\S+Z")

Containers = Mapping[str, Sequence[Container]]


def read_containers(hosts: Mapping[str, ProjectHost], services: Collection[str]) -> Containers:
    """Return the containers of some services, or of all."""
    containers = _read_answering(hosts, lambda host: host.list_containers())
    return {name: [row for row in rows if not services or row.service in services] for name, rows in containers.items()}


def read_states(hosts: Mapping[str, ProjectHost]) -> dict[str, HostState]:
    """Return the records and the releases of the hosts."""
    return _read_answering(hosts, lambda host: host.read_state(Release()))


def _read_answering[T](hosts: Mapping[str, ProjectHost], read: Callable[[ProjectHost], T]) -> dict[str, T]:
    """Read all hosts. A host that does not answer is reported, and left out."""

    def attempt(name: str) -> T | None:
        try:
            return read(hosts[name])
        except EnvironmentFailure as exc:
            click.echo(exc, err=True)
            return None

    results = {name: result for name, result in in_parallel(hosts, attempt).items() if result is not None}
    if not results:
        raise EnvironmentFailure("no host of the project answers")
    return results


def list_history(states: Mapping[str, HostState]) -> Iterator[list[str]]:
    """Yield the table of `history`, with its header. `rollback --to` needs a release that is kept."""
    yield ["RELEASE", "TIME", "AUTHOR", "COMMIT", "COMMAND", "CHANGED", "OUTCOME", "KEPT"]
    for entry in merge_histories(states).values():
        cells = (
            str(entry.number),
            time.strftime("%F %T", time.localtime(entry.time)) if entry.time else "",
            entry.author,
            entry.commit,
            entry.command if entry.origin is None else f"{entry.command} to {entry.origin}",
            ",".join(entry.changed),
            "rejected" if entry.is_good and entry.is_rejected else entry.outcome,
            "yes" if is_kept(entry, states) else "no",
        )
        yield [blank_control_characters(cell) or "-" for cell in cells]


def list_projects(hosts: Mapping[str, ProjectHost]) -> Iterator[list[str]]:
    """Yield the table of `ls`, with its header. Of the other hosts, the routers know only the running containers."""
    listings = _read_answering(hosts, lambda host: host.ssh.read_json("list the projects", _LIST_PROJECTS))
    rows = [(row["Name"], host, row["Status"]) for host, (projects, _) in listings.items() for row in projects]
    reports = [report for _, report in listings.values() if report]
    known = set(map(peer_name_of, reports))
    containers = {
        endpoint["ContainerID"]: (workload.project, endpoint["NickName"] or endpoint["Peer"])
        for report in reports
        for endpoint, workload in endpoints_with_workloads(report)
        if workload.project and endpoint["Peer"] not in known
    }
    rows += [(project, host, f"running({count})") for (project, host), count in Counter(containers.values()).items()]
    yield ["NAME", "HOST", "STATUS"]
    yield from (list(map(blank_control_characters, row)) for row in sorted(rows))


def list_rows(containers: Containers) -> Iterator[list[str]]:
    """Yield the table of `ps`, with its header."""
    yield ["HOST", "SERVICE", "CONTAINER", "STATE", "HEALTH", "IMAGE", "RELEASE"]
    for host, rows in containers.items():
        for row in sorted(rows, key=lambda row: (row.service, row.name)):
            state = f"exited ({row.exit_code})" if row.status == "exited" else row.status
            health = row.health if row.health and row.status == "running" else "-"
            cells = (host, row.service, row.name, state, health, row.image, str(row.release or "-"))
            yield list(map(blank_control_characters, cells))


def print_logs(
    hosts: Mapping[str, ProjectHost],
    project_name: str,
    containers: Containers,
    options: Sequence[str],
    *,
    shows_times: bool,
) -> None:
    """Print the logs of some containers in the order of their times; with `--follow`, in the order of arrival."""
    follows = "--follow" in options
    services = {host: sorted({row.service for row in rows}) for host, rows in containers.items() if rows}
    if not services:
        raise LocalError("the reachable hosts have no such container")
    with ThreadPoolExecutor(len(services)) as pool, ExitStack() as stack:
        processes = {
            host: stack.enter_context(
                hosts[host].ssh.stream(_LOGS if follows else _SORTED_LOGS, project_name, *options, "--", *names)
            )
            for host, names in services.items()
        }
        streams = [_read_lines(host, process) for host, process in processes.items()]
        if follows:
            list(pool.map(partial(_print_lines, shows_times=shows_times), streams))
        else:
            _print_lines(
                heapq.merge(*streams, key=lambda line: line.partition("| ")[2].partition(" ")[0]),
                shows_times=shows_times,
            )
        if failed := [host for host, process in processes.items() if process.wait()]:
            raise EnvironmentFailure(f"cannot read the logs of {', '.join(failed)}")


def _read_lines(host: str, process: Popen[bytes]) -> Iterator[str]:
    assert process.stdout is not None
    for line in filter(bytes.strip, process.stdout):
        yield f"{host}: {blank_control_characters(click.unstyle(line.decode(errors='replace')).rstrip())}"


def _print_lines(lines: Iterable[str], *, shows_times: bool) -> None:
    for line in lines:
        click.echo(line if shows_times else _TIME.sub("|", line, count=1))
