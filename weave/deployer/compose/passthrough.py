"""Run a command of Compose on the hosts of some services, with their current release. These commands take no lock."""

import os
import sys
import tarfile
from collections.abc import Collection, Sequence
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile

from weave.deployer.compose.commands import require_services
from weave.deployer.compose.project import Project
from weave.deployer.compose.scripts import load_script
from weave.deployer.ssh import CHUNK_BYTES, Host, connect
from weave.errors import EnvironmentFailure, LocalError

_OPTIONS_WITH_VALUE = (
    *("-e", "--env", "--env-from-file", "--index", "-u", "--user", "-w", "--workdir", "--entrypoint", "--name"),
    *("-l", "--label", "-p", "--publish", "-v", "--volume", "--cap-add", "--cap-drop", "--pull"),
)
"""The options of `exec` and `run` whose value could be mistaken for the service."""


def find_service(arguments: Sequence[str]) -> str:
    """Return the service among the arguments of `exec` or `run`."""
    position = 0
    while position < len(arguments) - 1 and arguments[position].startswith("-"):
        position += 2 if arguments[position] in _OPTIONS_WITH_VALUE else 1
    return arguments[min(position, len(arguments) - 1)]


def list_hosts(project: Project, service: str) -> Sequence[str]:
    """Return the hosts of a service; raise `LocalError` if it has none."""
    require_services(project, [service])
    if service in project.errors:
        raise LocalError(f"`docker compose config` cannot render {service}; choose its host with --host HOST")
    return project.hosts_of(service)


def run_attached(project: Project, name: str, arguments: Sequence[str]) -> int:
    """Run a host's Compose with this process's input and output, and return its exit status."""
    with connect([name], asks_for_password=not (sys.stdin.isatty() and sys.stdout.isatty())) as (host,):
        return host.run_attached(load_script("commands/compose"), project.name, *arguments)


def control(project: Project, command: str, services: Collection[str], options: Sequence[str] = ()) -> None:
    """Start, stop or restart some services, or all, on one host after another. `stop` begins with the last host."""
    require_services(project, services)
    selected = {host: [name for name in own if name in services] for host, own in project.placement.items()}
    names = [host for host, own in project.placement.items() if (selected[host] if services else own)]
    with connect(names) as hosts:
        for host in reversed(hosts) if command == "stop" else hosts:
            step = f"{command} {', '.join(selected[host.name]) or 'all services'}"
            host.perform(
                step, load_script("commands/compose"), project.name, command, *options, "--", *selected[host.name]
            )


def copy(project: Project, source: str, destination: str, options: Sequence[str], *, follows_link: bool) -> None:
    """Copy as `docker compose cp` does: to the containers of all hosts, or from a container of the first host."""
    origin, target = _find_container_service(source), _find_container_service(destination)
    if bool(origin) == bool(target):
        raise LocalError("exactly one of the source and the destination must be SERVICE:PATH")
    names = list_hosts(project, origin or target)
    options = [*options, *(["--follow-link"] if follows_link else [])]
    if "-" in (source, destination):
        if target and len(names) > 1:
            raise LocalError(f"{target} is listed on {', '.join(names)}; choose one with --host HOST")
        if run_attached(project, names[0], ["cp", *options, "--", source, destination]):
            raise EnvironmentFailure(f"{names[0]}: cannot copy {source}, see above")
        return
    try:
        with connect(names[:1] if origin else names) as hosts:
            for host in hosts:
                if origin:
                    _download(host, project.name, source, destination, options)
                else:
                    _upload(host, project.name, source, destination, options, follows_link=follows_link)
    except (OSError, tarfile.TarError) as exc:
        raise LocalError(f"cannot copy {source} to {destination}: {exc}") from exc


def _find_container_service(argument: str) -> str:
    service, colon, _ = argument.partition(":")
    return service if colon and not argument.startswith(("/", ".")) else ""


def _upload(
    host: Host, project_name: str, source: str, destination: str, options: Sequence[str], *, follows_link: bool
) -> None:
    """Stage the files on the host under their own name, so that its Compose applies the rules of `cp`."""
    has_only_contents = os.path.basename(source.rstrip("/")) == "."
    name = os.path.basename(os.path.abspath(source))
    with TemporaryFile() as file, host.show_progress(f"copy {source}") as activity:
        with tarfile.open(fileobj=file, mode="w") as archive:
            archive.add(os.path.realpath(source) if follows_link else source, arcname=name)
        file.seek(0)
        chunks = activity.count(iter(partial(file.read, CHUNK_BYTES), b""))
        arguments = (project_name, f"{name}/." if has_only_contents else name, destination, *options)
        list(host.pipe(f"copy {source}", load_script("commands/copy_in"), *arguments, stdin=chunks))


def _download(host: Host, project_name: str, source: str, destination: str, options: Sequence[str]) -> None:
    """Unpack beside the destination first. The archive is a container's, so no entry may leave that directory."""
    path, remote = Path(destination), source.partition(":")[2].rstrip("/")
    if path.is_dir() and os.path.basename(remote) not in ("", "."):
        path /= os.path.basename(remote)
    with TemporaryFile() as file, TemporaryDirectory(dir=path.parent) as directory:
        with host.show_progress(f"copy {source}") as activity:
            chunks = host.pipe(f"copy {source}", load_script("commands/copy_out"), project_name, source, *options)
            file.writelines(activity.count(chunks))
        file.seek(0)
        with tarfile.open(fileobj=file) as archive:
            archive.extractall(directory, filter="data")
        _merge(Path(directory, "copy"), path)


def _merge(staged: Path, path: Path) -> None:
    if staged.is_dir(follow_symlinks=False) and path.is_dir():
        for child in staged.iterdir():
            _merge(child, path / child.name)
    else:
        staged.replace(path)
