"""Start the containers that Docker could not start at boot.

A container with a restart policy stays stopped if its first start fails. That happens in two cases:

* The router was not running. Docker waits up to 45 s for a missing driver, unless the router runs in a container:
  `deploy/weave-host` makes the start fail at once, with the error of the next case.
* The IPAM driver deferred the container, because it could not identify the container that needed an address
  (`DockerIpamDriver`). Such containers start one at a time, so that each container gets its previous address.
"""

import logging
import re
from collections.abc import Callable
from functools import partial

from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.runtimes.docker.client.daemon import DockerDaemon
from weave.runtimes.docker.client.engine import START_DEADLINE_S, NoSuchObject
from weave.runtimes.docker.containers.cache import ContainerCache
from weave.runtimes.docker.containers.container import DockerContainer
from weave.runtimes.docker.driver.aliases import NAMES
from weave.runtimes.docker.driver.ipam import DEFERRED

log = logging.getLogger("weave.docker")

_DRIVER = "|".join(map(re.escape, sorted(NAMES, key=len, reverse=True)))
DRIVER_FAILED = re.compile(rf'plugin "({_DRIVER})" not found|dial unix \S*/({_DRIVER})\.sock|{re.escape(DEFERRED)}')
"""Matches the error that Docker records for a container when the driver was unavailable or deferred the container."""
DEPENDENCY_FAILED = re.compile(r"non[ -]running container|container \w+ is not running")
"""Matches the error of a container that links to a stopped container, or shares its namespaces."""


async def start_failed_containers(
    daemon: DockerDaemon, cache: ContainerCache, expect: Callable[[str], None] = lambda _: None
) -> None:
    """Start the containers that failed at boot because of the weave driver, and then their dependents.

    `expect` is called with the name of each container before it starts, and with an empty name afterwards. Raise
    `EnvironmentFailure` if Docker does not respond, so that the caller retries.
    """
    await daemon.wait_until_responsive()
    listed = await daemon.list_networks()
    if listed is None:
        raise EnvironmentFailure("cannot list the weave networks: Docker does not respond")
    networks = {network.name for network in listed}
    exited = [container for container in await cache.read() if container.state == "exited"] if networks else []
    start = partial(_start_container, daemon, cache, expect)
    attached = [container for container in exited if container.network_names & networks]
    started = [container for container in attached if await start(container, DRIVER_FAILED)]
    while started:  # a dependent may have dependents itself
        exited = [container for container in exited if container not in started]
        started = [container for container in exited if await start(container, DEPENDENCY_FAILED)]


async def _start_container(
    daemon: DockerDaemon,
    cache: ContainerCache,
    expect: Callable[[str], None],
    container: DockerContainer,
    error: re.Pattern[str],
) -> bool:
    """Start a container if it has a restart policy and its last error matches `error`. Return whether it started."""
    try:
        inspection = await cache.inspect(container.container_id)
    except NoSuchObject:
        return False
    if not (inspection.has_restart_policy and error.search(inspection.start_error)):
        return False
    name = container.name
    expect(name)
    try:
        await daemon.engine.call("POST", "containers", container.container_id, "start", deadline_s=START_DEADLINE_S)
    except EnvironmentFailure as exc:
        log.warning(
            "a container failed to start at boot, and weave's retry failed too",
            extra=fields(container=name, reason=exc),
        )
        return False
    finally:
        expect("")
    log.info("started a container that Docker could not start at boot", extra=fields(container=name))
    return True
