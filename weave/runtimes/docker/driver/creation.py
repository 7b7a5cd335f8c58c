"""Give each new Docker network weave's IPAM driver, and the subnets that `SubnetAllocator` chooses.

Weave can allocate addresses only in networks that also use its IPAM driver, which most compose files do not specify.
Docker cannot change a network, so a network without that driver is deleted right after its creation, and recreated.

Compose can start a container 50 ms after it has created its last network, and Docker gives a driver no means to delay
that start (decision 0038). So nothing slow may happen between the deletion and the recreation:

* The driver writes nothing to disk, and does not poll Docker.
* The router's reconcilers wait, because each step of the recreation would queue behind them in the event loop.
* The recreation starts as soon as Docker has unlisted the old network, before the deletion is complete.
* The driver delays the creation of Compose's next network, which would compete for Docker's database.
"""

import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

import trio

from weave.api.traffic.services import ONE_OFF_LABEL
from weave.controllers.networks.compose import ComposeServiceDigests, digest_compose_service
from weave.controllers.networks.controller import NetworkController
from weave.controllers.networks.registry import NetworkEntry
from weave.controllers.networks.spec import NetworkSpec, parse_options
from weave.controllers.networks.subnet_allocator import build_overlap_error
from weave.errors import EnvironmentFailure, LocalError
from weave.logs import fields
from weave.model.addresses import IPNetwork
from weave.model.containers.deployments import is_deployed
from weave.runtimes.docker.client.daemon import DockerDaemon, DockerNetworkInfo, parse_network_info
from weave.runtimes.docker.client.engine import START_DEADLINE_S, NoSuchObject, translate_parse_errors
from weave.runtimes.docker.containers.container import DockerContainer
from weave.runtimes.docker.driver.aliases import DRIVER
from weave.system.concurrency import run_concurrently

log = logging.getLogger("weave.docker")

COPIED_SETTINGS = ("Name", "Driver", "Internal", "Attachable", "EnableIPv4", "EnableIPv6", "Options", "Labels")
"""The settings that are copied when a network is recreated."""
AUTOMATIC_SUBNETS_LABEL = "weave.automatic-subnets"
"""Marks a network whose dedicated subnets weave has chosen. Docker lists them like subnets that the user has set."""
RETRY_DELAYS_S = (0.0, *[0.002] * 500, *[0.1] * 50)
"""The delays between attempts to inspect a new network, which Docker lists only after the driver has responded.

There is no exponential backoff: Compose starts containers right after it has created the network, and a container
fails to start if the network is recreated too late.
"""
RECREATION_TIMEOUT_S = 10.0
"""The longest time for which a running recreation delays another network."""
DELETE_DELAYS_S = (0.01, 0.05, 0.2, 1.0)
"""The delays between attempts to delete a network while a container is failing to join it."""


@dataclass(slots=True)
class _NetworkRecreation:
    """The progress of deleting and recreating one network."""

    is_old_network_deleted: bool = False
    deletion_finished: trio.Event = field(default_factory=trio.Event)
    """Set when the name is free, or when the deletion has failed."""
    recreation_finished: trio.Event = field(default_factory=trio.Event)


class NetworkProvisioner:
    """Validates new networks, and recreates a network that needs a different subnet."""

    def __init__(self, daemon: DockerDaemon, networks: NetworkController) -> None:
        self._daemon = daemon
        self._network_registry = networks.registry
        self._subnet_allocator = networks.subnet_allocator
        self.provisioning_network_ids: set[str] = set()
        """The ids of the networks that Docker may not list yet, or that may still be recreated."""
        self.unusable_networks: dict[str, str] = {}
        """The reason why no container can join a network, by its id. Each resync renews the reason."""
        self._network_recreations_by_id: dict[str, _NetworkRecreation] = {}
        """The running recreations, by the id of the old network."""

    async def wait_for_network_recreations(self) -> None:
        """Wait until the running recreations have ended."""
        with trio.move_on_after(RECREATION_TIMEOUT_S):
            for recreation in list(self._network_recreations_by_id.values()):
                await recreation.recreation_finished.wait()

    def handle_network_deleted(self, network_id: str) -> None:
        """Handle Docker's `DeleteNetwork`, which means that the name of the network is free."""
        self.unusable_networks.pop(network_id, None)
        if network_id in self._network_recreations_by_id:
            self._network_recreations_by_id[network_id].is_old_network_deleted = True
            self._network_recreations_by_id[network_id].deletion_finished.set()

    async def provision_after_pending_recreations(self, network_id: str) -> None:
        """Provision a network that has its final subnets, and so can wait."""
        await self.wait_for_network_recreations()
        await self.provision(network_id)

    async def provision_and_resume(self, network_id: str, resume_reconcilers: Callable[[], None]) -> None:
        """Provision a network for which the reconcilers are deferred."""
        try:
            await self.provision(network_id)
        finally:
            resume_reconcilers()

    async def check_default_ipam_subnets(self, subnets: Sequence[IPNetwork]) -> None:
        """Raise `LocalError` for an invalid subnet, so that `docker network create` fails with the reason.

        `subnets` come from Docker's default IPAM driver. Docker does not report whether the user chose a subnet, so any
        subnet outside Docker's address pools is assumed to be the user's choice.
        """
        for subnet in subnets:
            self._subnet_allocator.require_range_for_ip_version(subnet.version)
        foreign = [subnet for subnet in subnets if not self._subnet_allocator.is_in_ipam_range(subnet)]
        pools = await self._daemon.list_address_pools() if foreign else ()
        for subnet in foreign if pools else ():
            if not any(pool.can_allocate(subnet) for pool in pools):
                self._subnet_allocator.check_subnet_in_range(subnet)

    def check_subnets_unused(self, network_id: str, subnets: Sequence[IPNetwork]) -> None:
        """Raise `LocalError` if a new network's subnets conflict with another network or with an address in use.

        Docker does not pass the name. So the same subnet on another host is taken for the same network, until
        `provision` or `check_subnets_and_publish_network` has read the name.
        """
        if self._subnet_allocator.find_reserving_network(self._subnet_allocator.exclude_shared_subnets(subnets)):
            return  # the router is recreating the network; an error would leave the user without it
        for other_id, other in self._network_registry.local_docker_networks.items():
            for subnet in subnets:
                if subnet in other.subnets and other_id != network_id:
                    raise build_overlap_error(subnet, other.name, subnet)
        self._subnet_allocator.check_subnets_unused(subnets, None)

    async def check_subnets_and_publish_network(self, network_id: str, subnets: Sequence[IPNetwork]) -> None:
        """Raise `LocalError` if a container's subnets belong to another network; otherwise gossip its network.

        A container can start before its network is provisioned, or after the other network was removed.
        """
        entry = self._network_registry.local_docker_networks.get(network_id)
        if (entry is not None and entry.name) or not self._subnet_allocator.exclude_shared_subnets(subnets):
            return
        if network := await self._daemon.inspect_network(network_id):
            self._subnet_allocator.check_not_owned_by_other_network(subnets, self._cluster_wide_name(network))
            await self.publish_network(network)

    async def provision(self, network_id: str) -> None:
        """Recreate a new Docker network if it needs weave's IPAM driver or another subnet; otherwise gossip it."""
        self.provisioning_network_ids.add(network_id)
        try:
            await self._provision(network_id)
        finally:
            self.provisioning_network_ids.discard(network_id)

    async def _provision(self, network_id: str) -> None:
        network = await self._wait_until_listed(network_id)
        if network is None or await self._withdraw_if_subnet_conflicts(network):
            return
        if not network.uses_weave_ipam:
            network = await self._drop_automatic_settings(network)
        spec = self._network_to_spec(network)
        desired = self._subnet_allocator.choose_subnets(spec)
        if network.uses_weave_ipam and (network.subnets or not self._subnet_allocator.exclude_shared_subnets(desired)):
            await self.publish_network(network)
            return
        chosen = () if network.uses_weave_ipam else network.subnets
        try:
            for subnet in chosen:
                self._subnet_allocator.check_subnet_in_range(subnet)
        except LocalError as exc:
            self._mark_unusable(network, exc)
            return
        with self._subnet_allocator.reserve_subnets(spec, desired):
            await self._recreate_network(network, desired)

    async def _drop_automatic_settings(self, network: DockerNetworkInfo) -> DockerNetworkInfo:
        """Return a network without the gateways, and the subnets outside weave's range, that Docker has chosen."""
        if not all(pool.get("Gateway") for pool in network.ipam_pools):  # Docker's own subnets have a gateway
            return network
        try:
            requested = await self._daemon.list_requested_gateways(network.network_id)
        except EnvironmentFailure as exc:
            log.warning(
                "cannot find out whether the user has set a network's subnets; replacing any outside weave's range",
                extra=fields(network=network.name, subnets=",".join(map(str, network.subnets)), reason=exc),
            )
            requested = {}
        kept = {*requested, *map(str, filter(self._subnet_allocator.is_in_ipam_range, network.subnets))}
        pools = [
            {**pool, "Gateway": requested.get(pool["Subnet"], pool["Gateway"])}
            for pool in network.ipam_pools
            if pool.get("Subnet") in kept
        ]
        return replace(network, ipam_pools=pools)

    async def publish_network(self, network: DockerNetworkInfo, containers: Collection[DockerContainer] = ()) -> None:
        """Gossip the name, dedicated subnets and Compose services of a network that uses the weave IPAM driver."""
        if await self._withdraw_if_subnet_conflicts(network):
            return
        members = [container for container in containers if network.name in container.network_names]
        services = [(digests, member) for member in members if (digests := _digest_compose_service(member))]
        deployed = {digests.service for digests, member in services if is_deployed(member.labels)}
        dedicated = self._subnet_allocator.exclude_shared_subnets(network.subnets)
        await self._network_registry.put(
            network.network_id,
            NetworkEntry(
                self._cluster_wide_name(network),
                dedicated,
                compose_service_digests=tuple(sorted({digests for digests, _ in services})),
                deployed_services=tuple(sorted(deployed)),
                is_internal=network.is_internal,
                is_shared_by_default=parse_options(network.options).is_shared_by_default(dedicated),
                has_automatic_subnets=AUTOMATIC_SUBNETS_LABEL in (network.raw_json.get("Labels") or {}),
            ),
        )

    async def _withdraw_if_subnet_conflicts(self, network: DockerNetworkInfo) -> bool:
        """Return whether a new network has the subnet of another network, and if so, stop gossiping that subnet."""
        try:
            self._subnet_allocator.check_not_owned_by_other_network(network.subnets, self._cluster_wide_name(network))
        except LocalError as exc:
            self._mark_unusable(network, exc)
            await self._network_registry.remove(network.network_id)
            return True
        self.unusable_networks.pop(network.network_id, None)
        return False

    def _mark_unusable(self, network: DockerNetworkInfo, reason: LocalError) -> None:
        log.warning("no container can join a Docker network", extra=fields(network=network.name, reason=reason))
        self.unusable_networks[network.network_id] = str(reason)

    def _cluster_wide_name(self, network: DockerNetworkInfo) -> str:
        return self._network_registry.cluster_wide_network_name(network.name, parse_options(network.options))

    def _network_to_spec(self, network: DockerNetworkInfo) -> NetworkSpec:
        return NetworkSpec(
            name=network.name,
            ip_versions=network.ip_versions,
            requested_subnets=tuple(filter(self._subnet_allocator.is_in_ipam_range, network.subnets)),
            options=parse_options(network.options),
            is_internal=network.is_internal,
            is_from_compose=network.is_from_compose,
        )

    async def _wait_until_listed(self, network_id: str) -> DockerNetworkInfo | None:
        for delay_s in RETRY_DELAYS_S:
            await trio.sleep(delay_s)
            with suppress(EnvironmentFailure):
                description = await self._daemon.engine.call("GET", "networks", network_id)
                if isinstance(description, dict):
                    with translate_parse_errors("networks"):
                        return parse_network_info(description)
        return None

    async def _recreate_network(self, network: DockerNetworkInfo, subnets: Sequence[IPNetwork]) -> None:
        """Recreate a network with the weave IPAM driver. Docker's IPAM would allocate the same IPs on each host."""
        recreation = self._network_recreations_by_id[network.network_id] = _NetworkRecreation()

        async def delete() -> None:
            try:
                await self._delete_network_with_retry(network.network_id)
                recreation.is_old_network_deleted = True
            finally:
                recreation.deletion_finished.set()

        async def create() -> None:
            await recreation.deletion_finished.wait()
            if recreation.is_old_network_deleted:
                await self._create_network(network, subnets)

        try:
            await run_concurrently(delete, create)
        finally:
            self._network_recreations_by_id.pop(network.network_id, None)
            recreation.recreation_finished.set()

    async def _create_network(self, network: DockerNetworkInfo, subnets: Sequence[IPNetwork]) -> None:
        configured = {str(pool.get("Subnet")): pool for pool in network.ipam_pools}
        config = [_build_ipam_config(subnet, configured.get(str(subnet), {})) for subnet in subnets]
        copied = {key: network.raw_json[key] for key in COPIED_SETTINGS if key in network.raw_json}
        if (
            self._subnet_allocator.exclude_shared_subnets(subnets)
            and not self._network_to_spec(network).requested_subnets
        ):
            copied["Labels"] = {**(copied.get("Labels") or {}), AUTOMATIC_SUBNETS_LABEL: "true"}
        await self._daemon.engine.call(
            "POST",
            "networks",
            "create",
            deadline_s=START_DEADLINE_S,
            body={
                **copied,
                "CheckDuplicate": True,
                "IPAM": {"Driver": network.ipam_driver if network.uses_weave_ipam else DRIVER, "Config": config},
            },
        )
        log.info(
            "recreated a Docker network with the weave IPAM driver",
            extra=fields(network=network.name, subnets=",".join(map(str, subnets))),
        )

    async def _delete_network_with_retry(self, network_id: str) -> None:
        for delay_s in DELETE_DELAYS_S:
            try:
                await self._daemon.engine.call("DELETE", "networks", network_id)
            except NoSuchObject:
                raise
            except EnvironmentFailure:
                await trio.sleep(delay_s)
            else:
                return
        await self._daemon.engine.call("DELETE", "networks", network_id)


def _build_ipam_config(subnet: IPNetwork, configured: Mapping[str, Any]) -> dict[str, object]:
    """Return Docker's IPAM configuration for a subnet, with the user's IP range, gateway and auxiliary addresses."""
    return {
        "Subnet": str(subnet),
        **{key: configured[key] for key in ("IPRange", "Gateway", "AuxiliaryAddresses") if configured.get(key)},
    }


def _digest_compose_service(container: DockerContainer) -> ComposeServiceDigests | None:
    """Return the Compose service of a running container, with the digests of its configuration."""
    name, config_hash = (container.labels.get(f"com.docker.compose.{key}", "") for key in ("service", "config-hash"))
    if not name or not container.is_running or container.labels.get(ONE_OFF_LABEL) == "True":
        return None
    return digest_compose_service(name, config_hash, container.image, container.image_id, container.command)
