"""Make Docker restart containers one at a time, so that the IPAM driver can give each container its previous IPs.

`RequestAddress` does not name the container, so the driver can identify a starting container only if it starts alone.
`ReleaseAddress` names the IP, and Docker cannot start a container again before that call has returned. So the queue
delays the release of a container until the container before it has its IPs again, or has stayed stopped.

Containers that were already stopped release nothing, so `docker compose start` bypasses the queue.
"""

import logging
from collections.abc import Callable
from math import inf

import trio

from weave.logs import fields
from weave.runtimes.docker.client.daemon import DockerDaemon
from weave.runtimes.docker.driver.container_locks import ContainerLockProbe
from weave.system.concurrency import poll_until

log = logging.getLogger("weave.docker")

MAX_WAIT_S = 180.0
"""The longest delay of a release. It covers 40 turns on a slow host. Docker waits for a plugin without a deadline."""
MAX_TURN_S = 10.0
"""The time after which a container that hangs in its stop or start no longer delays the next container."""
POLL_INTERVAL_S = 0.01
"""The poll interval for the IPs of a starting container. Each turn takes up to this much longer."""
RESTART_GAP_S = 0.03
"""The time that Docker gets to lock a container again, between the stop and the start of a restart."""


class RestartQueue:
    """Gives one stopping container at a time its turn to start again."""

    def __init__(
        self, daemon: DockerDaemon, container_locks: ContainerLockProbe, has_previous_ips: Callable[[str], bool]
    ) -> None:
        """`has_previous_ips` returns whether all previous IPs of the named container are allocated."""
        self._daemon = daemon
        self._container_locks = container_locks
        self._has_previous_ips = has_previous_ips
        self._lock = trio.Lock()
        self._current_name = ""
        self._bypassed_until = -inf

    async def wait_for_turn(self, name: str) -> None:
        """Wait until the container `name` may start again, for at most `MAX_WAIT_S`.

        Docker releases each IP of a container separately. Only the first release waits, also after a timeout.
        """
        if name == self._current_name or trio.current_time() < self._bypassed_until:
            return
        with trio.move_on_after(MAX_WAIT_S) as timeout:
            async with self._lock:
                if self._daemon.is_serving_api() and not self._has_previous_ips(self._current_name):
                    await self._wait_for_end_of_turn(self._current_name)
                self._current_name = name
        if timeout.cancelled_caught:
            log.info("timed out waiting for the turn to restart; the IPs may change", extra=fields(container=name))
            self._bypassed_until = trio.current_time() + MAX_WAIT_S

    async def _wait_for_end_of_turn(self, name: str) -> None:
        async def wait_for_ips() -> None:
            await poll_until(lambda: self._has_previous_ips(name) or not self._daemon.is_serving_api(), POLL_INTERVAL_S)
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.cancel_scope.deadline = trio.current_time() + MAX_TURN_S
            nursery.start_soon(wait_for_ips)
            await self._container_locks.wait_until_unlocked(name)  # the stop is complete
            await trio.sleep(RESTART_GAP_S)
            nursery.start_soon(self._container_locks.prove_lock, name)
            await self._container_locks.wait_until_unlocked(name)  # the start is complete, if there is one
            nursery.cancel_scope.cancel()
