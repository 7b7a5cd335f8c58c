"""Detect that the owner of a VIP has failed, so that the standby can take over. No I/O.

The standby probes the VIP by ARP or NDP. The mesh's failure detection is not enough: it takes 8 s, and cannot see that
a kernel still answers after its router has crashed.

    0 s      the first probe that gets no answer
    0.5 s    the standby notices, and asks the owner and some witnesses to probe too
    0.8 s    three more probes have got no answer; the standby takes over

Any answer ends the suspicion, and so does the owner's or a witness's veto. So there is no failover if only the
standby's link is down, or if the owner's router is slow. An owner that vetoes tests its own NIC (`nic_health`).

If the mesh is partitioned but the LAN is not, a standby that reaches a backend signals this to the owner by adding
duplicate address detection (DAD) queries to its probes. An owner that reaches no backend then releases the VIP, and the
standby takes over as after a failure.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from math import inf

from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.traffic.vip.core.eligibility import Nic
from weave.traffic.vip.core.events import AskWitnesses, Effect, HostStates, Probe
from weave.traffic.vip.limits import (
    ACQUISITION_GRACE_S,
    HEARTBEAT_S,
    LEASE_S,
    MAX_WITNESSES,
    MISSED_PROBES,
    PROBE_TIMEOUT_S,
    VETO_S,
)


@dataclass(frozen=True, slots=True)
class MonitoredVipGroup:
    """A group of VIPs with the same owner and NIC. The standby probes only the first VIP of the group."""

    owner: PeerName
    nic: Nic
    vips: tuple[IPAddress, ...]
    sends_dad_probes: bool
    """Whether the standby asks a partitioned owner to release the VIP."""
    is_being_acquired: bool
    """Whether the owner does not answer yet, because it is probing for an address conflict."""

    @property
    def owner_key(self) -> tuple[PeerName, Nic]:
        """Return the owner, and the NIC on which this host monitors it."""
        return self.owner, self.nic


@dataclass(slots=True)
class _Heartbeat:
    group: MonitoredVipGroup
    next_probe_at: float
    vetoed_until: float = -inf
    is_answered: bool = True
    missed_probe_count: int = 0
    suspected_at: float = inf
    ask_witnesses_at: float = -inf
    is_confirmed_by_witness: bool = False


def next_heartbeat_at(now: float) -> float:
    """Return the time of the next heartbeat. Heartbeats are on a fixed grid, to share wake-ups with other timers."""
    return (round(now / HEARTBEAT_S) + 1) * HEARTBEAT_S


class OwnerMonitor:
    """Monitors the owners of the VIPs for which this host is the standby."""

    def __init__(self, me: PeerName) -> None:
        self._local_peer = me
        self._heartbeats: dict[IPAddress, _Heartbeat] = {}
        """The state of each group, by its first VIP."""
        self._owner_addresses: dict[tuple[PeerName, Nic], IPAddress] = {}
        """Each owner's own IPv6 address, from which its router answers NDP."""

    def set_groups(self, groups: Iterable[MonitoredVipGroup], now: float) -> None:
        """Replace the monitored groups. A suspicion lasts as long as the probed VIP keeps its owner and NIC."""
        before, self._heartbeats = self._heartbeats, {}
        for group in groups:
            heartbeat = before.get(group.vips[0])
            if heartbeat is None or heartbeat.group.owner_key != group.owner_key:
                grace_s = ACQUISITION_GRACE_S if group.is_being_acquired else 0.0
                heartbeat = _Heartbeat(group, next_heartbeat_at(now), vetoed_until=now + grace_s)
            heartbeat.group = group
            self._heartbeats[group.vips[0]] = heartbeat
        owners = {heartbeat.group.owner_key for heartbeat in self._heartbeats.values()}
        self._owner_addresses = {key: address for key, address in self._owner_addresses.items() if key in owners}

    def deadline(self) -> float:
        """Return the time at which the caller must next call `tick`."""
        return min((heartbeat.next_probe_at for heartbeat in self._heartbeats.values()), default=inf)

    def record_answer(self, address: IPAddress, sender_ip: IPAddress, hosts: HostStates, now: float) -> None:
        """Record the answer to a probe of a VIP, or of an owner's own address.

        Only a router answers NDP for a VIP. An owner whose kernel answers for its own address has a slow or restarting
        router, and gets as much time as the lease gives the owner of an IPv4 VIP.
        """
        if (heartbeat := self._heartbeats.get(address)) is not None:
            heartbeat.is_answered = True
            heartbeat.vetoed_until = -inf
            if sender_ip != address:  # the kernel replies from the VIP, also for IPv6 while the router restarts
                self._owner_addresses[heartbeat.group.owner_key] = sender_ip
            return
        for heartbeat in self._heartbeats.values():
            owner = heartbeat.group.owner
            is_running = owner in hosts.connected or owner in hosts.restarting
            is_own_address = self._owner_addresses.get(heartbeat.group.owner_key) == address
            if is_running and is_own_address and heartbeat.missed_probe_count:
                heartbeat.vetoed_until = max(
                    heartbeat.vetoed_until, min(now + VETO_S, heartbeat.suspected_at + LEASE_S)
                )

    def record_unsent_probe(self, address: IPAddress) -> None:
        """Record that this host could not send a probe, so that the missing answer proves nothing."""
        if (heartbeat := self._heartbeats.get(address)) is not None:
            heartbeat.is_answered = True

    def record_witness(self, vip: IPAddress, peer: PeerName, now: float, *, is_answered: bool) -> None:
        """Record the result of a peer's probe."""
        heartbeat = self._heartbeats.get(vip)
        if heartbeat is None or not heartbeat.missed_probe_count:
            return
        if is_answered:
            heartbeat.vetoed_until = now + VETO_S
        elif peer != heartbeat.group.owner:
            heartbeat.is_confirmed_by_witness = True

    def tick(self, hosts: HostStates, now: float, effects: list[Effect]) -> list[MonitoredVipGroup]:
        """Append the probes and requests that are due to `effects`. Return the groups whose owner has failed."""
        failed = []
        for heartbeat in self._heartbeats.values():
            if now < heartbeat.next_probe_at:
                continue
            group = heartbeat.group
            heartbeat.next_probe_at = next_heartbeat_at(now)
            if not heartbeat.is_answered:
                if self._count_missed_probe(heartbeat, hosts, now, effects):
                    failed.append(group)
                    continue
            else:
                heartbeat.is_answered = heartbeat.is_confirmed_by_witness = False
                heartbeat.missed_probe_count = 0
                heartbeat.suspected_at = inf
                heartbeat.ask_witnesses_at = -inf
            effects.append(Probe(group.nic, group.vips[0], group.sends_dad_probes))
        return failed

    def _count_missed_probe(self, heartbeat: _Heartbeat, hosts: HostStates, now: float, effects: list[Effect]) -> bool:
        """Return whether the owner has failed; otherwise gather more evidence.

        If there are witnesses, at least one must confirm the failure, because this host itself may be partitioned.
        """
        group = heartbeat.group
        heartbeat.missed_probe_count += 1
        heartbeat.suspected_at = min(heartbeat.suspected_at, now)
        owner_address = self._owner_addresses.get(group.owner_key)
        if owner_address is None and group.nic.address.version == 6:
            # Only the kernel has answered so far, so the router may be starting, and its host cannot be probed.
            heartbeat.vetoed_until = max(heartbeat.vetoed_until, heartbeat.suspected_at + LEASE_S)
        witnesses = sorted(hosts.connected - {self._local_peer, group.owner})[:MAX_WITNESSES]
        if (
            heartbeat.missed_probe_count >= MISSED_PROBES
            and now >= heartbeat.vetoed_until
            and (heartbeat.is_confirmed_by_witness or not witnesses)
        ):
            return True
        if heartbeat.missed_probe_count < 2 * MISSED_PROBES:  # a suspicion that lasts is probed at the normal rate
            heartbeat.next_probe_at = now + PROBE_TIMEOUT_S
        if owner_address is not None:
            effects.append(Probe(group.nic, owner_address))
        peers = (*witnesses, *(hosts.connected & {group.owner}))
        if peers and now >= heartbeat.ask_witnesses_at:
            heartbeat.ask_witnesses_at = now + HEARTBEAT_S
            effects.append(AskWitnesses(group.vips[0], peers))
        return False
