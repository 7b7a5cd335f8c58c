"""Measure link quality by probing other hosts' overlay addresses through the container datapath."""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing, suppress

import trio

from weave.api.diagnosis.findings import Host
from weave.api.report import LinkCondition
from weave.diagnosis.facts import ProbeBurstResult
from weave.diagnosis.gather.bursts import MAX_TARGETS, PingBurstSender
from weave.diagnosis.status import RouterStatus
from weave.model.addresses import IPAddress
from weave.system.concurrency import gather

SETTLE_S = 1.5
"""The time that both peers need to switch a link to another mode."""
DEAD_LINK_DETECTION_S = 9.0
"""The maximum time that the router's liveness probes need to detect a dead link."""
POLL_S = 0.5


class LinkQualityMeter:
    """Measures links, and measures again if a link changes its mode during the measurement."""

    def __init__(
        self,
        status: Callable[[], RouterStatus],
        measure: Callable[..., Awaitable[Mapping[Host, ProbeBurstResult]]] | None = None,
    ) -> None:
        self._get_status = status
        self._measure_links = measure or measure_links
        self._hosts_ignoring_ping: set[Host] = set()
        """Hosts that do not answer echo requests, although their links work."""

    async def measure(
        self, status: RouterStatus, *, is_initiator: bool
    ) -> tuple[RouterStatus, Mapping[Host, ProbeBurstResult]]:
        """Return the router's status report at the time of the measurement, and the quality of each link."""
        bursts = await self._measure_links(status, is_initiator=is_initiator)
        if any(burst.has_consecutive_loss for burst in bursts.values()):
            await trio.sleep(SETTLE_S)
            before, status = status, self._get_status()
            if is_any_link_changing_mode(before, status) or not any(
                burst.small_reply_count for burst in bursts.values()
            ):
                bursts = await self._measure_links(status, is_initiator=is_initiator)
        unresponsive = {name for name, burst in bursts.items() if not burst.has_replies}
        self._hosts_ignoring_ping &= unresponsive
        if unresponsive - self._hosts_ignoring_ping:
            status, bursts = await self._remeasure_after_failover(status, bursts, is_initiator=is_initiator)
        return status, bursts

    async def _remeasure_after_failover(
        self, status: RouterStatus, bursts: Mapping[Host, ProbeBurstResult], *, is_initiator: bool
    ) -> tuple[RouterStatus, Mapping[Host, ProbeBurstResult]]:
        """Wait for the router to switch unresponsive links to another transport, then measure the links again.

        If no link switches within `DEAD_LINK_DETECTION_S`, assume that the links work and that the peers block ICMP.
        """
        with trio.move_on_after(DEAD_LINK_DETECTION_S):
            while True:
                await trio.sleep(POLL_S)
                now = self._get_status()
                if _link_modes_and_reachability(now) != _link_modes_and_reachability(
                    status
                ) and not _is_sleeve_starting(now):
                    break
            return now, await self._measure_links(now, is_initiator=is_initiator)
        self._hosts_ignoring_ping |= {name for name, burst in bursts.items() if not burst.has_replies}
        return self._get_status(), bursts


def is_any_link_changing_mode(before: RouterStatus, now: RouterStatus) -> bool:
    """Return whether any link is starting, or changed its mode between two reports. No I/O."""
    return (
        _link_modes_and_reachability(before) != _link_modes_and_reachability(now)
        or _is_sleeve_starting(before)
        or _is_sleeve_starting(now)
    )


def _link_modes_and_reachability(status: RouterStatus) -> tuple[dict[str, str], dict[str, bool]]:
    return ({link.peer: link.mode for link in status.links}, {peer.name: peer.is_reachable for peer in status.peers})


def _is_sleeve_starting(status: RouterStatus) -> bool:
    return any(LinkCondition.SLEEVE_STARTING in link.condition_codes for link in status.links)


async def measure_links(status: RouterStatus, *, is_initiator: bool) -> Mapping[Host, ProbeBurstResult]:
    """Measure the links to other hosts with probe bursts."""
    targets = choose_ping_targets(status, is_initiator=is_initiator)

    async def measure(version: int) -> Mapping[IPAddress, ProbeBurstResult]:
        if addresses := [address for address in targets if address.version == version]:
            # If the host lacks this address family or cannot open sockets, the quality stays unknown.
            with suppress(OSError), closing(PingBurstSender(addresses, status.bridge.mtu)) as burst:
                return await burst.measure()
        return {}

    return {
        targets[address]: quality for bursts in await gather(measure, (4, 6)) for address, quality in bursts.items()
    }


def choose_ping_targets(status: RouterStatus, *, is_initiator: bool) -> dict[IPAddress, Host]:
    """Return the hosts to probe, by overlay IP. Only reachable hosts in the bridge's subnets qualify."""
    subnets = [address.network for address in status.bridge.addresses]
    remaining: dict[str, Host] = {
        peer.name: peer.host
        for peer in status.peers
        if peer.is_reachable and peer.name != status.peer_name and (is_initiator or status.peer_name < peer.name)
    }
    targets: dict[IPAddress, Host] = {}
    for endpoint in status.endpoints:
        if not endpoint.is_host or endpoint.peer not in remaining or len(targets) == MAX_TARGETS:
            continue
        on_link = [address.ip for address in endpoint.addresses if address.network in subnets]
        if on_link:
            targets[on_link[0]] = remaining.pop(endpoint.peer)
    return targets
