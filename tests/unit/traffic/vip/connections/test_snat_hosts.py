"""Masqueraded connections that have moved to this host, when their SNAT host goes away."""

import pytest
import trio

from tests.unit.controllers.presence.fakes import ScriptedPresence
from tests.unit.traffic.vip.connections.test_nat_entries import HOST, TCP
from weave.controllers.presence.limits import FAIL_AFTER_S, RETAIN_S
from weave.hooks import Hook
from weave.model.names import PeerName
from weave.system.checksum import checksum
from weave.traffic.vip.connections import conntrack
from weave.traffic.vip.connections.nat_entries import encode_out_of_window_ack
from weave.traffic.vip.connections.snat_hosts import RETRY_S, SnatHostMonitor

ME, SNAT_HOST = PeerName("02:00:00:00:00:01"), PeerName("02:00:00:00:00:02")
FIRST = TCP._replace(client_port=1, snat_address=HOST)
SECOND = FIRST._replace(client_port=2)


class Owner:
    """The VIP's new owner with its conntrack table, and the table of the SNAT host."""

    def __init__(self):
        self.entries = {FIRST, SECOND}
        self.entries_of_snat_host = {FIRST, SECOND}
        self.presence = ScriptedPresence(ME)
        self.on_masqueraded_connections_imported = Hook()
        self.monitor = SnatHostMonitor(self.presence, self, lambda: {HOST: SNAT_HOST}, self._run)

    async def find_closed_connections(self, _peer, entries):
        return None if self.entries_of_snat_host is None else [*{*entries} - self.entries_of_snat_host]

    async def _run(self, function, *args):
        await trio.lowlevel.checkpoint()
        if function is conntrack.reset_connections:
            self.entries.difference_update(*args)
        return [*self.entries]


@pytest.fixture
async def owner(nursery):
    host = Owner()
    for task in (host.presence.run, *host.monitor.component.tasks):
        await nursery.start(task)
    host.presence.reach(SNAT_HOST)
    host.on_masqueraded_connections_imported()
    await trio.sleep(1)
    return host


async def test_connections_continue_while_a_host_without_a_router_forwards_them(owner, autojump_clock):
    owner.presence.prober.live_tunnels.add(SNAT_HOST)
    owner.presence.reach()
    await trio.sleep(2 * RETAIN_S)
    owner.presence.reach(SNAT_HOST)
    await trio.sleep(1)
    assert owner.entries == {FIRST, SECOND}


async def test_a_host_without_power_loses_all_connections(owner, autojump_clock):
    owner.presence.reach()
    await trio.sleep(FAIL_AFTER_S)
    assert not owner.entries


async def test_an_isolated_owner_resets_nothing(owner, autojump_clock):
    owner.presence.prober.is_lan_up = False
    owner.presence.reach()
    await trio.sleep(2 * RETAIN_S)
    assert owner.entries == {FIRST, SECOND}


async def test_a_host_that_returns_is_asked_until_it_says_which_connections_it_has(owner, autojump_clock):
    owner.entries_of_snat_host = None
    owner.presence.reach()
    owner.presence.reach(SNAT_HOST)
    await trio.sleep(1)
    assert owner.entries == {FIRST, SECOND}
    owner.entries_of_snat_host = {SECOND}
    await trio.sleep(RETRY_S)
    assert owner.entries == {SECOND}


def test_the_out_of_window_ack_comes_from_the_vip_and_has_a_valid_checksum():
    packet = encode_out_of_window_ack(FIRST)
    assert packet[12:20] == FIRST.original_destination.packed + FIRST.client_address.packed
    assert checksum(packet[12:20] + bytes([0, 6, 0, 20]) + packet[20:]) == 0
