"""One host of each partition sends, each fault gives a message, and only a recovery or a removal gives an all-clear."""

import re
from collections.abc import Sequence

import pytest
import trio
from trio.testing import MockClock

from tests.sim.notify import Host, Request, Site
from tests.sim.world import InvariantBroken
from weave.api import codes
from weave.api.monitoring.notify import ReceiverFormat
from weave.features.notify import sender
from weave.features.notify.messages import RATE_LIMIT_NOTICE
from weave.features.notify.survey import Outcome, Survey
from weave.mesh import channels

pytestmark = pytest.mark.slow

MESSAGE_S = 120
RECONNECT_S = 130
HOUR_S = 3600
BROKEN = re.compile(r"BROKEN on (\S+): (the container)?")
ALL_CLEAR = re.compile(r"ok again after [^:]+: (?:the host|(shop-db-1) on) (\S+)")
Subject = tuple[str, str]


@pytest.fixture
async def site(nursery: trio.Nursery) -> Site:
    site = Site(1, 3, nursery)
    await site.start()
    await site.add_receiver()
    return site


def summarise(requests: Sequence[Request]) -> list[tuple[Host, list[str]]]:
    """Return the sender of each request, and the start of each line."""
    return [(request.host, [line.partition(":")[0] for line in request.lines]) for request in requests]


async def test_a_host_that_stays_off_for_an_hour_gives_no_all_clear(site: Site, autojump_clock: MockClock) -> None:
    first, second, last = site.hosts
    last.power_off()
    assert summarise(await site.run(MESSAGE_S)) == [(first, [f"BROKEN on {last.ip}"])]
    assert await site.run(HOUR_S) == []
    assert last.name not in first.core.nicknames(), "the mesh has forgotten the host"
    await last.power_on()
    [all_clear] = await site.run(RECONNECT_S + MESSAGE_S)
    assert re.fullmatch(f"ok again after 6[234] minutes: the host {last.ip}", *all_clear.lines)
    assert second.checked_at == []


async def test_the_next_host_reports_the_death_of_the_sender_and_inherits_its_incidents(
    site: Site, autojump_clock: MockClock
) -> None:
    first, second, last = site.hosts
    last.set_database(has_crashed=True)
    assert summarise(await site.run(MESSAGE_S)) == [(first, [f"BROKEN on {last.ip}"])]
    first.power_off()
    assert summarise(await site.run(MESSAGE_S)) == [(second, [f"BROKEN on {first.ip}"])]
    last.set_database(has_crashed=False)
    assert summarise(await site.run(MESSAGE_S)) == [(second, ["ok again after 4 minutes"])]
    await first.power_on()
    [all_clear] = await site.run(MESSAGE_S)
    assert all_clear.lines == [f"ok again after 4 minutes: the host {first.ip}"]


@pytest.mark.parametrize("offset_s", [0, 15, 30, 44])
async def test_a_fault_without_an_event_is_reported_within_two_minutes_beside_an_open_incident(
    site: Site, autojump_clock: MockClock, offset_s: int
) -> None:
    last = site.hosts[-1]
    last.faults.append(codes.STATE_NOT_STORED.finding(last.finding_host, message="the disk is full"))
    assert len(await site.run(MESSAGE_S + offset_s)) == 1
    last.faults.append(codes.RECONCILE_FAILED.finding(last.finding_host, message="nft has failed"))
    [message] = await site.run(MESSAGE_S)
    assert ["nft has failed" in line for line in message.lines] == [True]
    last.faults.pop()
    [all_clear] = await site.run(MESSAGE_S)
    assert [line.partition(": ")[2] for line in all_clear.lines] == [f"reconcile-failed on {last.ip}"]


async def test_restarts_and_a_short_crash_give_no_message(site: Site, autojump_clock: MockClock) -> None:
    for host in site.hosts:
        host.power_off()
        await site.run(30)
        await host.power_on()
        host.set_database(has_crashed=True)
        await site.run(40)
        host.set_database(has_crashed=False)
    await site.run(2 * MESSAGE_S)
    assert site.requests == []


async def test_the_sender_checks_after_a_change_and_then_every_45_seconds(
    site: Site, autojump_clock: MockClock
) -> None:
    await site.add_receiver("monitor", ReceiverFormat.HEARTBEAT)
    await site.run(120)
    changed_at = site.world.now
    site.hosts[1].set_database(has_crashed=False)
    heartbeats = await site.run(150)
    rounds = [checked_at - changed_at for checked_at in site.hosts[0].checked_at if checked_at > changed_at]
    assert rounds == pytest.approx([5, 50, 95, 140], abs=1.5)
    assert [(request.receiver, request.lines) for request in heartbeats] == [("monitor", [])] * 4


@pytest.mark.parametrize("fault", [{"has_uplink": False}, {"has_broken_check": True}], ids=["delivery", "check"])
async def test_a_sender_that_fails_yields_and_has_a_finding(
    site: Site, autojump_clock: MockClock, fault: dict[str, bool]
) -> None:
    first, second, last = site.hosts
    vars(first).update(fault)
    last.set_database(has_crashed=True)
    assert summarise(await site.run(2 * MESSAGE_S)) == [(second, [f"BROKEN on {last.ip}"])]
    assert [warning.code for warning in first.registry.components[-1].warnings()] == ["notification-failed"]
    assert last.notify.report(includes_urls=False)["Receivers"][0]["Failing"] == [first.ip]
    first.has_broken_check = False
    await site.run(sender.PENALTY_S)
    assert last.notify.report(includes_urls=False)["Receivers"][0]["Failing"] == []


async def test_a_failed_delivery_does_not_restart_the_hold_time(site: Site, autojump_clock: MockClock) -> None:
    first, second, last = site.hosts
    first.has_uplink = False
    last.set_database(has_crashed=True)
    [message] = await site.run(MESSAGE_S)
    assert message.host is second
    assert message.at - site.failed_at[0] < sender.MIN_INTERVAL_S


async def test_the_rate_limit_outlasts_the_sender_and_loses_no_lasting_fault(
    site: Site, autojump_clock: MockClock
) -> None:
    first, _, last = site.hosts
    for step in range(11):
        last.set_database(has_crashed=step % 2 == 0)
        await site.run(80)
    first.power_off()
    await site.run(HOUR_S - 11 * 80)
    assert [request.lines[1:] for request in site.requests] == [[]] * 9 + [[RATE_LIMIT_NOTICE]]
    [delayed] = await site.run(MESSAGE_S)
    assert delayed.at - site.requests[0].at >= HOUR_S - 1
    assert {*summarise([delayed])[0][1]} >= {f"BROKEN on {first.ip}", f"BROKEN on {last.ip}"}


async def test_a_pause_delays_the_faults_that_outlast_it(site: Site, autojump_clock: MockClock) -> None:
    first, second, last = site.hosts
    await last.notify.pause(400)
    for host in (second, last):
        host.set_database(has_crashed=True)
    await site.run(200)
    second.set_database(has_crashed=False)
    assert await site.run(199) == site.requests == []
    assert summarise(await site.run(10)) == [(first, [f"BROKEN on {last.ip}"])]


async def test_a_drained_host_gives_no_message_until_it_has_returned(site: Site, autojump_clock: MockClock) -> None:
    first, _, last = site.hosts
    last.is_drained = True
    last.power_off()
    await site.run(10)
    last.is_drained = False  # as when the mesh forgets the host
    assert await site.run(400) == []
    await last.power_on()
    await site.run(10)
    last.power_off()
    assert summarise(await site.run(MESSAGE_S)) == [(first, [f"BROKEN on {last.ip}"])]


async def test_the_removal_of_a_host_ends_its_incidents(site: Site, autojump_clock: MockClock) -> None:
    _, second, last = site.hosts
    last.set_database(has_crashed=True)
    await site.run(MESSAGE_S)
    last.power_off()
    await site.run(MESSAGE_S)
    second.remove_peer(last.name)
    [message] = await site.run(MESSAGE_S)
    assert message.lines == [
        f"stopped or removed after 4 minutes: shop-db-1 on {last.ip}",
        f"stopped or removed after 2 minutes: the host {last.ip}",
    ]


async def test_the_removal_of_the_last_receiver_leaves_no_entry_and_no_round(
    site: Site, autojump_clock: MockClock
) -> None:
    first, second, last = site.hosts
    last.set_database(has_crashed=True)
    await site.run(MESSAGE_S)
    await last.notify.pause(60)
    await site.run(2)
    await second.notify.remove("phone")
    await site.run(2)
    first.checked_at.clear()
    await site.run(400)
    assert first.checked_at == []
    for host in site.hosts:
        assert not [*dict(host.core._gossip.channels())[channels.NOTIFY].live_entries_as_changes()]


# --- random faults ---------------------------------------------------------------------------------------------------


class RandomFaults:
    """Applies one fault at a time, and compares the messages with what is true."""

    def __init__(self, site: Site) -> None:
        self.site, self.rng = site, site.world.rng("faults")
        self.groups = [site.hosts]
        self.open: set[Subject] = set()
        """What a reader of all messages believes to be broken."""

    def list_partitions(self) -> list[list[Host]]:
        return [up for group in self.groups if (up := [host for host in group if host.is_up])]

    def list_faults(self, partition: Sequence[Host]) -> set[Subject]:
        lost = {("host", host.ip) for host in self.site.hosts if host not in partition}
        return lost | {("database", host.ip) for host in partition if host.has_crashed_database}

    async def apply(self, event: str) -> None:
        site, victim = self.site, self.rng.choice(self.site.hosts)
        if event == "power" and not victim.is_up:
            await victim.power_on()
        elif event == "power" and len(site.running) > 1:
            victim.power_off()
        elif event == "database":
            victim.set_database(has_crashed=not victim.has_crashed_database)
        elif event in ("partition", "heal"):
            group = self.rng.sample(site.hosts, self.rng.choice([1, 2]) if event == "partition" else 0)
            self.groups = [[host for host in site.hosts if (host in group) == side] for side in (True, False)]
            site.network.heal()
            site.network.partition(*([host.ip for host in group] for group in self.groups))

    async def settle(self) -> None:
        """Run until each partition has had time for its messages, and check them."""
        requests = await self.site.run(RECONNECT_S + 2 * MESSAGE_S)
        for partition in self.list_partitions():
            self._check_election(partition)
            self._check_incidents(partition)
        for request in requests:
            self._read_message(request)
        faults = {fault for partition in self.list_partitions() for fault in self.list_faults(partition)}
        if unreported := faults - self.reported:
            raise InvariantBroken(f"no message about {unreported}")
        if repeated := await self.site.run(sender.MAX_BACKOFF_S):
            raise InvariantBroken(f"a message without a change: {repeated}")

    @property
    def reported(self) -> set[Subject]:
        matches = (BROKEN.match(line) for request in self.site.requests for line in request.lines)
        return {("database" if match[2] else "host", match[1]) for match in matches if match}

    def _check_election(self, partition: Sequence[Host]) -> None:
        senders = {host.notify.report(includes_urls=False)["Receivers"][0]["Sender"] for host in partition}
        if senders != {partition[0].ip}:
            raise InvariantBroken(f"the partition of {partition[0].ip} has the senders {senders}")

    def _check_incidents(self, partition: Sequence[Host]) -> None:
        """Check that each fault has an incident, and that nothing has one that the partition can see to be well."""
        [row] = partition[-1].notify.report(includes_urls=False)["Receivers"]
        incidents = {
            ("host" if name.startswith("the host") else "database", name.split()[-1]) for name in row["Incidents"]
        }
        hidden = {("database", host.ip) for host in self.site.hosts if host not in partition}
        if incidents - hidden != self.list_faults(partition):
            raise InvariantBroken(f"the partition of {partition[0].ip} has the incidents {incidents}")

    def _read_message(self, request: Request) -> None:
        [partition] = [partition for partition in self.list_partitions() if request.host in partition]
        well = {(kind, host.ip) for host in partition for kind in ("host", "database")} - self.list_faults(partition)
        for line in request.lines:
            if match := ALL_CLEAR.match(line):
                subject = "database" if match[1] else "host", match[2]
                if subject not in well or subject not in self.reported:
                    raise InvariantBroken(f"a false all-clear: {line}")
                self.open.discard(subject)
            elif match := BROKEN.match(line):
                self.open.add(("database" if match[2] else "host", match[1]))


async def suffer_random_faults(seed: int, nursery: trio.Nursery) -> None:
    site = Site(seed, 4, nursery)
    await site.start()
    await site.add_receiver()
    faults = RandomFaults(site)
    for event in ("database", "partition", *faults.rng.choices(["power", "database", "partition", "heal"], k=2)):
        await faults.apply(event)
        await faults.settle()
    await faults.apply("heal")
    for host in site.hosts:
        host.set_database(has_crashed=False)
        if not host.is_up:
            await host.power_on()
    await faults.settle()
    if faults.open:
        raise InvariantBroken(f"no all-clear for {faults.open}")


@pytest.mark.parametrize("seed", [1, 2, *(pytest.param(seed, marks=pytest.mark.exhaustive) for seed in range(3, 13))])
async def test_random_faults_and_partitions(nursery: trio.Nursery, autojump_clock: MockClock, seed: int) -> None:
    await suffer_random_faults(seed, nursery)


async def test_an_all_clear_without_evidence_is_found(
    nursery: trio.Nursery, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        Survey, "outcome_of", lambda survey, incident: None if incident.subject in survey.failing else Outcome.RECOVERED
    )
    with pytest.raises(InvariantBroken, match="false all-clear"):
        await suffer_random_faults(1, nursery)
