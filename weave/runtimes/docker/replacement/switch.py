"""Take one replacement through its phases. Every phase has a deadline, and can begin again after a router restart.

Until `STOPPING`, a failure returns all requests to the old container. From then on, the router retries. It waits for a
Docker that is down, so a replacement also ends after a reboot. `stop_first.py` has the orders that hold SYNs.
"""

import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from pathlib import Path

import trio

from weave.api.replacements import Order, Phase
from weave.api.report import FeatureRows
from weave.errors import EnvironmentFailure, WeaveError
from weave.logs import fields
from weave.net.model import Endpoint
from weave.runtimes.docker.client.daemon import DockerDaemon
from weave.runtimes.docker.client.engine import START_DEADLINE_S, NoSuchObject
from weave.runtimes.docker.containers.cache import ContainerCache
from weave.runtimes.docker.containers.container import DockerContainer, Inspection
from weave.runtimes.docker.replacement import state
from weave.runtimes.docker.replacement.handover import Handover
from weave.runtimes.docker.replacement.ruleset import REUSED_S
from weave.runtimes.docker.replacement.sockets import ContainerSockets
from weave.runtimes.docker.replacement.state import Connection, Replacement
from weave.system.concurrency import poll_until

log = logging.getLogger("weave.docker")

POLL_S = 0.05
PUBLISH_TIMEOUT_S = 5.0
"""How long a service or a site may take to list the new container, which may no longer have the label."""
DNS_TTL_S = 1.2
"""The default TTL, and the time for gossip. A client with an older answer is covered by the hold."""
PROXY_TIMEOUT_S = 7.5
"""How long a proxy may keep using its keep-alive connections. Traefik polls every 5 s, and throttles for 2 s."""
HOLD_S = 5
"""How long a hold outlasts the router, or the old container's grace period."""
DRAINED_S = 15
"""How long the caller may take to begin to stop a drained container."""
DETACH_TIMEOUT_S = 20.0
RETRIES, RETRY_S = 60, 2.0
"""The attempts to finish or to abort a replacement, while Docker runs."""

type Step = Callable[[], Awaitable[Phase]]
"""Runs a phase, and returns the next phase."""


class Unready(EnvironmentFailure):
    """The new container has failed, so a retry is useless."""


@dataclass(frozen=True, slots=True)
class Environment:
    """What all replacements use."""

    daemon: DockerDaemon
    cache: ContainerCache
    handover: Handover
    report_rows: Callable[[], FeatureRows]
    expedite_health_checks: Callable[[str], None]
    read_check_results: Callable[[str], Mapping[str, bool]]
    """Returns whether a container passes the health check of each of its services."""
    list_remote_endpoints: Callable[[], Iterable[Endpoint]]
    """Returns the endpoints of all other hosts, also of those that are unreachable."""

    async def inspect(self, container_id: str) -> Inspection:
        """Inspect a container now, which may have been removed. A switch cannot wait for the debounce of the cache."""
        try:
            return await self.cache.inspect(container_id)
        except NoSuchObject:
            return state.REMOVED

    async def start(self, container_id: str) -> None:
        """Start a container, unless it runs."""
        await self.daemon.engine.call("POST", "containers", container_id, "start", deadline_s=START_DEADLINE_S)

    async def stop(self, container: Inspection) -> None:
        """Stop a container, unless it is gone."""
        if container is state.REMOVED:
            return
        deadline_s = state.grace_period_s(container) + START_DEADLINE_S
        with suppress(NoSuchObject):
            await self.daemon.engine.call("POST", "containers", container.container_id, "stop", deadline_s=deadline_s)

    async def remove(self, container_id: str) -> None:
        """Remove a stopped container, unless it is gone."""
        with suppress(NoSuchObject):
            await self.daemon.engine.call("DELETE", "containers", container_id, deadline_s=START_DEADLINE_S)

    async def rename(self, container: DockerContainer, name: str) -> None:
        """Rename a container, unless it has this name."""
        if container.name != name:
            await self.daemon.engine.call("POST", "containers", container.container_id, "rename", query={"name": name})

    def find_netns(self, container: str) -> Path | None:
        """Return the network namespace of a container that is attached. That is never the host's namespace."""
        return next((attachment.netns for attachment in self.handover.list_attachments(container)), None)


class Switch:
    """One running replacement whose new container starts first, or that has only one container."""

    def __init__(
        self, replacement: Replacement, environment: Environment, save: Callable[[Replacement], Awaitable[None]]
    ) -> None:
        """`save` stores the record, and applies its standby."""
        self._replacement = replacement
        self._environment = environment
        self._save = save
        self._old_sockets = ContainerSockets(partial(environment.find_netns, replacement.old), replacement.ports)
        self._new_sockets = ContainerSockets(lambda: environment.find_netns(self._replacement.new))
        self._running_since = inf
        self._error = replacement.error

    def _list_steps(self) -> dict[Phase, Step]:
        return {
            Phase.STARTING: self._start_on_standby,
            Phase.SWITCHING: self._switch,
            Phase.DRAINING: self._drain,
            Phase.DRAINED: self._wait_until_stopped,
            Phase.STOPPING: self._take_over,
            Phase.ABORTING: self._abort,
        }

    async def run(self) -> None:
        """Run the remaining phases."""
        steps = self._list_steps()
        is_tracking, failures = False, 0
        while (phase := self._replacement.phase) is not Phase.ENDED:
            await self._wait_for_docker()
            try:
                if not is_tracking and phase is not Phase.ABORTING:
                    await self._old_sockets.track_requests()
                    is_tracking = True
                await self._advance(await steps[phase]())
            except WeaveError as exc:
                log.warning(
                    "replacement failed", extra=fields(container=self._replacement.key, phase=phase, reason=exc)
                )
                is_tracking, failures = False, failures + 1
                await self._recover(exc, may_retry=failures < RETRIES)

    async def _wait_for_docker(self) -> None:
        """Wait while Docker is down. The first resync must not release the IPs of a name that has no container."""
        while True:
            if self._replacement.phase in (Phase.DRAINED, Phase.STOPPING) and self._replacement.has_successor:
                self._environment.handover.retain_ips(self._replacement)
            if self._environment.daemon.is_serving_api():
                return
            await trio.sleep(10 * POLL_S)

    async def _recover(self, error: WeaveError, *, may_retry: bool) -> None:
        """Abort or repeat the phase that has failed. If the disk fails, the replacement continues in memory."""
        if self._can_abort:
            next_phase = Phase.ABORTING
        elif may_retry and not isinstance(error, Unready):
            await trio.sleep(RETRY_S)
            return
        else:
            next_phase = Phase.ENDED
        self._error = self._error or str(error)
        try:
            await self._advance(next_phase)
        except WeaveError as exc:
            log.warning("cannot store a replacement", extra=fields(container=self._replacement.key, reason=exc))

    @property
    def _can_abort(self) -> bool:
        return self._replacement.phase not in (Phase.STOPPING, Phase.ABORTING)

    async def _advance(self, phase: Phase) -> None:
        """Store the next phase. Only a phase that is on the disk may stop a container or start its successor."""
        advanced = replace(self._replacement, phase=phase, error=self._error)
        if phase in (Phase.ABORTING, Phase.ENDED):
            self._replacement = advanced
        await self._save(advanced)
        self._replacement = advanced

    async def _inspect_new(self) -> Inspection:
        """Describe the new container; raise `Unready` if it has failed."""
        new = await self._environment.inspect(self._replacement.new)
        if failure := state.explain_failure(new):
            raise Unready(f"the new container {failure}")
        if new.state == "running":
            self._running_since = min(self._running_since, trio.current_time())
        return new

    def _read_backend_states(self) -> tuple[dict[str, str], dict[str, str]]:
        rows = self._environment.report_rows()
        old, new = self._replacement.old, self._replacement.new
        return state.list_backend_states(rows, old) if old else {}, state.list_backend_states(rows, new)

    async def _start_on_standby(self) -> Phase:
        if self._replacement.order is Order.START_FIRST and (await self._inspect_new()).state == "created":
            await self._start_new()
        await self._wait_until_ready()
        return Phase.SWITCHING if self._replacement.old else Phase.ENDED

    async def _start_new(self) -> None:
        """Start the new container. Docker's refusal, as for a port that is in use, is a failure of that container."""
        try:
            await self._environment.start(self._replacement.new)
        except EnvironmentFailure as exc:
            failure = exc
        else:
            return
        if await self._environment.daemon.ping():
            raise Unready(f"the new container does not start: {failure}") from failure
        raise failure

    async def _wait_until_ready(self) -> None:
        begin = trio.current_time()
        while True:
            new = await self._inspect_new()
            reason = await self._explain_unready(new) if new.state == "running" else "has not started"
            if not reason:
                return
            timeout_s = START_DEADLINE_S if new.state == "created" else state.ready_timeout_s(new)
            if trio.current_time() - begin >= timeout_s:
                raise Unready(f"the new container is not ready after {timeout_s:.0f} s: it {reason}")
            await trio.sleep(2 * POLL_S)

    def _is_attached(self, new: Inspection) -> bool:
        """Return whether a running container has its names. After a router restart, nothing marks that moment."""
        handover, uptime_s = self._environment.handover, trio.current_time() - self._running_since
        is_overdue = uptime_s >= PUBLISH_TIMEOUT_S and bool(handover.list_attachments(new.container_id))
        return is_overdue or handover.has_finished_start(new)

    async def _explain_unready(self, new: Inspection) -> str:
        uptime_s = trio.current_time() - self._running_since
        if not self._is_attached(new):
            return "is not attached"
        listening = await self._new_sockets.list_listening_ports()
        if reason := state.explain_unready(self._replacement, new, listening, uptime_s):
            return reason
        old_states, new_states = self._read_backend_states()
        if service := state.find_failing_check(old_states, new_states):
            self._environment.expedite_health_checks(new.container_id)
            return f"fails the health check of the {service}"
        unchecked = [name for name in old_states.keys() - new_states.keys() if name.startswith("service ")]
        return f"is no backend of the {min(unchecked)}" if unchecked and uptime_s < PUBLISH_TIMEOUT_S else ""

    async def _switch(self) -> Phase:
        await self._environment.handover.share_name(self._replacement)
        await self._wait_until_published()
        return Phase.DRAINING

    async def _wait_until_published(self) -> None:
        def is_published() -> bool:
            old_states, new_states = self._read_backend_states()
            return all(new_states.get(name) == "up" for name, old_state in old_states.items() if old_state == "up")

        with trio.move_on_after(PUBLISH_TIMEOUT_S):
            await poll_until(is_published, POLL_S)
        await trio.sleep(POLL_S)  # the old container's standby must not overtake this gossip

    async def _drain(self) -> Phase:
        """Wait for the open requests before the hold, so that a slow request does not delay other clients."""
        grace_s = state.grace_period_s(await self._environment.inspect(self._replacement.old))
        await self._wait_for_clients_to_leave()
        await self._wait_with_hold(await self._wait_for_open_requests(grace_s), grace_s)
        if self._replacement.new:
            return Phase.STOPPING
        await self._old_sockets.hold_syns(grace_s + DRAINED_S)
        return Phase.DRAINED

    async def _wait_for_open_requests(self, timeout_s: float) -> frozenset[Connection]:
        """Wait for the requests that are open now, and return those that do not end."""
        endless = (await self._old_sockets.read_traffic()).finite
        deadline = trio.current_time() + timeout_s
        while endless and trio.current_time() < deadline:
            endless &= (await self._poll_traffic()).finite
        return endless

    async def _wait_for_clients_to_leave(self) -> None:
        """Wait for DNS caches and for proxies, and monitor the new container."""
        proxies = state.list_proxy_ips(self._environment.report_rows(), self._replacement.old)
        begin = trio.current_time()
        while True:
            traffic = await self._poll_traffic()
            now = trio.current_time()
            timeout_s = PROXY_TIMEOUT_S if traffic.is_reused_by(proxies) else DNS_TTL_S
            if now >= begin + max(timeout_s, self._replacement.monitor_s):
                return

    async def _wait_with_hold(self, endless: frozenset[Connection], timeout_s: float) -> None:
        """Wait until no answer is owed. A keep-alive connection gets a short time to pause between two requests."""
        begin = renew_at = trio.current_time()
        while True:
            if trio.current_time() >= renew_at:
                await self._old_sockets.hold_syns(HOLD_S)
                renew_at = trio.current_time() + HOLD_S / 2
            traffic = await self._poll_traffic()
            elapsed_s = trio.current_time() - begin
            owed = traffic.finite | traffic.unanswered if elapsed_s < REUSED_S + 2 * POLL_S else traffic.finite
            if owed <= endless or elapsed_s >= timeout_s:
                return

    async def _poll_traffic(self) -> state.Traffic:
        await trio.sleep(POLL_S)
        if self._replacement.new:
            await self._inspect_new()
        return await self._old_sockets.read_traffic()

    async def _wait_until_stopped(self) -> Phase:
        grace_s = state.grace_period_s(await self._environment.inspect(self._replacement.old))
        with trio.move_on_after(grace_s + DRAINED_S):
            await self._wait_until_detached()
        await self._old_sockets.release()
        return Phase.ENDED

    async def _wait_until_detached(self) -> None:
        await poll_until(lambda: not self._environment.handover.list_attachments(self._replacement.old))

    async def _take_over(self) -> Phase:
        replacement, environment = self._replacement, self._environment
        store = environment.handover.networks.previous_addresses
        old = await environment.inspect(replacement.old)
        grace_s = state.grace_period_s(old)
        new = await environment.cache.refresh_container(replacement.new)
        failure = state.explain_failure(new.inspection if new else state.REMOVED)
        if new is None or (failure and old.state == "running"):  # the router has been down since the drain
            self._error = f"the new container {failure}"
            return Phase.ABORTING
        environment.handover.retain_ips(replacement, grace_s)
        with store.reserve_while_joining(replacement.addresses):
            await self._old_sockets.hold_syns(grace_s + HOLD_S)
            await environment.stop(old)
            with trio.move_on_after(DETACH_TIMEOUT_S):
                await self._wait_until_detached()
            if new.state == "exited":  # as after a reboot
                await environment.start(new.container_id)
                new = await environment.cache.refresh_container(replacement.new) or new
                with trio.move_on_after(PUBLISH_TIMEOUT_S):
                    await poll_until(partial(environment.handover.has_finished_start, new.inspection))
            await environment.handover.move_ips(replacement, new.addresses)
        await environment.remove(replacement.old)
        await environment.rename(new, replacement.name)
        log.info(
            "container replaced", extra=fields(container=replacement.name, old=replacement.old, new=replacement.new)
        )
        return Phase.ENDED

    async def _abort(self) -> Phase:
        """Leave only the old container running. The new container stays, so that its log can be read."""
        replacement, environment = self._replacement, self._environment
        try:
            await self._old_sockets.release()
        except EnvironmentFailure as exc:  # a hold expires by itself, but the end of the standby needs the stop
            log.warning("cannot end a drain", extra=fields(container=replacement.old, reason=exc))
        if replacement.new and (new := await environment.inspect(replacement.new)) is not state.REMOVED:
            if new.has_restart_policy:  # Docker would start the container at each boot
                policy = {"RestartPolicy": {"Name": "no"}}
                await environment.daemon.engine.call("POST", "containers", replacement.new, "update", body=policy)
            await environment.stop(new)
        was_running = replacement.has_successor and bool(replacement.addresses)
        if was_running and (await environment.inspect(replacement.old)).state == "exited":
            await environment.start(replacement.old)
        return Phase.ENDED
