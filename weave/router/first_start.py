"""Validate the configured peers and the IPAM range before a host first joins a network.

The range cannot be changed later. So the router refuses a range that contains the IP of this host or of a configured
peer. It also refuses the default range if a route of this host overlaps it. A host that has already joined a network
skips these checks, and starts even if a VPN route now overlaps the range.

The host count for the initial IPAM consensus is derived from the configured peers. This host counts once, even if it is
listed as a peer. A host that would create the ring alone waits for its peers instead if it has lost its state file.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

import trio

from store import Store
from weave.config.range_overlaps import check_no_host_ip_in_range, check_no_route_overlap
from weave.config.settings import Settings
from weave.ipam.bootstrap.modes import ConsensusMode, RejoinMode
from weave.ipam.encoding.rows import table_names
from weave.mesh.dialing.dial_address import normalize_address, split_address
from weave.model.addresses import IPAddress, IPNetwork, ip_address
from weave.net.model import ForeignRoute

RESOLVE_S = 3.0
"""How long the start waits for a name server. A name that is not resolved by then counts as another host."""

Found = Mapping[str, frozenset[IPAddress]]
"""The addresses of each named peer."""


async def prepare_first_start(
    settings: Settings,
    store: Store,
    local_addresses: Mapping[IPAddress, str],
    routes_into: Callable[[IPNetwork], Sequence[ForeignRoute]],
    lost_state_evidence: str = "",
) -> Settings:
    """Validate the IPAM range at a host's first start; return the settings with the initial IPAM host count.

    Raise `LocalError` if the range contains an IP of this host or of a configured peer, or if the range is the default
    and this host has a route into it. `local_addresses` maps this host's IPs to their devices. If this host has already
    joined a network, return the settings unchanged. `lost_state_evidence` is the evidence that this host has lost its
    state file.
    """
    for range_ in settings.ipalloc_range:
        _, _, division, _ = table_names(range_.version)
        if await store.read(division):
            return settings
    if not settings.is_explicit_ipalloc_range:
        check_no_route_overlap(settings.ipalloc_range, routes_into)
    resolved = await _resolve_targets(settings.peers, settings.port)
    check_no_host_ip_in_range(settings.ipalloc_range, local_addresses, resolved)
    settings = with_default_consensus_size(settings, local_addresses, resolved)
    if lost_state_evidence and settings.is_default_ipalloc_init and settings.ipalloc_init == ConsensusMode(1):
        return replace(settings, ipalloc_init=RejoinMode(lost_state_evidence))
    return settings


def with_default_consensus_size(
    settings: Settings, local_addresses: Mapping[IPAddress, str], resolved: Found
) -> Settings:
    """Set the host count of the initial IPAM consensus, unless the user set it: configured peers plus this host."""
    if not settings.is_default_ipalloc_init:
        return settings
    other_targets = [
        target for target in settings.peers if not _is_own_address(target, settings.port, local_addresses, resolved)
    ]
    return replace(settings, ipalloc_init=ConsensusMode(len(other_targets) + 1))


def _is_own_address(target: str, port: int, local_addresses: Iterable[IPAddress], resolved: Found) -> bool:
    """Return whether a configured peer address (host and port) is this router's own address."""
    addresses = resolved.get(target, frozenset())
    return (
        bool(addresses)
        and addresses <= frozenset(local_addresses)
        and split_address(normalize_address(target, port))[1] == port
    )


async def _resolve_targets(targets: Sequence[str], port: int) -> Found:
    resolved: dict[str, frozenset[IPAddress]] = {}

    async def look_up(target: str) -> None:
        host, _ = split_address(normalize_address(target, port))
        with suppress(OSError, UnicodeError):  # the mesh resolves it again, and reports what is wrong with it
            answers = await trio.socket.getaddrinfo(host, port, type=trio.socket.SOCK_STREAM)
            resolved[target] = frozenset(ip_address(str(answer[4][0]).partition("%")[0]) for answer in answers)

    with trio.move_on_after(RESOLVE_S):
        async with trio.open_nursery() as nursery:
            for target in targets:
                nursery.start_soon(look_up, target)
    return dict(sorted(resolved.items()))
