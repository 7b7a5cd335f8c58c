"""Report a Docker that does not respond, networks that no container can join, and containers that fail or crash.

Docker stores the error of a failed start with the container, whatever the cause. A refused network, and a container of
`docker run --rm`, leave nothing in Docker. So the driver's last error of each kind is kept, in memory.

Docker 29 removes a network from a container that fails to join it, and the next start succeeds without that network.
Docker still names the container's first network. For the other networks, the incomplete joins are kept, in memory.
"""

import re
import signal
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from typing import Any, NamedTuple

import trio

from weave.api import codes
from weave.api.findings import THIS_HOST, ContainerRef, Finding, FindingType, Qualifier
from weave.api.networks import NetworkReport
from weave.api.services import ONE_OFF_LABEL
from weave.api.workloads import compose_workload_of
from weave.errors import EnvironmentFailure
from weave.features.runtimes.docker.cache import ContainerCache
from weave.features.runtimes.docker.container import DockerContainer
from weave.features.runtimes.docker.daemon import DockerDaemon
from weave.features.runtimes.docker.driver.ipam import DEFERRED
from weave.features.runtimes.docker.driver.protocol import Request
from weave.features.runtimes.docker.engine import JoiningContainer, NoSuchObject, translate_parse_errors
from weave.features.runtimes.docker.events import SIGNAL, ContainerEvent
from weave.model.labels import compose_service_of
from weave.system.concurrency import gather

RECENT_S = 600.0
"""How long the failure of a single command counts, if nothing declares that the command must succeed."""
MAX_INSPECTED = 32
"""The number of stopped containers that a check inspects. Docker lists the newest first."""
INSPECT_TIMEOUT_S = 3.0
"""Docker does not describe a container while it starts that container."""
MAX_ERROR_CHARACTERS = 400
FINISHED = "Exited (0)"
"""The start of the status of a container that has neither crashed nor failed to start."""
DATA_ROOT_REMEDY = "let all users traverse its parent directories (`chmod o+x`), or move Docker's `data-root`"
COMMAND_FAILED = (126, 127)
"""The exit codes of a container whose command cannot be executed, which is no fault of its network."""
RELOAD_SIGNALS = {str(int(number)) for number in (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)}
"""The signals at which servers reload their configuration, or reopen their logs."""
MIN_RESTARTS = 2
"""The number of restarts at which a container that has just started again is in a restart loop."""
_JUST_STARTED = re.compile(r"Up (Less than a|[12]?\d) second")
"""The status of a container that has run for less than 30 s."""
RECREATE_REMEDY = "correct that error and recreate the container, because Docker has removed its network"
REFUSAL_BY_METHOD = {
    "IpamDriver.RequestPool": codes.DOCKER_NETWORK_REFUSED,
    "NetworkDriver.CreateNetwork": codes.DOCKER_NETWORK_REFUSED,
    "IpamDriver.RequestAddress": codes.DOCKER_JOIN_REFUSED,
    "NetworkDriver.CreateEndpoint": codes.DOCKER_JOIN_REFUSED,
    "NetworkDriver.Join": codes.DOCKER_JOIN_REFUSED,
}


class Refusal(NamedTuple):
    """An error that the driver has returned to Docker."""

    error: str
    network_id: str
    """Empty if the request names no network that exists."""
    expires_at: float


class DockerFailures:
    """Collects the findings about Docker's failures when `weave check` runs."""

    def __init__(
        self,
        daemon: DockerDaemon,
        cache: ContainerCache,
        unusable_networks: Mapping[str, str],
        local_networks: Callable[[], Collection[str]] = tuple,
        all_networks: Callable[[], Sequence[NetworkReport]] = tuple,
    ) -> None:
        """`unusable_networks` has the reason why no container can join a network, by the network's id.

        `local_networks` returns the stored names of Docker's weave networks, which outlast a reboot.
        """
        self._daemon = daemon
        self._cache = cache
        self._local_networks = local_networks
        self._all_networks = all_networks
        self._unusable_networks = unusable_networks
        self._refusals: dict[FindingType, Refusal] = {}
        self._incomplete_joins: dict[str, set[str]] = {}
        """The ids of the networks that each container has begun to join at a start, by container id."""
        self._reloaded: set[str] = set()
        """The ids of the containers whose last signal was one of `RELOAD_SIGNALS`."""
        daemon.on_joining.subscribe(self._record_join)

    def _record_join(self, container: JoiningContainer, network_id: str) -> None:
        if not container.is_running:
            self._incomplete_joins.setdefault(container.container_id, set()).add(network_id)

    def handle_event(self, event: ContainerEvent) -> None:
        """Forget a join that has succeeded, and the joins of a removed container."""
        if event.action == "network-connect":
            self._incomplete_joins.get(event.container, set()).discard(event.network)
        elif event.action == "destroy":
            self._incomplete_joins.pop(event.container, None)

    def track_reloads(self, event: ContainerEvent) -> None:
        """Record a reload, because Docker marks a container as manually stopped after any signal (moby/moby#26087).

        `docker stop` may send such a signal too, as to haproxy, but then the event `stop` follows.
        """
        if event.signal in RELOAD_SIGNALS:
            self._reloaded.add(event.container)
        elif event.action in (SIGNAL, "stop", "destroy"):
            self._reloaded.discard(event.container)

    def record_response(self, method: str, request: Request, error: str) -> None:
        """Keep the error of a plugin request, until a request of the same kind succeeds."""
        if (kind := REFUSAL_BY_METHOD.get(method)) is None:
            return
        self._refusals.pop(kind, None)
        if error:
            network_id = str(request.get("NetworkID", "")) if kind is codes.DOCKER_JOIN_REFUSED else ""
            self._refusals[kind] = Refusal(_as_one_line(error), network_id, trio.current_time() + RECENT_S)

    async def list_findings(self) -> list[Finding]:
        """Return the findings; raise `EnvironmentFailure` if Docker responds with an error."""
        if not self._daemon.is_serving_api():
            return [codes.RUNTIME_UNRESPONSIVE.finding(THIS_HOST)] if self._local_networks() else []
        networks, containers = await self._daemon.list_networks(), await self._cache.refresh()
        if networks is None or containers is None:
            return [codes.RUNTIME_UNRESPONSIVE.finding(THIS_HOST)]
        names = {network.network_id: network.name for network in networks}
        findings = [
            codes.DOCKER_NETWORK_UNUSABLE.finding(THIS_HOST, network=names[network_id], reason=reason)
            for network_id, reason in self._unusable_networks.items()
            if network_id in names
        ]
        stopped = [
            container
            for container in containers
            if not container.is_running
            if container.network_names.intersection(names.values()) or self._list_lost_networks(container, names)
        ]
        stopped.sort(key=lambda container: (container.state != "restarting", container.status.startswith(FINISHED)))
        failed = await gather(lambda container: self._find_failure(container, names), stopped[:MAX_INSPECTED])
        start_failures = [finding for finding in failed if finding and finding.has_code(codes.CONTAINER_START_FAILED)]
        is_explained = bool(findings or start_failures)  # those findings have the error of a join, and more
        findings += filter(None, failed)
        findings += await self._list_unread_sources(stopped[MAX_INSPECTED:]) if names else ()
        findings += [
            kind.finding(THIS_HOST, error=refusal.error, network=names.get(refusal.network_id, "a weave network"))
            for kind, refusal in self._refusals.items()
            if trio.current_time() < refusal.expires_at
            and refusal.network_id in ("", *names)
            and not (is_explained and kind is codes.DOCKER_JOIN_REFUSED)
        ]
        findings += self._find_other_drivers(containers, names.values())
        findings += await self._find_starting_containers(containers, names.values())
        return findings + [
            codes.CONTAINER_NETWORK_MISSING.finding(THIS_HOST, container=container.name, network=network)
            for container in containers
            if container.is_running
            for network in self._list_lost_networks(container, names)
        ]

    async def _list_unread_sources(self, uninspected: Sequence[DockerContainer]) -> list[Finding]:
        """Return a finding for each source that could hide a failure."""
        findings = []
        if data_root := await self._daemon.find_forbidden_data_root():
            error = "the router may not read it, and so misses crashes, and the subnets requested for new networks"
            finding = codes.ADDRESS_NOT_TESTED.finding(THIS_HOST, target=f"Docker's directory {data_root}", error=error)
            findings.append(replace(finding, remedy=DATA_ROOT_REMEDY))
        if failed := [container for container in uninspected if not container.status.startswith(FINISHED)]:
            error = f"the check inspects only {MAX_INSPECTED} stopped containers, and has skipped {len(failed)}"
            finding = codes.ADDRESS_NOT_TESTED.finding(THIS_HOST, target=f"the container {failed[0].name}", error=error)
            findings.append(replace(finding, remedy="remove the stopped containers that you no longer need"))
        return findings

    async def _find_starting_containers(
        self, containers: Sequence[DockerContainer], local_names: Collection[str]
    ) -> list[Finding]:
        """Return the containers that run only between two crashes, and those in their health check's start period."""
        attached = [container for container in containers if not container.network_names.isdisjoint(local_names)]
        new = [container for container in attached if _JUST_STARTED.match(container.status)]
        return [*filter(None, await gather(self._find_restart_loop, new[:MAX_INSPECTED]))] + [
            codes.STILL_STARTING.finding(THIS_HOST, target=compose_workload_of(container.labels) or container.name)
            for container in attached
            if container.status.endswith("(health: starting)")
        ]

    async def _find_restart_loop(self, container: DockerContainer) -> Finding | None:
        with suppress(NoSuchObject, EnvironmentFailure):  # Docker is removing or starting the container
            description = await self._daemon.engine.inspect(
                "containers", container.container_id, "json", deadline_s=INSPECT_TIMEOUT_S
            )
            with translate_parse_errors(f"container {container.name}"):
                restarts = int(description.get("RestartCount") or 0)
            if restarts >= MIN_RESTARTS:
                return _crash_finding(container, f"{container.status}, after {restarts} restarts")
        return None

    def _find_other_drivers(
        self, containers: Sequence[DockerContainer], local_names: Collection[str]
    ) -> Iterator[Finding]:
        """Yield a warning for each Compose container whose network has the weave driver only on other hosts."""
        shared = {network["Name"] for network in self._all_networks() if network["Scope"] == "global"}
        for container in containers:
            is_outside = container.is_running and container.network_names.isdisjoint(local_names)
            if is_outside and compose_service_of(container.labels) and (names := container.network_names & shared):
                yield codes.CONTAINER_OUTSIDE_WEAVE.finding(
                    THIS_HOST, container=container.name, networks=f"the network {min(names)}"
                ).qualified(Qualifier.UNCONFIRMED)

    def _list_lost_networks(self, container: DockerContainer, names_by_id: Mapping[str, str]) -> list[str]:
        """Return the weave networks that a container should have, but lacks.

        A container that Compose does not manage may have been moved from its first network to another on purpose.
        """
        expected = set(self._incomplete_joins.get(container.container_id, ()))
        if not container.network_names or compose_service_of(container.labels) is not None:
            expected.add(container.network_mode)
        names = {name for network_id, name in names_by_id.items() if network_id in expected or name in expected}
        return sorted(names - container.network_names)

    async def _find_failure(self, container: DockerContainer, names_by_id: Mapping[str, str]) -> Finding | None:
        """Return why a container does not run, unless it has finished or the operator has stopped it."""
        crash = _crash_finding(container, container.status)
        if container.state == "restarting":
            return crash
        lost = self._list_lost_networks(container, names_by_id)
        networks = container.network_names.intersection(names_by_id.values()).union(lost)
        try:
            with suppress(NoSuchObject):
                description = await self._daemon.engine.inspect(
                    "containers", container.container_id, "json", deadline_s=INSPECT_TIMEOUT_S
                )
                with translate_parse_errors(f"container {container.name}"):
                    failure = _start_failure_finding(container, description, networks)
                    has_failed = _must_run(container, description) and description["State"].get("ExitCode")
                if failure is None and has_failed and await self._has_exited_by_itself(container.container_id):
                    return crash.qualified(Qualifier.UNUSED)
                return failure
        except EnvironmentFailure as exc:
            return codes.ADDRESS_NOT_TESTED.finding(THIS_HOST, target=f"the container {container.name}", error=exc)
        return None

    async def _has_exited_by_itself(self, container_id: str) -> bool:
        return container_id in self._reloaded or await self._daemon.has_exited_by_itself(container_id)


def _crash_finding(container: DockerContainer, status: str) -> Finding:
    """Return a warning, because no client may need the container."""
    crash = codes.CONTAINER_NOT_RUNNING.finding(THIS_HOST, container=container.name, status=status)
    return replace(crash, container=_reference_to(container)).qualified(Qualifier.UNCONFIRMED)


def _reference_to(container: DockerContainer) -> ContainerRef:
    return ContainerRef(container.container_id, container.name, compose_workload_of(container.labels))


def _start_failure_finding(
    container: DockerContainer, description: Mapping[str, Any], weave_networks: Collection[str]
) -> Finding | None:
    """Return a finding if the last start has failed. The leftover of an old `docker run` counts as stopped."""
    state = description["State"]
    if not (error := str(state.get("Error") or "")) or state.get("ExitCode") in COMMAND_FAILED:
        return None
    is_recent = time.time() - datetime.fromisoformat(description["Created"]).timestamp() < RECENT_S
    finding = codes.CONTAINER_START_FAILED.finding(
        THIS_HOST, container=container.name, networks=", ".join(sorted(weave_networks)), error=_as_one_line(error)
    )
    if not container.network_names.issuperset(weave_networks):
        finding = replace(finding, remedy=RECREATE_REMEDY)
    return (
        replace(finding, container=_reference_to(container))
        .qualified_if(DEFERRED in error, Qualifier.STARTING)  # see `late_start`
        .qualified_if(not (_is_declared(container, description) or is_recent), Qualifier.STOPPED)
    )


def _is_declared(container: DockerContainer, description: Mapping[str, Any]) -> bool:
    """Return whether a restart policy or a Compose file declares a container."""
    restart_policy = (description["HostConfig"].get("RestartPolicy") or {}).get("Name") or "no"
    return restart_policy != "no" or compose_service_of(container.labels) is not None


def _must_run(container: DockerContainer, description: Mapping[str, Any]) -> bool:
    return _is_declared(container, description) and container.labels.get(ONE_OFF_LABEL) != "True"


def _as_one_line(error: str) -> str:
    """Return an error as printable text of a bounded length, which other routers accept."""
    printable = "".join(character if character.isprintable() else " " for character in error[:MAX_ERROR_CHARACTERS])
    return " ".join(printable.split())
