"""Take a replacement whose old container stops first through its phases, while a hold lets new connections wait.

The old container is removed before its successor starts. So the two never run at once, also not after a reboot, and a
replacement that has stopped the old container can only finish. A successor that fails stays as it is.
"""

import logging
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import override

import trio

from weave.api.replacements import MAX_HOLD_S, Order, Phase
from weave.controllers.networks.previous_addresses import CROWDED_FRACTION
from weave.controllers.networks.spec import parse_options
from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.runtimes.docker.client.daemon import DockerNetworkInfo
from weave.runtimes.docker.containers.container import DockerContainer
from weave.runtimes.docker.replacement import state
from weave.runtimes.docker.replacement.hold import Hold, HoldRegistry
from weave.runtimes.docker.replacement.state import Replacement, Traffic
from weave.runtimes.docker.replacement.switch import POLL_S, Environment, Step, Switch, Unready
from weave.system.concurrency import poll_until

log = logging.getLogger("weave.docker")

ABANDONED_S = 10.0
"""How long Compose may pause between two calls to Docker, before the router takes it for interrupted."""
MAX_HELD_DRAIN_S = MAX_HOLD_S / 3
"""How long requests that began during the drain may delay the stop. The successor needs the rest of the hold."""


class StopFirstSwitch(Switch):
    """One running replacement with one of the `HOLDING_ORDERS`."""

    def __init__(
        self,
        replacement: Replacement,
        environment: Environment,
        save: Callable[[Replacement], Awaitable[None]],
        holds: HoldRegistry,
    ) -> None:
        super().__init__(replacement, environment, save)
        self._holds = holds
        self._hold = Hold(holds, lambda: self._replacement)
        self._is_released = False
        self._was_interrupted = replacement.phase is not Phase.DRAINING
        """The router or Docker has restarted, so a successor that has exited may not have failed by itself."""

    def release(self) -> None:
        """Stop waiting for the caller, which has failed, or has started the successor on another host."""
        self._is_released = True

    @override
    def _list_steps(self) -> dict[Phase, Step]:
        return {
            Phase.DRAINING: self._drain,
            Phase.DRAINED: self._await_release if self._replacement.order is Order.MOVE else self._await_recreation,
            Phase.STOPPING: self._remove_old,
            Phase.HOLDING: self._start_successor,
            Phase.SWITCHING: self._switch,
            Phase.ABORTING: self._abort,
        }

    @override
    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._hold.run)
            await super().run()

    @override
    async def _wait_for_docker(self) -> None:
        self._was_interrupted |= not self._environment.daemon.is_serving_api()
        await super()._wait_for_docker()

    @property
    @override
    def _can_abort(self) -> bool:
        return self._replacement.phase is Phase.DRAINING

    @override
    async def _advance(self, phase: Phase) -> None:
        if phase is Phase.ENDED:
            await self._hold.end()
        await super()._advance(phase)
        self._holds.publish()

    @override
    def _read_backend_states(self) -> tuple[dict[str, str], dict[str, str]]:
        """Ask the health checks, because a service reports the IP of a held backend as up."""
        new = self._replacement.new
        states = state.list_backend_states({"Sites": self._environment.report_rows().get("Sites", [])}, new)
        for service, is_passing in self._environment.read_check_results(new).items():
            states[f"service {service}"] = "up" if is_passing else "starting"
        return dict(self._replacement.backend_states), states

    @override
    async def _poll_traffic(self) -> Traffic:
        await trio.sleep(POLL_S)
        return await self._old_sockets.read_traffic()

    @override
    async def _drain(self) -> Phase:
        """Wait for the open requests before any SYN is dropped, so that a slow request does not use up the hold."""
        old = await self._environment.cache.refresh_container(self._replacement.old)
        if old is not None:
            await self._hold.begin(old.addresses)
        if old is not None and self._hold.is_active:
            grace_s = state.grace_period_s(old.inspection)
            endless = await self._wait_for_open_requests(grace_s)
            if await self._can_divert(old):
                await self._hold.divert_backends()
            await self._wait_for_clients_to_leave()
            await self._hold.drop_syns()
            await self._wait_with_hold(endless, min(grace_s, MAX_HELD_DRAIN_S))
        return Phase.STOPPING if self._replacement.order is Order.STOP_FIRST else Phase.DRAINED

    async def _can_divert(self, old: DockerContainer) -> bool:
        """Return whether a proxy forwards to the container, and the successor can have a further IP."""
        environment, networks = self._environment, self._environment.handover.networks
        proxies = state.list_proxy_ips(environment.report_rows(), old.container_id)
        if (
            not proxies
            or not proxies.isdisjoint(old.addresses)
            or old.static_ips
            or not self._replacement.has_successor
        ):
            return False
        for endpoint in old.endpoints:
            network = await environment.daemon.inspect_network(endpoint.network_id)
            if network is None or (network.uses_weave_ipam and not _allows_further_ips(network)):
                return False
        subnets = filter(None, map(networks.subnet_allocator.find_subnet, old.addresses))
        return all(networks.previous_addresses.occupancy(subnet, ()) <= CROWDED_FRACTION for subnet in subnets)

    async def _remove_old(self) -> Phase:
        replacement, environment = self._replacement, self._environment
        new = await environment.cache.refresh_container(replacement.new)
        if new is None:
            self._error = "the new container is removed"
            return Phase.ABORTING
        old = await environment.inspect(replacement.old)
        environment.handover.retain_ips(replacement, state.grace_period_s(old))
        await environment.stop(old)
        await environment.remove(replacement.old)
        await self._pass_identity(new, replacement.name)
        return Phase.HOLDING

    async def _pass_identity(self, new: DockerContainer, name: str) -> None:
        """Give a successor that has not started its name, and with the name the IPs of the replica."""
        await self._hold.wait_until_adopted()
        await self._environment.rename(new, name)
        await self._environment.handover.pass_reservations(self._replacement.name, name, self._hold.diverted_ips)

    async def _await_release(self) -> Phase:
        await poll_until(lambda: self._is_released or not self._hold.is_active, POLL_S)
        await self._old_sockets.release()
        return Phase.ENDED

    async def _await_recreation(self) -> Phase:
        """Follow Compose, which creates the successor, removes the old container, and renames the successor."""
        old = await self._environment.inspect(self._replacement.old)
        deadline = trio.current_time() + state.grace_period_s(old) + MAX_HOLD_S
        while old is not state.REMOVED:
            self._environment.handover.retain_ips(self._replacement)
            if old.state == "exited" and self._replacement.addresses:
                deadline = min(deadline, trio.current_time() + ABANDONED_S)
            if self._is_released or trio.current_time() >= deadline:
                return Phase.ABORTING
            await trio.sleep(2 * POLL_S)
            old = await self._environment.inspect(self._replacement.old)
        new = await self._find_recreated()
        await self._pass_identity(new, state.choose_recreated_name(self._replacement, new))
        self._replacement = replace(
            self._replacement,
            new=new.container_id,
            required_ports=state.choose_required_ports(new, self._replacement.ports, self._replacement.unused_ports),
            has_data=bool(new.writable_mounts),
        )
        return Phase.HOLDING

    async def _find_recreated(self) -> DockerContainer:
        deadline = trio.current_time() + ABANDONED_S
        while True:
            containers = await self._environment.cache.refresh()
            if containers is None:
                raise EnvironmentFailure("Docker does not respond")
            new = next((row for row in containers if state.identify_replica(row) == self._replacement.replica), None)
            is_abandoned = self._is_released or trio.current_time() >= deadline
            if new is not None and (is_abandoned or not state.has_temporary_name(new)):
                return await self._environment.cache.refresh_container(new.container_id) or new
            if is_abandoned:
                raise Unready("the old container was removed without a successor")
            await trio.sleep(2 * POLL_S)

    async def _start_successor(self) -> Phase:
        replacement, environment = self._replacement, self._environment
        if replacement.order is Order.RECREATE:
            await self._await_start_by_compose()
        new = await environment.inspect(replacement.new)
        if new.state == "created" and (replacement.has_start_hook or self._is_released):
            return Phase.ENDED  # the caller starts the container, or has reported why it cannot
        if new.state == "created" or (new.state == "exited" and self._was_interrupted):
            await self._start_new()
        if replacement.skips_readiness:
            return Phase.ENDED
        await self._wait_until_ready()
        return Phase.SWITCHING

    async def _await_start_by_compose(self) -> None:
        with trio.move_on_after(MAX_HOLD_S if self._replacement.has_start_hook else ABANDONED_S):
            while not self._is_released and (await self._environment.inspect(self._replacement.new)).state == "created":  # noqa: ASYNC110 - the cache lags
                await trio.sleep(2 * POLL_S)

    @override
    async def _switch(self) -> Phase:
        await self._hold.admit_syns()
        await self._wait_until_published()
        log.info("container replaced", extra=fields(old=self._replacement.old, new=self._replacement.new))
        return Phase.ENDED

    @override
    async def _abort(self) -> Phase:
        await self._hold.end()
        return await super()._abort()


def _allows_further_ips(network: DockerNetworkInfo) -> bool:
    """Return False also for a network with an `ip_range`, outside of which the operator assigns the IPs."""
    has_range = any(pool.get("IPRange") for pool in network.ipam_pools)
    return parse_options(network.options).allows_secondary_addresses and not has_range
