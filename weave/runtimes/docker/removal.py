"""Remove this host's weave networks from Docker, for `weave reset`.

Docker cannot remove a network without its driver, and waits for the missing driver at each start.
"""

from weave.api.errors import Conflict
from weave.controllers.networks.registry import NetworkRegistry
from weave.errors import EnvironmentFailure
from weave.model.containers.foreign_interfaces import DOCKER_GATEWAY
from weave.runtimes.docker.client.daemon import DockerDaemon
from weave.runtimes.docker.client.engine import START_DEADLINE_S, NoSuchObject
from weave.runtimes.docker.containers.cache import ContainerCache


async def remove_networks(
    daemon: DockerDaemon, cache: ContainerCache, networks: NetworkRegistry, *, force: bool
) -> list[str]:
    """Remove all networks of the weave driver, and return messages that describe the result to the user.

    Without `force`, raise `Conflict` and remove nothing if a container uses a network or Docker does not respond.
    """
    await daemon.ping_if_unresponsive()
    listed = await daemon.list_networks()
    containers = await cache.refresh()
    if listed is None or containers is None:
        names = ", ".join(networks.docker_network_names())
        problem = f"Docker does not respond, so it keeps the weave networks {names}"
        if names and not force:
            raise Conflict(f"{problem}; start Docker, or use --force")
        return [f"{problem}; remove them with `docker network rm`"] if names else []
    users = {
        network.name: sorted(container.name for container in containers if network.name in container.network_names)
        for network in listed
    }
    if any(users.values()) and not force:
        in_use = ", ".join(f"{name} ({' '.join(names)})" for name, names in sorted(users.items()) if names)
        raise Conflict(
            f"containers still use these Docker networks: {in_use}; remove the containers with "
            "`docker compose down` or `docker rm`, or disconnect them with `weave reset --force`"
        )
    return [await _remove_network(daemon, network.network_id, network.name, users[network.name]) for network in listed]


async def remove_gateway_network(daemon: DockerDaemon) -> list[str]:
    """Remove `docker_gwbridge`, for which Docker turns on br_netfilter at each start. It stays if it is in use."""
    try:
        await daemon.engine.call("DELETE", "networks", DOCKER_GATEWAY, deadline_s=START_DEADLINE_S)
    except NoSuchObject:
        return []
    except EnvironmentFailure as exc:
        return [
            f"cannot remove the Docker network {DOCKER_GATEWAY}: {exc}; remove it before the next boot, or the host's "
            "firewall will filter bridged virtual machines"
        ]
    return [f"removed the Docker network {DOCKER_GATEWAY}"]


async def _remove_network(daemon: DockerDaemon, network_id: str, name: str, containers: list[str]) -> str:
    try:
        for container in containers:
            await daemon.engine.call(
                "POST",
                "networks",
                name,
                "disconnect",
                deadline_s=START_DEADLINE_S,
                body={"Container": container, "Force": True},
            )
        await daemon.engine.call("DELETE", "networks", network_id, deadline_s=START_DEADLINE_S)
    except EnvironmentFailure as exc:
        raise EnvironmentFailure(f"cannot remove the Docker network {name}: {exc}") from exc
    return f"removed the Docker network {name}" + (f", and disconnected {' '.join(containers)}" if containers else "")
