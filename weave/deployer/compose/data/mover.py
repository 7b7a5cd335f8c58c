"""Carry out a `Move`: stop, copy through the operator's machine, verify, and remove the old containers.

Until the registry changes, the origin has the valid data, and a repetition begins again. The service starts on the
destination only after that change, and so after its old containers are gone.
"""

import shlex
import time
from collections.abc import Collection, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import replace
from threading import Event

import click

from weave.deployer.compose.data.moves import Move, Storage, Survey, list_refusals
from weave.deployer.compose.data.storage import Disk
from weave.deployer.compose.host import ProjectHost
from weave.deployer.compose.project import Model, unescape
from weave.deployer.compose.release import Release, is_path
from weave.deployer.compose.state import FILLED, HostState
from weave.deployer.ssh import OperatorShell
from weave.errors import EnvironmentFailure
from weave.model.containers.deployments import LEASE_S
from weave.model.containers.labels import COMPOSE_PREFIX
from weave.system.progress import Activity


class Mover:
    """One move."""

    def __init__(self, move: Move, hosts: Mapping[str, ProjectHost], states: Mapping[str, HostState]) -> None:
        self._move = move
        self._host = hosts[move.host]
        self._origin = hosts.get(move.origin)
        self._new_paths = {source: states[move.host].resolve(source) for source in move.sources}
        if self._origin is None:
            shell = OperatorShell()
            self._old_disk = Disk(shell, shell.perform)
            self._containers = []
        else:
            self._old_disk = self._origin.data
            self._containers = [row for row in states[move.origin].containers if row.service in move.services]
        self.old_services = sorted({container.service for container in self._containers})
        """The services that have containers on the origin."""

    def measure(self) -> Move:
        """Return the move with its sizes; raise `EnvironmentFailure` if it is not safe."""
        old, _ = self._survey()
        return replace(self._move, sizes={source: old.sources[source].size_bytes for source in self._move.outermost})

    def copy(self, release: Release, definitions: Mapping[str, Model], held: Collection[str]) -> None:
        """Stop the services, and give the destination a verified copy. After a failure, start the services again.

        The origin keeps the IPs of the `held` containers for their successors.
        """
        with self._renew_leases():
            old, new = self._survey()
            pairs = {source: (old.sources[source], new.sources[source]) for source in self._move.outermost}
            for name in sorted({source.partition("/")[0] for source in pairs if not is_path(source)}):
                self._host.data.create_volume(name, _list_labels(release, name))
            try:
                if self._origin is not None and self._containers:
                    self._origin.stop(definitions, held)
                for source, (original, copy) in pairs.items():
                    self._stage(source, original, copy.path)
                self._require_stopped()
                for source, (original, copy) in pairs.items():
                    self._host.data.install(original, copy.path, self._name_aside(source, copy))
            except EnvironmentFailure, KeyboardInterrupt:
                self._undo([copy.path for _, copy in pairs.values()], held)
                raise

    def explain_retired(self) -> None:
        """Print how to delete the old copy."""
        assert self._origin is not None
        for source in self._move.outermost:
            path = self._move.sources[source]
            if is_path(source) or "/" not in source:
                command = shlex.join(["rm", "-r", path] if is_path(source) else ["docker", "volume", "rm", path])
                self._origin.ssh.say(f"{source} is retired; to delete it, run there as root: {command}")
            else:
                self._origin.ssh.say(f"{source} is retired; you can delete that directory of the volume")

    def _survey(self) -> tuple[Survey, Survey]:
        ids = {container.id for container in self._containers}
        with ThreadPoolExecutor() as pool:
            surveying = pool.submit(self._old_disk.survey, self._move.sources, ids, is_host=self._origin is not None)
            new = self._host.data.survey(self._new_paths, (), is_host=True)
            old = surveying.result()
        if reasons := list(list_refusals(self._move, old, new)):
            raise EnvironmentFailure(f"cannot move the data to {self._move.host}: {'; '.join(reasons)}")
        return old, new

    def _stage(self, source: str, original: Storage, path: str) -> None:
        with self._announce(f"copy {source}") as activity, closing(self._old_disk.send(original.path)) as archive:
            self._host.data.receive(path, activity.count(archive))
        with self._announce(f"verify {source}"), ThreadPoolExecutor() as pool:
            expected = pool.submit(self._old_disk.checksum, original)
            if self._host.data.checksum(original, staged_for=path) != expected.result():
                raise EnvironmentFailure(f"{self._move.host}: the copy of {source} differs from the original")

    def _announce(self, step: str) -> AbstractContextManager[Activity]:
        self._host.ssh.say(step)
        return self._host.ssh.show_progress(step)

    def _require_stopped(self) -> None:
        """Notice a container that a reboot or a person has started during the copy."""
        for container in self._origin.list_containers() if self._origin is not None else ():
            if container.service in self._move.services and container.is_live:
                raise EnvironmentFailure(f"{self._move.origin}: {container.name} was started during the move")

    def _name_aside(self, source: str, copy: Storage) -> str:
        if copy.content != FILLED:
            return ""
        is_whole_volume = not is_path(source) and "/" not in source
        return f"{source if is_whole_volume else copy.path}.retired-{time.strftime('%Y%m%d-%H%M%S')}"

    def _undo(self, paths: Collection[str], held: Collection[str]) -> None:
        """Do what each host still allows. The caller reports the first failure."""
        ids = [container.id for container in self._containers if container.is_live]
        if self._origin is not None and ids:
            with _print_failure():
                self._origin.restart(self.old_services, ids)
                self._origin.release_holds(held)
        with _print_failure():
            self._host.data.discard(paths)

    @contextmanager
    def _renew_leases(self) -> Iterator[None]:
        """Keep the locks during the copy. A step that took a lock would keep it for hours after a lost connection."""
        finished = Event()

        def renew() -> None:
            while not finished.wait(LEASE_S / 4):
                for host in filter(None, (self._origin, self._host)):
                    with _print_failure():
                        host.list_containers()

        with ThreadPoolExecutor() as pool:
            pool.submit(renew)
            try:
                yield
            finally:
                finished.set()


@contextmanager
def _print_failure() -> Iterator[None]:
    try:
        yield
    except EnvironmentFailure as exc:
        click.echo(exc, err=True)


def _list_labels(release: Release, name: str) -> dict[str, str]:
    """Return the labels that Compose would give a volume, except the project's name."""
    for key, volume in release.model.get("volumes", {}).items():
        if volume["name"] == name and not volume.get("external"):
            own = {label: unescape(value) for label, value in volume.get("labels", {}).items()}
            return own | {f"{COMPOSE_PREFIX}volume": key}
    return {}
