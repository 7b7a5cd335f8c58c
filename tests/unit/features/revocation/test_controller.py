"""Revocations among real mesh services on loopback."""

import hashlib
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from itertools import combinations
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from store.memory import MemoryStore
from tests.unit.codes.assertions import assert_replayed
from tests.unit.mesh.loopback import address_of, connected_to, make_service, until
from weave.api.diagnosis.severity import WARNING
from weave.api.errors import Conflict, NotFound
from weave.api.revocation import render_revocation
from weave.controllers.component import ComponentRegistry
from weave.controllers.disk import WriteErrorTrackingStore
from weave.errors import LocalError
from weave.features.revocation import controller, previous_password
from weave.features.revocation.controller import (
    PENDING_KEY,
    RECORD_KEY,
    TABLE,
    KnownHostLookups,
    RevocationController,
    TunnelRevocationCallbacks,
)
from weave.features.revocation.gate import RevocationAdmissionPolicy
from weave.install.joining import _request_settings
from weave.mesh.handshake.reasons import RefusalReason
from weave.mesh.inter_cluster import InterClusterService
from weave.mesh.keys.identity import Identity
from weave.mesh.keys.invitations import JOINING_PEER, JoinSettings
from weave.model.names import PeerName

OLD = "old"
PREVIOUS = "previous"


def stretch(password: str) -> bytes:
    return hashlib.sha256(password.encode()).digest()


@pytest.fixture(autouse=True)
def _fast(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(controller, "password_to_psk", stretch)
    monkeypatch.setattr(previous_password, "DEBOUNCE_S", 0.01)
    monkeypatch.setattr("weave.mesh.limits.LINKS_INTERVAL_S", 0.02)
    monkeypatch.setattr("weave.mesh.limits.GRAPH_INTERVAL_S", 0.02)
    monkeypatch.setattr("weave.mesh.limits.DISCOVERY_INTERVAL_S", 1e6)  # the tests choose the topology


class Host:
    """A mesh service with revocations. A new object with the `previous` host's state is a restart."""

    def __init__(
        self,
        nickname: str,
        password: str = OLD,
        previous: Host | None = None,
        *,
        has_clusters: bool = False,
        accepts: tuple[str, ...] = (),
        is_joining: bool = False,
        password_file: Path | None = None,
    ) -> None:
        self.seed = secrets.token_bytes(32) if previous is None else previous.seed
        self.store = MemoryStore() if previous is None else previous.store
        self.name = Identity.from_seed(self.seed).name
        self.offline: dict[PeerName, str] = {}
        gate = RevocationAdmissionPolicy(
            self.name, [password, *accepts], tuple(map(stretch, (password, *accepts))), (PREVIOUS,)
        )
        registry = ComponentRegistry()
        self.mesh = make_service(
            nickname, seed=self.seed, gate=gate, refusal_reason=registry.peer_refusal_reason.first_result
        )
        self.meshes = [self.mesh]
        if has_clusters:
            self.meshes.append(InterClusterService(self.mesh, make_service(nickname, seed=self.seed).core))
        self.tunnel_psks: tuple[bytes, ...] = ()
        self.removals = 0
        self.revocations = RevocationController(
            self.name,
            gate,
            self.meshes,
            WriteErrorTrackingStore(self.store),
            TunnelRevocationCallbacks(self._set_psks, self._remove_unknown),
            hosts=KnownHostLookups(lambda: self.offline, is_local_cluster_unjoined=lambda: is_joining),
            password_file=password_file,
        )
        registry.add(self.revocations.admission_component)
        registry.add(self.revocations.component)
        self.mesh.on_peers_changed.subscribe(lambda: registry.on_peers_changed(self.mesh.core.reachable_peers()))

    def _set_psks(self, psks: tuple[bytes, ...]) -> None:
        self.tunnel_psks = psks

    async def _remove_unknown(self) -> None:
        self.removals += 1

    @property
    def password(self) -> str:
        return self.revocations.accepted_passwords[0]

    def dial(self, *others: Host) -> None:
        self.mesh.connect([address_of(other.mesh) for other in others])

    def known(self) -> str:
        return "".join(sorted(self.mesh.core.nicknames().values()))

    async def refused(self, reason: RefusalReason) -> None:
        await until(lambda: self.mesh.handshake_failure_counts[reason.name.lower()])
        assert connected_to(self.mesh) == set()


@asynccontextmanager
async def running(*hosts: Host) -> AsyncIterator[None]:
    async with trio.open_nursery() as nursery:
        for host in hosts:
            await host.revocations.admission_component.restore_state()
            for task in (*(mesh.run for mesh in reversed(host.meshes)), *host.revocations.component.tasks):
                await nursery.start(task)
        yield
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def network(*links: tuple[Host, Host]) -> AsyncIterator[None]:
    """Run the hosts of these links; wait until every host knows every peer and every link."""
    hosts = list(dict.fromkeys(host for link in links for host in link))

    def is_complete(host: Host) -> bool:
        peers = [peer for peer in host.mesh.core.peers() if peer.reachable and peer.uid]
        return (len(peers), sum(link.established for peer in peers for link in peer.links)) == (
            len(hosts),
            2 * len(links),
        )

    async with running(*hosts):
        for initiator, responder in links:
            initiator.dial(responder)
        await until(lambda: all(map(is_complete, hosts)))
        yield


def nicknames(report, key: str) -> str:
    return "".join(host["NickName"] for host in report[key])


async def test_the_password_reaches_all_hosts_except_the_revoked_relay_and_the_hosts_behind_it() -> None:
    a, b, c, x, y = map(Host, "abcxy")
    async with network((b, a), (c, b), (x, a), (x, c), (y, x)):
        b.mesh.invitations.add_token("t" * 32, trio.current_time())
        connections = [view.connection_id for view in b.mesh.core.connections()]
        report = await a.revocations.revoke({a.revocations.resolve_peer("x")})
        assert [nicknames(report, key) for key in report] == ["x", "abc", "y", "", "", "", "", ""]
        assert [await b.revocations.is_password_revoked(word) for word in (OLD, a.password)] == [True, False]
        assert a.password == b.password == c.password != OLD == x.password == y.password
        assert (a.known(), b.known(), c.known()) == ("abc", "abc", "abc")
        assert (c.tunnel_psks, c.removals) == ((stretch(a.password),), 1)
        assert b.mesh.invitations.valid_psks(trio.current_time()) == ()
        assert [view.connection_id for view in b.mesh.core.connections()] == connections


async def test_after_a_restart_with_the_old_password_only_the_new_password_admits_a_host() -> None:
    a, x = map(Host, "ax")
    async with network((x, a)):
        await a.revocations.revoke({x.name})
    restarted, new_identity, invited = Host("a", previous=a), Host("y"), Host("z", a.password)
    revoked = Host("x", a.password, previous=x)
    async with running(restarted, new_identity, invited, revoked):
        for host in (new_identity, invited, revoked):
            host.dial(restarted)
        await new_identity.refused(RefusalReason.PASSWORD_REPLACED)
        await revoked.refused(RefusalReason.REVOKED_HERE)
        await until(lambda: restarted.mesh.handshake_failure_counts["revoked"])
        await until(lambda: restarted.known() == "az" and invited.removals)
        assert (restarted.tunnel_psks, restarted.removals) == ((stretch(a.password),), 0)


async def test_a_revoked_host_cannot_redeem_a_token_until_it_has_a_new_identity() -> None:
    a, x = map(Host, "ax")
    a.mesh.join_settings_hook.subscribe(lambda: JoinSettings(a.password, (), {}).encode())
    token = "t" * 32
    async with network((x, a)):
        await a.revocations.revoke({x.name})
        a.mesh.invitations.add_token(token, trio.current_time())
        with pytest.raises(LocalError, match="this host was revoked; to join it as a new host"):
            await _request_settings(address_of(a.mesh), token, {JOINING_PEER: x.name})
        assert (
            await _request_settings(address_of(a.mesh), token, {JOINING_PEER: Host("x").name})
        ).password == a.password


@pytest.mark.parametrize("dials", ["updated", "interrupted"])
async def test_a_host_that_crashed_before_storing_the_record_catches_up(dials: str) -> None:
    a, b, x = map(Host, "abx")
    async with network((b, a), (x, a)):
        await a.revocations.revoke({x.name})
    b.store = MemoryStore()
    a, b, y = Host("a", previous=a), Host("b", previous=b), Host("y")
    async with running(a), network((y, b)):  # a second identity uses the time in which b has the old password
        a.dial(b) if dials == "updated" else b.dial(a)
        await until(lambda: a.known() == b.known() == "ab")
        assert a.password == b.password != OLD == y.password


async def test_gossip_of_a_member_without_the_new_password_is_dropped() -> None:
    a, b, x = map(Host, "abx")
    async with network((b, a), (x, a)):
        await a.revocations.revoke({x.name})
    a, deaf, y = Host("a", previous=a), make_service("b", psk=stretch(OLD), seed=b.seed), Host("y")
    async with running(a, y), trio.open_nursery() as nursery:
        await nursery.start(deaf.run)  # a member that ignores the record
        deaf.connect([address_of(a.mesh), address_of(y.mesh)])
        await until(lambda: connected_to(deaf) == {"a", "y"} and a.revocations.component.rejected_message_counts())
        assert [peer.nickname for peer in a.mesh.core.peers() if peer.uid] == ["a"]
        nursery.cancel_scope.cancel()


async def concurrently(monkeypatch: pytest.MonkeyPatch, *calls: Callable[[], Awaitable[object]]) -> list[str]:
    """Start revocations so that no record is sent before all are issued; return the passwords that they generate."""
    generated: list[str] = []

    async def new_secret() -> controller.PasswordAndPsk:
        generated.append(secrets.token_hex(8))
        return controller.PasswordAndPsk(generated[-1], stretch(generated[-1]))

    monkeypatch.setattr(controller, "_new_secret", new_secret)
    monkeypatch.setattr(controller, "CONFIRM_S", 0.0)
    async with trio.open_nursery() as nursery:
        for call in calls:
            nursery.start_soon(call)
    return generated[: len(calls)]


async def test_concurrent_revocations_end_with_a_password_that_neither_revoked_host_has(monkeypatch) -> None:
    a, b, c, x, y = hosts = list(map(Host, "abcxy"))
    async with network(*combinations(hosts, 2)):
        issued = await concurrently(
            monkeypatch, lambda: a.revocations.revoke({x.name}), lambda: b.revocations.revoke({y.name})
        )
        await until(lambda: a.password == b.password == c.password not in (OLD, *issued))
        assert a.password not in (x.password, y.password)
        assert (a.known(), b.known(), c.known()) == ("abc", "abc", "abc")


async def test_keep_excludes_a_host_that_joined_after_the_dry_run() -> None:
    a, b, x, y = map(Host, "abxy")
    async with network((b, a), (x, a), (y, a)):
        assert nicknames(a.revocations.plan_revocation({x.name}), "Remaining") == "aby"
        assert "not listed in --keep" in render_revocation(a.revocations.plan_revocation({x.name}, {b.name}))
        assert a.password == OLD
        await a.revocations.revoke({x.name}, keep={b.name})
        assert (b.password, y.password) == (a.password, OLD)


async def test_a_host_that_cannot_store_the_record_applies_it_but_does_not_confirm(monkeypatch) -> None:
    monkeypatch.setattr(controller, "CONFIRM_S", 0.3)
    a, b, x = map(Host, "abx")
    async with network((b, a), (x, b), (x, a)):
        b.store.fail("disk full")
        report = await a.revocations.revoke({x.name})
        await until(lambda: b.removals)
        assert "b" in nicknames(report, "Unconfirmed")
        assert (b.password, b.known()) == (a.password, "ab")


async def test_a_router_that_crashed_before_removing_tunnels_removes_them_at_start() -> None:
    a, x = map(Host, "ax")
    async with network((x, a)):
        await a.revocations.revoke({x.name})
    await a.store.commit([controller.Put(TABLE, PENDING_KEY, b"")])
    async with running(a := Host("a", previous=a)):
        assert (a.removals, list(await a.store.read(TABLE))) == (1, [RECORD_KEY])


async def test_impossible_revocations_are_refused() -> None:
    a = Host("a")
    with pytest.raises(Conflict, match="cannot revoke itself"):
        await a.revocations.revoke({a.name})
    with pytest.raises(NotFound, match="there is no host b"):
        a.revocations.resolve_peer("b")


async def test_without_a_revocation_nothing_is_stored_or_changed() -> None:
    a, b = map(Host, "ab")
    async with network((b, a)):
        assert (await a.store.read(TABLE), a.removals, a.tunnel_psks, a.mesh.admission_policy.hello_features()) == (
            {},
            0,
            (),
            {},
        )


async def test_a_router_that_only_another_cluster_knows_blocks_a_revocation() -> None:
    a, b, older = Host("a", has_clusters=True), Host("b", has_clusters=True), make_service("older", psk=stretch(OLD))
    async with running(a, b), trio.open_nursery() as nursery:
        await nursery.start(older.run)
        older.connect([address_of(b.mesh)])
        a.meshes[1].connect([address_of(b.mesh)])
        await until(
            lambda: any(
                peer.reachable and peer.features.get(controller.HIDDEN_PEER) for peer in a.meshes[1].core.peers()
            )
        )
        with pytest.raises(Conflict, match=r"older \(.*\) in the cluster of b cannot receive a new password"):
            a.revocations.plan_revocation(())
        assert nicknames(a.revocations.plan_revocation({b.name}), "Remaining") == "a"
        nursery.cancel_scope.cancel()


async def revoked_network() -> Host:
    """Return a restarted host that has revoked its only peer."""
    a, x = map(Host, "ax")
    async with network((x, a)):
        await a.revocations.revoke({x.name})
    return Host("a", a.password, previous=a)


async def test_a_host_that_was_offline_stops_accepting_its_other_passwords_when_it_adopts_the_record() -> None:
    a = await revoked_network()
    b = Host("b", a.password, accepts=(PREVIOUS,))
    async with network((b, a)):
        await until(lambda: b.removals)
        assert b.tunnel_psks == (stretch(a.password),)
    b = Host("b", a.password, previous=b, accepts=(PREVIOUS,))
    async with running(b, stolen := Host("y", PREVIOUS, accepts=(OLD,))):
        stolen.dial(b)
        await stolen.refused(RefusalReason.WRONG_PASSWORD)


async def test_a_joining_cluster_stays_connected_but_its_previous_password_does_not_obtain_the_record() -> None:
    a = await revoked_network()
    b, c = Host("b", a.password, accepts=(PREVIOUS,), is_joining=True), Host("c", PREVIOUS)
    async with network((b, a), (c, b)):
        await until(lambda: b.removals)
        assert (b.revocations.accepted_passwords, await c.store.read(TABLE)) == ((a.password, PREVIOUS), {})


@pytest.mark.parametrize("dials", ["switched", "waiting"])
async def test_either_host_can_dial_while_only_one_has_switched_passwords(dials: str) -> None:
    a, b = Host("a", accepts=(PREVIOUS,)), Host("b", PREVIOUS)
    async with network((a, b) if dials == "switched" else (b, a)):
        assert not a.mesh.handshake_failure_counts


async def test_an_accepted_password_that_is_not_a_previous_password_is_not_dialled_with() -> None:
    a, b = Host("a", accepts=("next",)), Host("b", "next")
    async with running(a, b):
        a.dial(b)
        await a.refused(RefusalReason.WRONG_PASSWORD)


@pytest.mark.parametrize("end", ["revoked", "expired"])
async def test_a_previous_password_is_not_dialled_with_after_its_end(end: str) -> None:
    a, x, y = Host("a", accepts=(PREVIOUS,)), Host("x", PREVIOUS), Host("y", PREVIOUS)
    async with running(a, y):
        if end == "revoked":
            await a.revocations.revoke({x.name})
        else:
            a.mesh.admission_policy.expire_passwords([stretch(PREVIOUS)])
        a.dial(y)
        await a.refused(RefusalReason.WRONG_PASSWORD)
        assert stretch(PREVIOUS) not in a.tunnel_psks
        hello = SimpleNamespace(identity=Identity.from_seed(y.seed).public, features={})
        assert a.mesh._select_psk(stretch(PREVIOUS), hello) == stretch(a.password)  # a dial that began earlier


async def test_only_the_previous_password_expires_and_only_when_all_known_hosts_have_switched(monkeypatch) -> None:
    monkeypatch.setattr(previous_password, "START_DELAY_S", 0.0)
    a, b = Host("a", accepts=(PREVIOUS, "next")), Host("b", PREVIOUS)
    a.offline[b.name] = "b"
    async with running(a):
        async with running(b):
            b.dial(a)
            await until(
                lambda: (
                    all(previous_password.PASSWORD_TAG in peer.features for peer in a.mesh.core.peers())
                    and a.known() == "ab"
                )
            )
            await a.revocations._previous_password_controller.reconciler.reconcile_now()
        assert PREVIOUS in a.revocations.accepted_passwords
        async with running(b := Host("b")):
            a.offline = {b.name: "b"}
            a.mesh.evict_non_members(lambda _peer, _identity: False, "replaced")
            b.dial(a)
            await until(lambda: a.revocations._stored_expired_psks)
    async with running(a := Host("a", previous=a, accepts=(PREVIOUS, "next"))):
        assert (a.revocations.accepted_passwords, a.tunnel_psks) == ((OLD, "next"), (stretch(OLD), stretch("next")))


@asynccontextmanager
async def partitioned(a: Host, b: Host, x: Host) -> AsyncIterator[None]:
    """Run three hosts that know each other, and then lose their connections."""
    async with network((b, a), (x, a)):
        for host in (b, x):
            host.mesh.connect([], replace=True)
            host.mesh.disconnect(a.name, "partition")
        await until(lambda: len(a.mesh.core.reachable_peers()) == len(b.mesh.core.reachable_peers()) == 1)
        yield


async def test_revocations_on_both_sides_of_a_partition_are_merged_when_it_heals() -> None:
    a, b, x = map(Host, "abx")
    async with partitioned(a, b, x):
        assert nicknames(await a.revocations.revoke({x.name}), "Unreachable") == "b"
        await b.revocations.revoke({x.name})
        issued = (OLD, a.password, b.password)
        b.dial(a)
        await until(lambda: a.password == b.password not in issued and a.known() == b.known() == "ab")


async def test_an_unreachable_host_without_a_revocation_of_its_own_is_refused() -> None:
    a, b, x = map(Host, "abx")
    async with partitioned(a, b, x):
        await a.revocations.revoke({x.name})
        b.dial(a)
        await b.refused(RefusalReason.PASSWORD_REPLACED)


async def test_a_revoked_host_gains_nothing_by_a_revocation_through_an_offline_host(monkeypatch) -> None:
    a, b, x = map(Host, "abx")
    async with partitioned(a, b, x):
        await a.revocations.revoke({x.name})
        x.dial(b)
        await until(lambda: b.name in x.revocations._peers_remaining_after_revocation((), None))
        monkeypatch.setattr(controller, "CONFIRM_S", 0.0)
        await x.revocations.revoke({Host("z").name})
        await until(lambda: b.password == x.password)
        b.dial(a)
        await until(lambda: a.password == b.password and a.known() == b.known() == "ab")
        assert stretch(a.password) not in x.mesh.admission_policy.psks()
        assert x.name in b.revocations.revoked_peer_names


async def test_a_revoked_host_cannot_retire_the_new_password_of_a_host_that_still_accepts_the_old() -> None:
    a, x = map(Host, "ax")
    async with network((x, a)):
        await a.revocations.revoke({x.name})
    b, x = Host("b", a.password, accepts=(OLD,)), Host("x", previous=x)
    async with network((x, b)):
        await until(lambda: all(previous_password.PASSWORD_TAG in peer.features for peer in x.mesh.core.peers()))
        with pytest.raises(Conflict, match="b has switched to a password that this host does not have"):
            x.revocations.plan_revocation(())
        gate = x.mesh.admission_policy  # a modified router omits that check
        members = x.revocations._peer_identities({x.name, b.name})
        gate.apply_revocation_record(
            gate.keyring.revoke((), members, controller.PasswordAndPsk("own", stretch("own")), b"1" * 16)
        )
        await until(lambda: b.revocations.component.rejected_message_counts() or b.removals)
        assert b.password == a.password


async def test_a_replaced_password_is_reported_until_the_router_starts_with_the_new_password() -> None:
    a, x = map(Host, "ax")
    async with network((x, a)):
        assert not a.revocations.component.check.findings()
        await a.revocations.revoke({x.name})
        assert_replayed("password-outdated", WARNING, a.revocations.component.check.findings())
    for password, is_reported in ((OLD, True), (a.password, False)):
        restarted = Host("a", password, a).revocations
        await restarted.admission_component.restore_state()
        assert bool(restarted.component.check.findings()) is is_reported


async def test_a_rotation_keeps_all_hosts_and_their_connections() -> None:
    a, b, c = map(Host, "abc")
    async with network((b, a), (c, b)):
        connections = [view.connection_id for view in b.mesh.core.connections()]
        report = await a.revocations.revoke(())
        assert [nicknames(report, key) for key in ("Revoked", "Remaining", "Unconfirmed")] == ["", "abc", ""]
        assert a.password == b.password == c.password != OLD
        assert [view.connection_id for view in b.mesh.core.connections()] == connections


@asynccontextmanager
async def after_departure(staying: Host, leaving: Host) -> AsyncIterator[None]:
    """Run a host that knows another host, which is off."""
    async with running(staying):
        async with running(leaving):
            leaving.dial(staying)
            await until(lambda: len(staying.known()) == 2)
        await until(lambda: not any(peer.reachable and not peer.is_self for peer in staying.mesh.core.peers()))
        yield


@pytest.mark.parametrize("rotations", [1, 2])
@pytest.mark.parametrize("dials", ["rotated", "returning"])
async def test_a_host_that_was_off_gets_the_rotated_password_on_its_return(dials: str, rotations: int) -> None:
    a, b = map(Host, "ab")
    async with after_departure(a, b):
        for _ in range(rotations):
            report = await a.revocations.revoke(())
        assert (nicknames(report, "Awaited"), report["Offline"]) == ("b", [])
        assert "gets the new password on its return" in render_revocation(report)
        b, unknown = Host("b", previous=b), Host("y")
        async with running(b, unknown):
            a.dial(b) if dials == "rotated" else b.dial(a)
            unknown.dial(a)
            await until(lambda: b.password == a.password != OLD)
            await unknown.refused(RefusalReason.PASSWORD_REPLACED)


async def test_a_rotation_refuses_a_host_that_is_off_and_not_kept() -> None:
    a, b = map(Host, "ab")
    async with after_departure(a, b):
        report = await a.revocations.revoke((), keep={a.name})
        assert (report["Awaited"], nicknames(report, "Excluded")) == ([], "b")
        async with running(b := Host("b", previous=b)):
            b.dial(a)
            await b.refused(RefusalReason.PASSWORD_REPLACED)


async def test_each_rotation_rewrites_the_password_file_behind_its_link(tmp_path: Path) -> None:
    (file := tmp_path / "file").write_text(f"{OLD}\r\n# a comment\r\n", encoding="utf-16")
    file.chmod(0o400)
    (link := tmp_path / "link").symlink_to(file)
    async with running(a := Host("a", password_file=link)):
        for _ in range(2):
            await a.revocations.revoke(())
            assert (file.read_text(), file.stat().st_mode & 0o777) == (f"{a.password}\n# a comment\n", 0o400)
            assert not a.revocations.component.check.findings()


@pytest.mark.parametrize("content", [None, "edited\n"])
async def test_the_warning_stays_if_the_password_file_is_gone_or_edited(tmp_path: Path, content: str | None) -> None:
    file = tmp_path / "password"
    if content is not None:
        file.write_text(content)
    async with running(a := Host("a", password_file=file)):
        assert not (await a.revocations.revoke(()))["Unconfirmed"]
        assert [finding.code for finding in a.revocations.component.check.findings()] == ["password-outdated"]
    assert (file.read_text() if file.exists() else None) == content
