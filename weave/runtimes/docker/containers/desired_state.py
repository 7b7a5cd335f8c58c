"""Decide which of Docker's containers should run, and which run only between two crashes. No I/O.

A container should run if it has a restart policy, or is a service of a Compose project that uses weave. A deployed
release also says how many containers each service should have. A container that exits with 0 has done its job,
unless it is a server: a server exits with 0 when Docker shuts down, and needs a restart policy to start again.
"""

import signal
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from weave.api.traffic.services import ONE_OFF_LABEL
from weave.model.containers.labels import compose_service_of
from weave.model.containers.runtime_containers import Health
from weave.runtimes.docker.client.events import SIGNAL, ContainerEvent
from weave.runtimes.docker.containers.container import DockerContainer

START_DELAY_S = 30.0
"""The time that Compose gets to start a container that it has created."""
MIN_SERVER_RUN_S = 30.0
"""A container that runs for less is a job, also if it accepts connections, as an ACME client does."""
RELOAD_SIGNALS = {str(int(number)) for number in (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)}
"""The signals at which servers reload their configuration, or reopen their logs."""
MIN_CRASHES = 2
MAX_LOOP_RUN_S = 300.0
"""A restart loop is `MIN_CRASHES` crashes in a row, each within this time of the start."""
MIN_STABLE_S = 10.0
"""A restart loop has ended once the container has run for this long, and twice as long as before its last crash."""


@dataclass(frozen=True, slots=True)
class Deployment:
    """A project of `weave compose` on this host."""

    scales: Mapping[str, int] = field(default_factory=dict)
    """The number of containers of each service; empty during a deployment, or after an error."""
    is_in_progress: bool = False
    error: str = ""
    """Why the release cannot be read."""


class DesiredState:
    """Compares one list of containers with what declares them."""

    def __init__(
        self, containers: Sequence[DockerContainer], deployments: Mapping[str, Deployment], networks: Collection[str]
    ) -> None:
        """`networks` has the names of the weave networks."""
        self._deployments = deployments
        self._services = [(service, container) for container in containers if (service := _service_of(container))]
        self._projects = {
            *deployments,
            *(project for (project, _), member in self._services if not member.network_names.isdisjoint(networks)),
        }

    def should_run(self, container: DockerContainer) -> bool:
        """Return whether a container has failed if it exits with an error."""
        service = _service_of(container)
        return container.inspection.has_restart_policy or (service is not None and service[0] in self._projects)

    def is_overdue(self, container: DockerContainer, now: float) -> bool:
        """Return whether a container that has never started should have by the Unix time `now`."""
        project, _ = _service_of(container) or ("", "")
        is_declared = container.inspection.has_restart_policy or project in self._deployments
        return is_declared and now - container.created_at > START_DELAY_S and not self._is_starting(project)

    def _is_starting(self, project: str) -> bool:
        """Return whether a deployment runs, or Compose may still wait for a health check or a job."""
        members = [(service, member) for (name, service), member in self._services if name == project]
        jobs = {job for _, member in members for job in _list_awaited_jobs(member)}
        is_waiting = any(
            member.health is Health.STARTING or service in jobs for service, member in members if member.is_running
        )
        return is_waiting or self._deployments.get(project, Deployment()).is_in_progress

    def list_incomplete_services(self) -> Iterator[tuple[str, int, int]]:
        """Yield each deployed PROJECT/SERVICE that lacks containers, with their actual and their desired number."""
        counts = Counter(service for service, _ in self._services)
        for project, deployment in self._deployments.items():
            for service, scale in sorted(deployment.scales.items()):
                if counts[project, service] < scale:
                    yield f"{project}/{service}", counts[project, service], scale


def is_finished_job(container: DockerContainer) -> bool:
    """Return whether a container has exited with 0, and is restarted, or has run too briefly to be a server."""
    may_be_server = container.state == "exited" and container.inspection.last_run_s >= MIN_SERVER_RUN_S
    return container.has_finished and not may_be_server


def _service_of(container: DockerContainer) -> tuple[str, str] | None:
    return None if container.labels.get(ONE_OFF_LABEL) == "True" else compose_service_of(container.labels)


def _list_awaited_jobs(container: DockerContainer) -> list[str]:
    edges = container.labels.get("com.docker.compose.depends_on", "").split(",")
    return [edge.partition(":")[0] for edge in edges if ":service_completed_successfully" in edge]


@dataclass(slots=True)
class ExitHistory:
    """What only the events show of one container. Docker resets the exit code at each start."""

    was_reloaded: bool = False
    """The last signal was one of `RELOAD_SIGNALS`, after which Docker too marks a manual stop (moby/moby#26087)."""
    _started_at: float | None = None
    _crash_count: int = 0
    _last_run_s: float = 0.0

    def record(self, event: ContainerEvent, now: float) -> None:
        """Record an event. `docker stop` may send a reload signal too, as to haproxy, but then `stop` follows."""
        if event.action in (SIGNAL, "stop"):
            self.was_reloaded = event.signal in RELOAD_SIGNALS
        if event.action == "start":
            self._started_at = now
        elif event.action == "stop":
            self._crash_count = 0
        elif event.action == "die" and self._started_at is not None:
            self._last_run_s = now - self._started_at
            is_early_crash = event.exit_code and self._last_run_s < MAX_LOOP_RUN_S
            self._crash_count = self._crash_count + 1 if is_early_crash else 0

    def is_looping(self, now: float) -> bool:
        """Return whether a running container is likely to crash again."""
        if self._started_at is None or self._crash_count < MIN_CRASHES:
            return False
        return now - self._started_at < max(MIN_STABLE_S, 2 * self._last_run_s)
