"""Report a Docker that does not respond, networks that no container can join, and containers that should run.

Docker stores the error of a failed start with the container, whatever the cause. A refused network, and a container of
`docker run --rm`, leave nothing in Docker. So the driver's last error of each kind is kept, in memory.

Docker 29 removes a network from a container that fails to join it, and the next start succeeds without that network.
Docker still names the container's first network. For the other networks, the incomplete joins are kept, in memory.
"""

import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import trio

from weave.api import codes
from weave.api.diagnosis.findings import THIS_HOST, ContainerRef, Finding, FindingType, Qualifier
from weave.api.diagnosis.quotes import Quote
from weave.api.monitoring.workloads import compose_workload_of
from weave.api.networks import NetworkReport
from weave.errors import EnvironmentFailure
from weave.model.containers.deployments import PROJECTS
from weave.model.containers.labels import compose_service_of
from weave.model.containers.runtime_containers import Health
from weave.runtimes.docker.client.daemon import DockerDaemon
from weave.runtimes.docker.client.engine import JoiningContainer, NoSuchObject
from weave.runtimes.docker.client.events import SIGNAL, ContainerEvent
from weave.runtimes.docker.containers.cache import ContainerCache
from weave.runtimes.docker.containers.container import NOT_INSPECTED, DockerContainer
from weave.runtimes.docker.containers.desired_state import Deployment, DesiredState, ExitHistory, is_finished_job
from weave.runtimes.docker.containers.quotes import read_quotes
from weave.runtimes.docker.driver.ipam import DEFERRED
from weave.runtimes.docker.driver.protocol import Request
from weave.runtimes.docker.releases import read_deployments
from weave.system.concurrency import gather

RECENT_S = 600.0
"""How long the failure of a single command counts, if nothing declares that the command must succeed."""
INSPECT_TIMEOUT_S = 3.0
"""Docker does not describe a container while it starts that container."""
MAX_ERROR_CHARACTERS = 400
DATA_ROOT_REMEDY = "let all users traverse its parent directories (`chmod o+x`), or move Docker's `data-root`"
COMMAND_FAILED = (126, 127)
"""The exit codes of a container whose command cannot be executed, which is no fault of its network."""
RECREATE_REMEDY = "correct that error and recreate the container, because Docker has removed its network"
OOM_REMEDY = "raise its memory limit, or free memory on its host"
RESTART_POLICY_REMEDY = "start the container; to start it at each boot, give it `restart: unless-stopped`"
REDEPLOY_REMEDY = "run `weave compose up`; if the project should not run, run `weave compose down`"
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
        projects: Path = Path(PROJECTS),
    ) -> None:
        """`unusable_networks` has the reason why no container can join a network, by the network's id.

        `local_networks` returns the stored names of Docker's weave networks, which outlast a reboot.
        """
        self._daemon = daemon
        self._cache = cache
        self._local_networks = local_networks
        self._all_networks = all_networks
        self._projects = projects
        self._unusable_networks = unusable_networks
        self._refusals: dict[FindingType, Refusal] = {}
        self._incomplete_joins: dict[str, set[str]] = {}
        """The ids of the networks that each container has begun to join at a start, by container id."""
        self._exit_histories = defaultdict[str, ExitHistory](ExitHistory)
        daemon.on_joining.subscribe(self._record_join)

    def _record_join(self, container: JoiningContainer, network_id: str) -> None:
        if not container.is_running:
            self._incomplete_joins.setdefault(container.container_id, set()).add(network_id)

    def handle_event(self, event: ContainerEvent) -> None:
        """Record how a container exits. Forget a join that has succeeded, and all about a removed container."""
        if event.action == "network-connect":
            self._incomplete_joins.get(event.container, set()).discard(event.network)
        elif event.action == "destroy":
            self._incomplete_joins.pop(event.container, None)
            self._exit_histories.pop(event.container, None)
        elif event.action in ("start", SIGNAL, "die", "stop"):
            self._exit_histories[event.container].record(event, trio.current_time())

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
        deployments = await trio.to_thread.run_sync(read_deployments, self._projects, abandon_on_cancel=True)
        networks, containers = await self._daemon.list_networks(), await self._cache.refresh()
        if networks is None or containers is None:
            return [codes.RUNTIME_UNRESPONSIVE.finding(THIS_HOST)]
        names = {network.network_id: network.name for network in networks}
        findings = [
            codes.DOCKER_NETWORK_UNUSABLE.finding(THIS_HOST, network=names[network_id], reason=reason)
            for network_id, reason in self._unusable_networks.items()
            if network_id in names
        ]
        desired = DesiredState(containers, deployments, names.values())
        stopped = [container for container in containers if not (container.is_running or is_finished_job(container))]
        failed = await gather(lambda container: self._find_failure(container, desired, names), stopped)
        start_failures = [finding for finding in failed if finding and finding.has_code(codes.CONTAINER_START_FAILED)]
        is_explained = bool(findings or start_failures)  # those findings have the error of a join, and more
        findings += filter(None, failed)
        findings += [_removal_finding(*service) for service in desired.list_incomplete_services()]
        findings += await self._list_unread_sources(deployments) if names else ()
        findings += [
            kind.finding(THIS_HOST, error=refusal.error, network=names.get(refusal.network_id, "a weave network"))
            for kind, refusal in self._refusals.items()
            if trio.current_time() < refusal.expires_at
            and refusal.network_id in ("", *names)
            and not (is_explained and kind is codes.DOCKER_JOIN_REFUSED)
        ]
        findings += self._find_other_drivers(containers, names.values())
        findings += self._find_starting_containers(containers, names.values())
        return findings + [
            codes.CONTAINER_NETWORK_MISSING.finding(THIS_HOST, container=container.name, network=network)
            for container in containers
            if container.is_running
            for network in self._list_lost_networks(container, names)
        ]

    async def quote_container(self, container_id: str, age_s: float) -> list[Quote]:
        """Return the quotes of a container. Only its full ID is accepted, which a peer cannot guess."""
        if container_id not in self._cache.containers:
            return []
        return await read_quotes(self._daemon.engine, container_id, age_s)

    async def _list_unread_sources(self, deployments: Mapping[str, Deployment]) -> list[Finding]:
        """Return a finding for each source that could hide a failure."""
        findings = []
        if data_root := await self._daemon.find_forbidden_data_root():
            error = "the router may not read it, and so misses crashes, and the subnets requested for new networks"
            finding = codes.ADDRESS_NOT_TESTED.finding(THIS_HOST, target=f"Docker's directory {data_root}", error=error)
            findings.append(replace(finding, remedy=DATA_ROOT_REMEDY))
        for project, deployment in deployments.items():
            if deployment.error:  # the router may not enter a user's home, and restart policies still count
                target = f"the release of {project}"
                finding = codes.ADDRESS_NOT_TESTED.finding(
                    THIS_HOST, target=target, error=_as_one_line(deployment.error)
                )
                findings.append(finding.qualified(Qualifier.HARMLESS))
        return findings

    def _find_starting_containers(
        self, containers: Sequence[DockerContainer], local_names: Collection[str]
    ) -> Iterator[Finding]:
        """Yield the containers that run only between two crashes, and those in their health check's start period."""
        for container in containers:
            history = self._exit_histories.get(container.container_id, ExitHistory())
            restarts = container.inspection.restart_count
            if container.is_running and restarts and history.is_looping(trio.current_time()):
                crash = _failure_finding(
                    container, f"is in a restart loop: {container.status}, after {restarts} restarts"
                )
                yield crash.qualified(Qualifier.RESTARTING)
            elif container.health is Health.STARTING and not container.network_names.isdisjoint(local_names):
                workload = compose_workload_of(container.labels)
                yield codes.STILL_STARTING.finding(THIS_HOST, target=workload or container.name)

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

    async def _find_failure(
        self, container: DockerContainer, desired: DesiredState, names_by_id: Mapping[str, str]
    ) -> Finding | None:
        """Return why a container does not run, unless nothing needs it, or the operator has stopped it."""
        if container.state == "restarting":
            return _crash_finding(container).qualified(Qualifier.RESTARTING)
        lost = self._list_lost_networks(container, names_by_id)
        networks = container.network_names.intersection(names_by_id.values()).union(lost)
        if not (networks or desired.should_run(container) or container.inspection is NOT_INSPECTED):
            return None
        try:
            return await self._explain_stop(await self._inspect_again(container), desired, networks)
        except NoSuchObject:
            return None
        except EnvironmentFailure as exc:
            return codes.ADDRESS_NOT_TESTED.finding(THIS_HOST, target=f"the container {container.name}", error=exc)

    async def _inspect_again(self, container: DockerContainer) -> DockerContainer:
        """Return a container with its current inspection, because a start can fail without an event."""
        with trio.move_on_after(INSPECT_TIMEOUT_S):
            return replace(container, inspection=await self._cache.inspect(container.container_id))
        if container.inspection is NOT_INSPECTED:
            raise EnvironmentFailure("Docker does not describe it")
        return container

    async def _explain_stop(
        self, container: DockerContainer, desired: DesiredState, weave_networks: Collection[str]
    ) -> Finding | None:
        inspection, should_run = container.inspection, desired.should_run(container)
        if inspection.start_error and weave_networks and inspection.exit_code not in COMMAND_FAILED:
            is_leftover = not should_run and time.time() - container.created_at > RECENT_S
            return _start_failure_finding(container, weave_networks).qualified_if(is_leftover, Qualifier.STOPPED)
        if inspection.pid or not should_run:
            return None
        if inspection.start_error:
            return _failure_finding(container, f"cannot start: {_as_one_line(inspection.start_error)}")
        if container.state == "created":
            is_overdue = desired.is_overdue(container, time.time())
            return _failure_finding(container, "has never started") if is_overdue else None
        if container.state != "exited" or not (inspection.exit_code or container.has_finished):
            return None
        if not await self._has_exited_by_itself(container.container_id):
            return None
        return _crash_finding(container) if inspection.exit_code else _ended_server_finding(container)

    async def _has_exited_by_itself(self, container_id: str) -> bool:
        history = self._exit_histories.get(container_id, ExitHistory())
        return history.was_reloaded or await self._daemon.has_exited_by_itself(container_id)


def _failure_finding(container: DockerContainer, failure: str) -> Finding:
    """Return a finding that says how a container has failed, unlike that for a container that may just be stopped."""
    finding = codes.CONTAINER_NOT_RUNNING.finding(THIS_HOST, container=container.name, status=container.status)
    return replace(finding, cause=f"the container {container.name} {failure}", container=_reference_to(container))


def _crash_finding(container: DockerContainer) -> Finding:
    if container.inspection.was_oom_killed:
        return replace(_failure_finding(container, f"was OOM-killed: {container.status}"), remedy=OOM_REMEDY)
    return _failure_finding(container, f"has crashed: {container.status}")


def _ended_server_finding(container: DockerContainer) -> Finding:
    """Return a finding that the check keeps only if the flows show a client. Otherwise the container is a job."""
    finding = _failure_finding(container, f"has ended, and Docker does not restart it: {container.status}")
    return replace(finding, remedy=RESTART_POLICY_REMEDY).qualified(Qualifier.UNUSED)


def _removal_finding(workload: str, count: int, scale: int) -> Finding:
    finding = codes.CONTAINER_NOT_RUNNING.finding(THIS_HOST, container=workload, status="removed")
    cause = f"a container of {workload} is missing: the deployed release has {scale}, but Docker has {count}"
    return replace(finding, cause=cause, container=ContainerRef.of_absent(workload), remedy=REDEPLOY_REMEDY)


def _reference_to(container: DockerContainer) -> ContainerRef:
    return ContainerRef(container.container_id, container.name, compose_workload_of(container.labels))


def _start_failure_finding(container: DockerContainer, weave_networks: Collection[str]) -> Finding:
    error = container.inspection.start_error
    finding = codes.CONTAINER_START_FAILED.finding(
        THIS_HOST, container=container.name, networks=", ".join(sorted(weave_networks)), error=_as_one_line(error)
    )
    if not container.network_names.issuperset(weave_networks):
        finding = replace(finding, remedy=RECREATE_REMEDY)
    finding = replace(finding, container=_reference_to(container))
    return finding.qualified_if(DEFERRED in error, Qualifier.STARTING)  # see `late_start`


def _as_one_line(error: str) -> str:
    """Return an error as printable text of a bounded length, which other routers accept."""
    printable = "".join(character if character.isprintable() else " " for character in error[:MAX_ERROR_CHARACTERS])
    return " ".join(printable.split())
