"""Assign a subnet from weave's IPAM range to each new Docker network.

Weave can allocate addresses only in networks that also use its IPAM driver, which most compose files do not specify.
A network without that driver is therefore deleted right after its creation, and recreated with it and this subnet:

    created by compose, or internal     a dedicated subnet, derived from the name
    with a subnet in weave's range      that subnet
    with the option scope=host          a dedicated subnet that no other host uses
    exists on other hosts               the existing subnet, unless only unreachable hosts own its addresses
    all others                          the common subnet, shared with `weave attach`
"""

import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import Any

import trio

from weave.addresses import IPInterface, IPNetwork, is_within
from weave.errors import EnvironmentFailure, LocalError
from weave.features.docker.daemon import Daemon, ListedContainer, ListedNetwork, read_network
from weave.features.docker.driver.aliases import DRIVER
from weave.features.docker.driver.ipam import DockerAddresses
from weave.features.docker.driver.subnets import choose_subnet
from weave.features.docker.engine import START_DEADLINE_S, NoSuchObject, parsing
from weave.features.docker.networks import DockerNetwork, Networks
from weave.logs import fields

log = logging.getLogger("weave.docker")

SUBNET_OPTION = "subnet"
"""The driver option that selects the common subnet or a dedicated subnet."""
COMMON = "common"
DEDICATED = "own"
SCOPE_OPTION = "scope"
"""The driver option that merges a network with the networks of the same name on other hosts, or keeps it local."""
GLOBAL = "global"
HOST = "host"
COPIED_SETTINGS = ("Name", "Driver", "Internal", "Attachable", "EnableIPv4", "EnableIPv6", "Options", "Labels")
"""The settings that are copied when a network is recreated."""
RETRY_DELAYS_S = (0.0, *[0.002] * 500, *[0.1] * 50)
"""The delays between attempts to inspect a new network, which Docker lists only after the driver has responded.

There is no exponential backoff: Compose starts containers right after it has created the network, and a container
fails to start if the network is recreated too late.
"""
DELETE_DELAYS_S = (0.01, 0.05, 0.2, 1.0)
"""The delays between attempts to delete a network while a container is failing to join it."""


class NetworkProvisioner:
    """Validates new networks, and recreates a network that needs a different subnet."""

    def __init__(
        self,
        *,
        daemon: Daemon,
        networks: Networks,
        addresses: DockerAddresses,
        ranges: Sequence[IPNetwork],
        default_subnets: Sequence[IPNetwork],
        used: Callable[[], Collection[IPInterface]],
    ) -> None:
        """`used` returns the addresses that are in use on any host."""
        self._daemon = daemon
        self._networks = networks
        self._addresses = addresses
        self._ranges = ranges
        self._default_subnets = default_subnets
        self._used = used
        self._chosen: dict[str, tuple[IPNetwork, ...]] = {}
        """The subnets of the networks that are being recreated, by name."""
        self.pending: set[str] = set()
        """The ids of the networks that Docker may not list yet, or that may still be recreated."""

    async def check(self, options: Mapping[str, object], subnets: Sequence[IPNetwork]) -> None:
        """Raise `LocalError` for an invalid network, so that `docker network create` fails with the reason.

        `subnets` come from Docker's default IPAM driver. Docker does not report whether the user chose a subnet, so any
        subnet outside Docker's address pools is assumed to be the user's choice.
        """
        if options.get(SUBNET_OPTION, COMMON) not in (COMMON, DEDICATED):
            raise LocalError(f"the option {SUBNET_OPTION}={options[SUBNET_OPTION]} should be {COMMON} or {DEDICATED}")
        if options.get(SCOPE_OPTION, GLOBAL) not in (GLOBAL, HOST):
            raise LocalError(f"the option {SCOPE_OPTION}={options[SCOPE_OPTION]} should be {GLOBAL} or {HOST}")
        versions = {range_.version for range_ in self._ranges}
        for subnet in subnets:
            if subnet.version not in versions:
                raise LocalError(
                    f"weave has no IPv{subnet.version} range; omit --ipv{subnet.version}, or add an "
                    f"IPv{subnet.version} range to `weave launch --ipalloc-range`"
                )
        foreign = [subnet for subnet in subnets if not self._addresses.is_managed(subnet)]
        pools = await self._daemon.pools() if foreign else ()
        for subnet in foreign if pools else ():
            if not any(pool.can_allocate(subnet) for pool in pools):
                self._addresses.check_subnet(subnet)

    def check_host_scope(self, options: Mapping[str, object], subnets: Sequence[IPNetwork]) -> None:
        """Raise `LocalError` if a network with `scope=host` would share a subnet with another network."""
        if options.get(SCOPE_OPTION) != HOST:
            return
        chosen = [subnet for subnet in subnets if self._addresses.is_managed(subnet)]
        taken = self._networks.isolated_subnets()
        if (
            options.get(SUBNET_OPTION) == COMMON
            or len(self.dedicated_subnets(chosen)) < len(chosen)
            or any(is_within(subnet, other) or is_within(other, subnet) for subnet in chosen for other in taken)
        ):
            raise LocalError(
                f"a network with {SCOPE_OPTION}={HOST} cannot share its subnet with another network; "
                f"create it without --subnet and without {SUBNET_OPTION}={COMMON}"
            )

    def dedicated_subnets(self, subnets: Sequence[IPNetwork]) -> tuple[IPNetwork, ...]:
        """Return the `subnets` that belong to a single Docker network: those not containing weave's default subnet."""
        return tuple(
            subnet for subnet in subnets if not any(is_within(default, subnet) for default in self._default_subnets)
        )

    def name_of(self, subnets: Sequence[IPNetwork]) -> str:
        """Return the name of the Docker network that is being recreated with these subnets; empty if there is none.

        Docker does not pass a new network's name to the driver, but the name must be gossiped together with the
        subnets. Without the name, a host that creates the same network concurrently would treat the subnets as taken by
        another network, and choose different subnets.
        """
        return next((name for name, chosen in self._chosen.items() if set(chosen) == set(subnets)), "")

    async def provision(self, network_id: str) -> None:
        """Recreate a new Docker network if it needs weave's IPAM driver or another subnet; otherwise gossip it."""
        self.pending.add(network_id)
        try:
            await self._provision(network_id)
        finally:
            self.pending.discard(network_id)

    async def _provision(self, network_id: str) -> None:
        network = await self._find(network_id)
        if network is None:
            return
        desired = self._desired_subnets(network)
        if network.uses_weave_ipam and (network.subnets or not self.dedicated_subnets(desired)):
            await self.publish(network)
            return
        chosen = () if network.uses_weave_ipam or _is_dockers_choice(network) else network.subnets
        if any(not self._addresses.is_managed(subnet) for subnet in chosen):
            log.warning(
                "a Docker network has a subnet outside weave's range, so no container can join it",
                extra=fields(network=network.name, subnets=",".join(map(str, chosen))),
            )
            return
        self._chosen[self._published_name(network)] = self.dedicated_subnets(desired)
        try:
            await self._replace(network, desired)
        finally:
            self._chosen.pop(self._published_name(network), None)  # Docker may have two networks of one name

    async def publish(self, network: ListedNetwork, containers: Collection[ListedContainer] = ()) -> None:
        """Gossip the name, dedicated subnets and Compose services of a network that uses the weave IPAM driver."""
        services = {container.compose_service for container in containers if network.name in container.networks}
        await self._networks.put(
            network.network_id,
            DockerNetwork(
                self._published_name(network),
                self.dedicated_subnets(network.subnets),
                services=tuple(sorted(service for service in services if service is not None)),
            ),
        )

    def _published_name(self, network: ListedNetwork) -> str:
        return self._networks.host_scoped(network.name) if network.options.get(SCOPE_OPTION) == HOST else network.name

    async def _find(self, network_id: str) -> ListedNetwork | None:
        for delay_s in RETRY_DELAYS_S:
            await trio.sleep(delay_s)
            with suppress(EnvironmentFailure):
                description = await self._daemon.engine.call("GET", "networks", network_id)
                if isinstance(description, dict):
                    with parsing("networks"):
                        return read_network(description)
        return None

    def _desired_subnets(self, network: ListedNetwork) -> tuple[IPNetwork, ...]:
        """Return the subnets that weave assigns to a Docker network."""
        chosen = tuple(subnet for subnet in network.subnets if self._addresses.is_managed(subnet))
        if chosen:
            return chosen
        name = self._published_name(network)
        is_isolated = (
            network.is_internal or network.is_from_compose or name != network.name or self._networks.subnets(name)
        )
        if network.options.get(SUBNET_OPTION, DEDICATED if is_isolated else COMMON) == COMMON:
            return tuple(subnet for subnet in self._default_subnets if subnet.version in network.versions)
        return tuple(
            self._dedicated_subnet(name, range_) for range_ in self._ranges if range_.version in network.versions
        )

    def _dedicated_subnet(self, name: str, range_: IPNetwork) -> IPNetwork:
        """Return a network's dedicated subnet. If another host has a network of the same name, reuse its subnet."""
        space = self._addresses.reachable_space(range_)

        def is_usable(subnet: IPNetwork) -> bool:
            first = int(subnet.network_address)
            last = int(subnet.broadcast_address)
            return not space or any(start <= last and first < end for start, end in space)

        known = [
            subnet
            for subnet in (*self._chosen.get(name, ()), *self._networks.subnets(name))
            if subnet.version == range_.version and is_usable(subnet)
        ]
        taken = {
            *self._networks.isolated_subnets(),
            *(subnet for subnets in self._chosen.values() for subnet in subnets),
            *(subnet for subnet in self._default_subnets if subnet != range_),
        }
        subnet = known[0] if known else choose_subnet(name, range_, taken, self._used(), is_usable)
        if subnet is None:
            raise LocalError(
                f"the range {range_} has no free subnet for the network {name}; specify a subnet with "
                f"--subnet, or create the network with --opt {SUBNET_OPTION}={COMMON}"
            )
        return subnet

    async def _replace(self, network: ListedNetwork, subnets: Sequence[IPNetwork]) -> None:
        """Recreate a network with the weave IPAM driver.

        Docker's IPAM would allocate the same addresses on each host.
        """
        configured = {str(pool.get("Subnet")): pool for pool in network.pools}
        config = [_pool(subnet, configured.get(str(subnet), {})) for subnet in subnets]
        copied = {key: network.raw[key] for key in COPIED_SETTINGS if key in network.raw}
        await self._delete(network.network_id)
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

    async def _delete(self, network_id: str) -> None:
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


def _pool(subnet: IPNetwork, configured: Mapping[str, Any]) -> dict[str, object]:
    """Return Docker's IPAM configuration for a subnet, with the user's IP range, gateway and auxiliary addresses."""
    return {
        "Subnet": str(subnet),
        **{key: configured[key] for key in ("IPRange", "Gateway", "AuxiliaryAddresses") if configured.get(key)},
    }


def _is_dockers_choice(network: ListedNetwork) -> bool:
    """Return whether Docker, rather than the user, chose a network's subnets.

    Docker lists a gateway for each subnet that it chose.
    """
    return all(pool.get("Gateway") for pool in network.pools)
