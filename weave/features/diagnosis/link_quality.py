"""Measure link quality by probing other hosts' overlay addresses through the container datapath."""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing, suppress

import trio

from weave.addresses import IPAddress, ip_interface
from weave.api.legacy_text import link_codes
from weave.api.report import LinkCode, Report
from weave.api.text.hosts import EXPOSE
from weave.features.diagnosis.facts import BurstResult
from weave.features.diagnosis.gather.bursts import MAX_TARGETS, EchoBurst
from weave.system.concurrency import gather

SETTLE_S = 1.5
"""The time that both peers need to switch a link to another mode."""
DEAD_LINK_DETECTION_S = 9.0
"""The maximum time that the router's liveness probes need to detect a dead link."""
POLL_S = 0.5


class LinkMeter:
    """Measures links, and measures again if a link changes its mode during the measurement."""

    def __init__(
        self, report: Callable[[], Report], measure: Callable[..., Awaitable[Mapping[str, BurstResult]]] | None = None
    ) -> None:
        self._report = report
        self._measure = measure or measure_links
        self._without_ping: set[str] = set()
        """Hosts that do not answer echo requests, although their links work."""

    async def measure(self, report: Report, *, is_initiator: bool) -> tuple[Report, Mapping[str, BurstResult]]:
        """Return the router's status report at the time of the measurement, and the quality of each link."""
        found = await self._measure(report, is_initiator=is_initiator)
        if any(item.is_flapping for item in found.values()):
            await trio.sleep(SETTLE_S)
            before, report = report, self._report()
            if is_changing(before, report) or not any(item.small_replies for item in found.values()):
                found = await self._measure(report, is_initiator=is_initiator)
        unresponsive = {name for name, item in found.items() if not item.is_alive}
        self._without_ping &= unresponsive
        if unresponsive - self._without_ping:
            report, found = await self._measure_after_change(report, found, is_initiator=is_initiator)
        return report, found

    async def _measure_after_change(
        self, report: Report, found: Mapping[str, BurstResult], *, is_initiator: bool
    ) -> tuple[Report, Mapping[str, BurstResult]]:
        """Wait for the router to switch unresponsive links to another transport, then measure the links again.

        If no link switches within `DEAD_LINK_DETECTION_S`, assume that the links work and that the peers block ICMP.
        """
        with trio.move_on_after(DEAD_LINK_DETECTION_S):
            while True:
                await trio.sleep(POLL_S)
                now = self._report()
                if _modes(now) != _modes(report) and not _is_starting(now):
                    break
            return now, await self._measure(now, is_initiator=is_initiator)
        self._without_ping |= {name for name, item in found.items() if not item.is_alive}
        return self._report(), found


def is_changing(before: Report, now: Report) -> bool:
    """Return whether any link is starting, or changed its mode between two reports. No I/O."""
    return _modes(before) != _modes(now) or _is_starting(before) or _is_starting(now)


def _modes(report: Report) -> tuple[dict[str, str], dict[str, bool]]:
    return (
        {link["Peer"]: link["Mode"] for link in report["Links"]},
        {peer["Name"]: peer["Reachable"] for peer in report["Router"]["Peers"]},
    )


def _is_starting(report: Report) -> bool:
    return any(LinkCode.SLEEVE_STARTING in link_codes(link) for link in report["Links"])


async def measure_links(report: Report, *, is_initiator: bool) -> Mapping[str, BurstResult]:
    """Measure the links to other hosts with probe bursts; return the results by the nickname of the host."""
    targets = host_addresses(report, is_initiator=is_initiator)

    async def measure(version: int) -> Mapping[IPAddress, BurstResult]:
        if addresses := [address for address in targets if address.version == version]:
            # If the host lacks this address family or cannot open sockets, the quality stays unknown.
            with suppress(OSError), closing(EchoBurst(addresses, report["Bridge"]["MTU"])) as burst:
                return await burst.measure()
        return {}

    return {targets[address]: quality for found in await gather(measure, (4, 6)) for address, quality in found.items()}


def host_addresses(report: Report, *, is_initiator: bool) -> dict[IPAddress, str]:
    """Map overlay IP to nickname for each host to probe. Only reachable hosts in the bridge's subnets qualify."""
    me = report["Router"]["Name"]
    subnets = [ip_interface(text).network for text in report["Bridge"]["Addresses"]]
    others = {
        peer["Name"]: peer["NickName"] or peer["Name"]
        for peer in report["Router"]["Peers"]
        if peer["Reachable"] and peer["Name"] != me and (is_initiator or me < peer["Name"])
    }
    found: dict[IPAddress, str] = {}
    for row in report["Endpoints"]:
        if row["ContainerID"] != EXPOSE or row["Peer"] not in others or len(found) == MAX_TARGETS:
            continue
        addresses = [ip_interface(text).ip for text in row["Addresses"]]
        address = next((item for item in addresses for subnet in subnets if item in subnet), None)
        if address is not None:
            found[address] = others.pop(row["Peer"])
    return found
