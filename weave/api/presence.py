"""The states that presence gives a host, as the router's report names them."""

from contextlib import suppress
from enum import StrEnum
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from weave.api.report import PeerReport, Report

RMPEER_DEADLINE_S = 120.0
"""The time for `weave rmpeer`, which first waits for as long as a host can be `restarting`."""


class HostState(StrEnum):
    """The state of a host, as seen from this host (docs/how-it-works.md, "Host states")."""

    UP = "up"
    """The host's router is connected, or the host's containers answer through the tunnel."""
    RESTARTING = "restarting"
    """The host's router has announced a restart, and is not back yet."""
    STOPPED = "stopped"
    """The host's router has announced that it stops for good."""
    REBOOTED = "rebooted"
    """The host has a new boot ID, and this host still has gossip entries from the previous boot."""
    UNREACHABLE = "unreachable"
    """Neither the host's router nor its containers answer."""
    REMOVED = "removed"
    """The host has left the network, by `weave reset` or `weave rmpeer`."""


def state_of(peer: PeerReport) -> HostState:
    """Return the state of a host in a report. A newer router may report a state that this version does not know."""
    with suppress(ValueError):
        return HostState(peer["State"])
    return HostState.UP if peer["Reachable"] else HostState.UNREACHABLE


def hosts_carrying_traffic(report: Report) -> set[str]:
    """Return the peer names of the hosts whose containers are reachable."""
    return {peer["Name"] for peer in report["Router"]["Peers"] if peer["CarriesTraffic"]}
