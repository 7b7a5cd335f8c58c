"""`weave revoke`, `weave password` and `weave invitations`."""

import json
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from tests.unit.api.fake import ME, YOU, FakeControl, FakeRevocations
from tests.unit.cli.conftest import Run
from weave.cli.app import weave
from weave.cli.host import revoke
from weave.features.revocation.routes import _revoke


def test_revoke_changes_nothing_without_confirmation(router: FakeControl, run: Run) -> None:
    assert "gets the new password" in run("revoke", "h2", "--dry-run").stdout
    result = run("revoke", "h2")
    assert (result.exit_code, "add --yes" in result.stderr, router.revocation_controller.calls) == (1, True, [])


def test_revoke_sends_the_password_only_to_the_hosts_of_the_plan(router: FakeControl, run: Run) -> None:
    result = run("revoke", "h2", "--yes")
    assert (result.exit_code, router.revocation_controller.calls) == (0, [({YOU}, {ME})])


def test_revoke_fails_if_a_host_does_not_confirm(router: FakeControl, run: Run) -> None:
    router.revocation_controller.confirms = False
    result = run("revoke", "h2", "--yes")
    assert (result.exit_code, "may still accept the old password: h1" in result.stderr) == (1, True)


def test_password_prints_one_line(router: FakeControl, run: Run) -> None:
    assert run("password").stdout == f"{router.revocation_controller.accepted_passwords[0]}\n"


def test_a_rotation_needs_a_confirmation_and_keeps_only_the_hosts_of_the_plan(router: FakeControl, run: Run) -> None:
    assert "gets the new password" in run("password", "--rotate", "--dry-run").stdout
    result = run("password", "--rotate")
    assert (result.exit_code, "add --yes" in result.stderr, router.revocation_controller.calls) == (1, True, [])
    assert run("password", "--yes").exit_code == 2
    assert (run("password", "--rotate", "--yes").exit_code, router.revocation_controller.calls) == (0, [(set(), {ME})])


def test_a_rotation_fails_if_a_host_does_not_confirm(router: FakeControl, run: Run) -> None:
    router.revocation_controller.confirms = False
    result = run("password", "--rotate", "--yes")
    assert (result.exit_code, "have not confirmed the rotation" in result.stderr) == (1, True)


def test_invitations_are_listed_and_revoked(router: FakeControl, run: Run) -> None:
    def listed() -> list[str]:
        return [row["id"] for row in json.loads(run("invitations", "ls", "--json").stdout)]

    for token in "abc":
        router.invitations.add_token(token * 32, 1e9)
    first, *others = listed()
    assert (run("invitations", "rm", first).exit_code, listed()) == (0, others)
    assert (run("invitations", "rm", first).exit_code, run("invitations", "rm").exit_code) == (1, 2)
    assert (run("invitations", "rm", "--all").exit_code, listed()) == (0, [])


def test_rmpeer_is_suggested_only_for_revoked_hosts(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(revoke, "_request_revocation", lambda _body: FakeRevocations().plan_revocation({YOU}, None))
    assert ["rmpeer" in run("revoke", word, "--yes").stdout for word in ("h2", "--cluster=east")] == [True, False]


async def test_unreachable_clusters_are_listed_but_not_the_hosts_of_a_cluster_that_has_left() -> None:
    revocations = FakeRevocations(offline=("down", "departed"))
    call = SimpleNamespace(
        list_argument={"peer": ["h2"], "keep": []}.get,
        text_argument=lambda _name: None,
        bool_argument=lambda _name: True,
    )
    rows = [{"Name": "east", "State": "unreachable"}, {"Name": "north", "State": "left"}]
    clusters = SimpleNamespace(departed_hosts=lambda: {"departed"}, reports=lambda: rows)
    reply = await _revoke(revocations, clusters, call)  # type: ignore[arg-type]
    assert (reply.text.count("offline or behind a revoked host"), "departed" in reply.text) == (1, False)
    assert ("The cluster east is unreachable" in reply.text, "north" in reply.text) == (True, False)


def test_revoke_needs_a_peer_or_a_cluster(router: FakeControl, run: Run) -> None:
    result = run("revoke", "--yes")
    assert (result.exit_code, "specify at least one peer" in result.stderr, router.revocation_controller.calls) == (
        2,
        True,
        [],
    )


def test_revoke_and_password_print_json(router: FakeControl, run: Run) -> None:
    assert [host["Name"] for host in json.loads(run("revoke", "h2", "--yes", "--json").stdout)["Revoked"]] == [YOU]
    assert json.loads(run("password", "--json").stdout) == {"password": "staple"}


@pytest.mark.parametrize(("answer", "exit_code", "calls"), [("y\n", 0, [({YOU}, {ME})]), ("n\n", 1, [])])
def test_revoke_asks_for_confirmation_on_a_terminal(
    router: FakeControl, monkeypatch: pytest.MonkeyPatch, answer: str, exit_code: int, calls: list[object]
) -> None:
    monkeypatch.setattr(revoke, "sys", SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True)))
    result = CliRunner().invoke(weave, ["revoke", "h2"], input=answer, catch_exceptions=False)
    assert "Do you recognise every host" in result.stderr
    assert (result.exit_code, router.revocation_controller.calls) == (exit_code, calls)
