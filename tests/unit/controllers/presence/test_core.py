"""The states of hosts, from the mesh, announcements and probes."""

from math import inf

import pytest

from tests.unit.controllers.presence.snapshots import connected_presence
from weave.api.presence import HostState
from weave.controllers.presence import limits
from weave.controllers.presence.core import PresenceCore, Probes
from weave.controllers.presence.observations import Boot, MeshObservation
from weave.controllers.presence.view import Presence
from weave.model.names import PeerName

ME, H2, H3 = (PeerName(f"02:00:00:00:00:0{number}") for number in (1, 2, 3))
FIRST_BOOT = Boot(b"first", 1)
VERDICT_S = 1.25


class Rig:
    """A core with two connected peers, whose tunnels and LAN answer until a test says otherwise."""

    def __init__(self) -> None:
        self.now = 0.0
        self.live_tunnels = {H2, H3}
        self.is_lan_up = True
        self.has_old_entries = False
        self.history: list[Presence] = []
        self.core = PresenceCore(ME, lambda _peer, _incarnation: self.has_old_entries, expects_peers=True)
        self._observations = dict.fromkeys((H2, H3), MeshObservation(True, 1, FIRST_BOOT))
        self._answers = Probes()
        self.core.observe(self._observations, self.now)
        self.core.record_initial_sync(self.now)
        self.run(limits.HOLD_S)

    def observe(self, peer: PeerName, observation: MeshObservation) -> None:
        self._observations[peer] = observation
        self.core.observe(self._observations, self.now)

    def lose_router(self, peer: PeerName, announced: HostState | None = None) -> None:
        if announced is not None:
            self.core.record_announcement(peer, announced, self.now)
        self.observe(peer, MeshObservation(False, 1, FIRST_BOOT))

    def lose_host(self, peer: PeerName, announced: HostState | None = None) -> None:
        self.live_tunnels.discard(peer)
        self.lose_router(peer, announced)

    def run(self, duration_s: float) -> Presence:
        """Run the timers, and keep the snapshots of this period in `history`."""
        end, self.history = self.now + duration_s, [self.core.snapshot()]
        while self.core.deadline() <= end:
            self.now = max(self.now, self.core.deadline())
            probes = self.core.tick(self._answers, self.now)
            self._answers = Probes(self.live_tunnels.intersection(probes.hosts), probes.includes_lan and self.is_lan_up)
            self.history.append(self.core.snapshot())
        self.now = end
        return self.history[-1]


def sets_of(presence: Presence, peer: PeerName) -> str:
    names = ("carrying", "serving", "standby", "retained", "failed")
    return " ".join(name for name in names if peer in getattr(presence, name))


@pytest.mark.parametrize(
    ("announced", "is_alive", "after_s", "state", "sets"),
    [
        (None, True, 2 * limits.HOLD_S, HostState.UP, "carrying serving retained"),
        (HostState.RESTARTING, True, 30, HostState.RESTARTING, "carrying serving retained"),
        (HostState.RESTARTING, True, limits.HOLD_S + 2, HostState.UP, "carrying serving retained"),
        (HostState.STOPPED, True, 2 * limits.HOLD_S, HostState.STOPPED, "carrying standby retained"),
        (None, False, VERDICT_S, HostState.UNREACHABLE, "standby retained"),
        (None, False, 3.5, HostState.UNREACHABLE, "standby retained failed"),
        (None, False, limits.HOLD_S + 1, HostState.UNREACHABLE, "retained failed"),
        (None, False, limits.RETAIN_S + 5, HostState.UNREACHABLE, "failed"),
        (HostState.RESTARTING, False, 11, HostState.RESTARTING, "standby retained"),
        (HostState.RESTARTING, False, limits.HOLD_S + 1, HostState.UNREACHABLE, "retained failed"),
        (HostState.STOPPED, False, 12, HostState.STOPPED, "standby retained failed"),
    ],
)
def test_the_state_of_a_host_without_a_router(
    announced: HostState | None, is_alive: bool, after_s: float, state: HostState, sets: str
) -> None:
    rig = Rig()
    (rig.lose_router if is_alive else rig.lose_host)(H2, announced)
    presence = rig.run(after_s)
    assert (presence.state_of(H2), sets_of(presence, H2), H2 in presence.connected) == (state, sets, False)


def test_a_crash_never_interrupts_a_host_whose_tunnel_answers() -> None:
    rig = Rig()
    rig.lose_router(H2)
    assert rig.run(10).unverified == set()
    assert rig.history[0].unverified == {H2}
    assert all(H2 in presence.serving for presence in rig.history)


def test_a_tunnel_that_has_answered_survives_a_short_gap_but_not_a_long_one() -> None:
    rig = Rig()
    rig.lose_router(H2)
    rig.run(5)
    rig.live_tunnels.clear()
    assert H2 in rig.run(2).serving
    assert H2 not in rig.run(2).serving
    rig.live_tunnels.add(H2)
    assert H2 in rig.run(2).serving


def test_a_host_that_loses_power_during_its_shutdown_fails_as_early_as_any_other() -> None:
    rig = Rig()
    rig.core.record_announcement(H2, HostState.STOPPED, rig.now)
    rig.run(8)
    rig.lose_host(H2)
    assert rig.run(limits.FAIL_AFTER_S - 8).failed == {H2}


def test_a_stall_of_the_local_router_costs_only_one_probe() -> None:
    rig = Rig()
    rig.lose_host(H2)
    rig.core.tick(Probes(), rig.now)
    rig.core.tick(Probes(), rig.now + 30)
    assert H2 in rig.core.snapshot().serving


def test_nothing_is_scheduled_while_all_hosts_are_connected() -> None:
    rig = Rig()
    assert (rig.core.deadline(), rig.core.is_probing, rig.core.snapshot()) == (
        inf,
        False,
        connected_presence(ME, [H2, H3]),
    )


def test_an_announcement_applies_only_to_the_process_that_made_it() -> None:
    rig = Rig()
    rig.core.record_announcement(H2, HostState.STOPPED, rig.now)
    rig.observe(H2, MeshObservation(True, 2, FIRST_BOOT))
    rig.observe(H2, MeshObservation(False, 2, FIRST_BOOT))
    assert rig.run(5).state_of(H2) is HostState.UP


def test_a_router_that_has_just_returned_is_marked_until_it_has_synced() -> None:
    rig = Rig()
    rig.lose_router(H2)
    rig.observe(H2, MeshObservation(True, 2, FIRST_BOOT))
    assert (rig.run(1).reconnected, rig.run(limits.RESYNC_NAMES_S).reconnected) == ({H2}, set())


def test_a_rebooted_host_is_void_until_its_old_entries_are_gone() -> None:
    rig = Rig()
    rig.has_old_entries = True
    rig.observe(H2, MeshObservation(True, 2, Boot(b"second", 2)))
    assert (rig.run(10).state_of(H2), sets_of(rig.history[0], H2)) == (HostState.REBOOTED, "failed")
    rig.has_old_entries = False
    assert H2 in rig.run(limits.PROBE_SLOT_S).serving


def test_a_reboot_under_an_older_release_is_not_attributed_to_the_next_upgrade() -> None:
    rig = Rig()
    rig.observe(H2, MeshObservation(True, 2))
    rig.observe(H2, MeshObservation(True, 3, Boot(b"second", 3)))
    assert rig.core.snapshot().state_of(H2) is HostState.UP


def test_a_removed_host_is_void_although_its_tunnel_answers_until_it_reconnects() -> None:
    rig = Rig()
    rig.lose_router(H2)
    rig.core.set_removed_hosts(frozenset({H2}), rig.now)
    assert (rig.run(5).state_of(H2), sets_of(rig.history[-1], H2)) == (HostState.REMOVED, "failed")
    rig.observe(H2, MeshObservation(True, 2, FIRST_BOOT))
    assert rig.run(1).state_of(H2) is HostState.UP


def test_a_removed_host_stays_removed_when_the_mesh_forgets_it() -> None:
    rig = Rig()
    rig.core.set_removed_hosts(frozenset({H2}), rig.now)
    rig.core.observe({H3: MeshObservation(True, 1, FIRST_BOOT)}, rig.now)
    assert (rig.run(1).state_of(H2), sets_of(rig.history[-1], H2)) == (HostState.REMOVED, "failed")


def test_a_host_is_unknown_until_it_is_connected() -> None:
    rig, new = Rig(), PeerName("02:00:00:00:00:04")
    rig.observe(new, MeshObservation(False, 1))
    assert (sets_of(rig.run(20), new), rig.core.is_probing) == ("", False)


def isolate(rig: Rig) -> None:
    """Cut the host off. The mesh loses its peers as far apart as it can."""
    rig.is_lan_up = False
    rig.lose_host(H2)
    assert not rig.run(3.25).failed
    rig.lose_host(H3)


def test_an_isolated_host_fails_no_peer_however_long_it_waits() -> None:
    rig = Rig()
    isolate(rig)
    assert rig.run(limits.RETAIN_S + 10).is_isolated
    assert all(not presence.failed and presence.retained == {ME, H2, H3} for presence in rig.history)
    assert rig.history[-1].serving == {ME}


def test_peers_get_time_to_return_after_an_isolation() -> None:
    rig = Rig()
    isolate(rig)
    rig.run(limits.HOLD_S)
    rig.is_lan_up = True
    presence = rig.run(limits.RECOVERY_S)
    assert (presence.is_isolated, presence.failed) == (False, set())
    assert rig.run(10).failed == {H2, H3}


def test_the_last_host_on_a_working_lan_fails_its_peers() -> None:
    rig = Rig()
    rig.lose_host(H2)
    rig.lose_host(H3)
    presence = rig.run(4)
    assert (presence.is_isolated, presence.failed, presence.serving) == (False, {H2, H3}, {ME})


def test_an_isolation_revives_no_host_that_was_given_up() -> None:
    rig = Rig()
    rig.lose_host(H2)
    rig.run(limits.RETAIN_S + 5)
    rig.is_lan_up = False
    rig.lose_host(H3)
    assert rig.run(10).retained == {ME, H3}


@pytest.mark.parametrize("is_lan_up", [False, True])
def test_a_router_that_starts_in_isolation_keeps_waiting_for_its_peers(is_lan_up: bool) -> None:
    rig = Rig()
    rig.is_lan_up = is_lan_up
    rig.core = PresenceCore(ME, lambda _peer, _incarnation: False, expects_peers=True)
    rig.core.record_initial_sync(rig.now)
    assert rig.run(2 * limits.HOLD_S).is_starting is not is_lan_up
