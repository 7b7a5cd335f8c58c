"""`weave cluster`: what each subcommand sends, writes and prints."""

import json
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner, Result

from tests.unit.api.fake import ME, FakeControl, report
from tests.unit.cli.conftest import Run
from tests.unit.cli.controller import controller
from weave.cli import cluster
from weave.cli.app import weave
from weave.config.settings import parse_settings
from weave.errors import LocalError
from weave.install import clusters, files, joining
from weave.mesh.handshake.reasons import HandshakeRefused, RefusalReason
from weave.mesh.keys.invitations import JoinSettings, make_token
from weave.net.host import inspection

TOKEN = make_token(b"t" * 20)
NETWORK = JoinSettings(
    "shared secret",
    ("192.0.2.9",),
    {
        "--cluster-name": "west",
        "--network-range": "10.32.0.0/11",
        "--ipalloc-range": "10.48.0.0/13",
        "--dns-domain": "west.example.",
    },
)


@pytest.fixture
def hellos(monkeypatch: pytest.MonkeyPatch, socket_path: Path) -> list[object]:
    """Replace the connection to the inviting host; give the hello features of each request."""
    sent: list[object] = []

    def fetch(_host: str, _token: str, features: object = None, _check: object = None) -> JoinSettings:
        sent.append(features)
        return NETWORK

    monkeypatch.setattr(joining, "fetch_settings", fetch)
    monkeypatch.setattr(inspection, "host_addresses", lambda _netlink, _devices: {})
    return sent


def join(*words: object) -> Result:
    return CliRunner().invoke(
        weave, ["cluster", "join", "203.0.113.7", *map(str, words)], input=TOKEN, catch_exceptions=False
    )


def test_join_keeps_the_range_and_still_accepts_the_previous_password(
    router: FakeControl, hellos: list[object], run: Run, tmp_path: Path
) -> None:
    run("install", "--root", str(tmp_path))
    etc = tmp_path / "etc/weave"
    previous = (etc / "password").read_text()
    with (etc / "weave.env").open("a") as file:
        file.write("WEAVE_OPTIONS=--password-file=/etc/weave/password --ipalloc-range 10.32.0.0/12 --no-flows\n")
    done = join("--name=east", "--root", tmp_path)
    assert done.exit_code == 0, done.output
    assert hellos == [{"cluster": "east 10.32.0.0/12", "cluster_version": 0, "joining_peer": ME}]
    assert "the other cluster uses --dns-domain west.example." in done.stderr
    settings = parse_settings([word.replace("/etc/weave", str(etc)) for word in files.router_arguments(tmp_path)], {})
    assert (str(settings.cluster), settings.cluster_peer, settings.peers, settings.no_flows) == (
        "east 10.32.0.0/12",
        ("203.0.113.7",),
        (),
        True,
    )
    assert settings.passwords == ("shared secret", previous.splitlines()[0])
    assert (etc / "password.previous").stat().st_mode & 0o777 == 0o600


def test_join_refuses_a_password_that_this_host_has_revoked(
    router: FakeControl, hellos: list[object], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(joining, "fetch_settings", lambda *_args: replace(NETWORK, password="revoked"))
    done = join("--name=east", "--save-password", tmp_path / "secret")
    assert (done.exit_code, (tmp_path / "secret").exists()) == (1, False)
    assert "`weave revoke` has replaced" in done.stderr


def test_join_prints_the_options_of_a_new_cluster(hellos: list[object], tmp_path: Path) -> None:
    done = join("--name=east", "--ipalloc-range=10.40.0.0/13", "--save-password", tmp_path / "secret")
    settings = parse_settings(done.stdout.split(), {})
    assert (str(settings.cluster), settings.passwords) == ("east 10.40.0.0/13", ("shared secret",))
    assert (tmp_path / "secret").stat().st_mode & 0o777 == 0o600
    assert "Made by `weave cluster join`" in (tmp_path / "secret").read_text()


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ((), "choose one with --name"),
        (("--name=East",), "not a valid cluster name"),
        (("--name=east", "--ipalloc-range=10.40.0.0/13"), "this cluster uses the range 10.32.0.0/12"),
        (("--name=east",), "add --save-password FILE"),
        (("--name=east", "--save-password", __file__), "the file exists; specify a new file"),
        (("--name=east", "--save-password", "/nonexistent/secret"), "its directory is missing"),
        (("--name=east", TOKEN), "run `weave cluster invite` again"),
    ],
)
def test_join_fails_before_it_uses_the_token(
    router: FakeControl, hellos: list[object], tmp_path: Path, words: tuple[str, ...], message: str
) -> None:
    done = join(*words, "--root", tmp_path)
    assert (done.exit_code, hellos) == (1, [])
    assert message in done.stderr


@pytest.mark.parametrize("command", ["invite", "ls", "leave"])
def test_a_router_without_a_cluster_name_names_the_options(router: FakeControl, run: Run, command: str) -> None:
    done = run("cluster", command)
    assert done.exit_code == 1
    assert "start it with --cluster-name and --network-range" in done.stderr


def test_a_new_site_takes_the_range_that_the_inviting_host_offers(
    hellos: list[object], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    hello = SimpleNamespace(features={"free_ranges": "10.49.0.0/16"})
    monkeypatch.setattr(joining, "fetch_hello", lambda _host, _token: hello)
    assert join("--name=east", "--root", tmp_path).exit_code == 0
    assert files.network_wide_options(tmp_path)["--ipalloc-range"] == "10.49.0.0/16"
    assert hellos == [{"cluster": "east 10.49.0.0/16", "cluster_version": 0, "joining_peer": ""}]


def test_join_writes_nothing_if_the_lan_lies_in_the_network_range(
    hellos: list[object], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inspection, "host_addresses", lambda _netlink, _devices: {ip_address("10.50.1.2"): "eth0"})
    done = join("--name=east", "--ipalloc-range=10.40.0.0/13", "--save-password", tmp_path / "secret")
    assert "--network-range 10.32.0.0/11 contains 10.50.1.2" in done.stderr
    assert not (tmp_path / "secret").exists()


@pytest.mark.parametrize(("state", "readmitted"), [("left", "west 10.48.0.0/13"), ("unreachable", "None")])
def test_join_readmits_the_inviting_cluster_only_if_it_has_left(state: str, readmitted: str) -> None:
    status = {**report(), "Clusters": [{"Name": "west", "State": state, "ID": "1"}]}
    assert str(clusters.find_inviting_cluster_if_removed(status, NETWORK)) == readmitted


def test_a_new_site_asks_again_if_another_site_has_just_taken_its_range(monkeypatch: pytest.MonkeyPatch) -> None:
    offers = iter(("10.48.0.0/16", "10.49.0.0/16"))

    def fetch(_host: str, _token: str, features: dict[str, object], _check: object) -> JoinSettings:
        if features["cluster"] == "east 10.48.0.0/16":
            raise LocalError("overlaps") from HandshakeRefused(RefusalReason.CLUSTER_CONFLICT)
        return NETWORK

    monkeypatch.setattr(joining, "fetch_hello", lambda *_: SimpleNamespace(features={"free_ranges": next(offers)}))
    monkeypatch.setattr(joining, "fetch_settings", fetch)
    request, _ = clusters.redeem_invitation(clusters.join_request(["hub"], "east", None, None), TOKEN, lambda *_: None)
    assert str(request.local_cluster) == "east 10.49.0.0/16"


@pytest.mark.parametrize("arguments", [(), ("west", "--undo"), ("--undo", "--network-range=10.32.0.0/11")])
def test_name_needs_either_a_name_or_undo(socket_path: Path, run: Run, arguments: tuple[str, ...]) -> None:
    done = run("cluster", "name", *arguments)
    assert (done.exit_code, "specify either NAME or --undo" in done.stderr) == (2, True)


@pytest.mark.parametrize("argument", ["west", "--undo"])
def test_name_lists_the_hosts_that_have_not_stored_the_change(
    router: FakeControl, run: Run, monkeypatch: pytest.MonkeyPatch, argument: str
) -> None:
    monkeypatch.setattr(cluster, "RESTART_POLL_S", 0)
    done = run("cluster", "name", argument)
    assert (done.exit_code, "these hosts have not stored the change: h2;" in done.stderr) == (0, True)


def test_name_waits_until_the_router_has_restarted(
    socket_path: Path, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster, "RESTART_POLL_S", 0)
    responses = [{"unconfirmed": []}, {"restart_pending": True}, {"restart_pending": False}]
    with controller(socket_path, responses) as requests:
        done = run("cluster", "name", "west")
    assert (done.exit_code, done.stderr, requests) == (0, "", ["/clusters/name"] * 3)


def test_name_fails_if_the_router_does_not_restart(
    router: FakeControl, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster, "RESTART_TIMEOUT_S", 0)
    done = run("cluster", "name", "west")
    assert (done.exit_code, "stored, but this host's router has not restarted" in done.stderr) == (1, True)


INVITATION = {"host": "192.0.2.1", "id": "5f2c9a01", "valid_s": 600, "token": TOKEN, "has_password": True}


@pytest.mark.parametrize("has_password", [True, False])
def test_invite_prints_the_join_command_and_warns_without_a_password(
    socket_path: Path, run: Run, has_password: bool
) -> None:
    with controller(socket_path, [{**INVITATION, "has_password": has_password}]):
        done = run("cluster", "invite")
    assert "`weave cluster join 192.0.2.1 --name NAME`" in done.stdout
    assert done.stdout.endswith(f"(ID 5f2c9a01) within 10 minutes: {TOKEN}\n")
    assert ("this network has no password" in done.stderr) != has_password


@pytest.mark.parametrize(
    ("command", "path", "response"),
    [
        ("invite", "/clusters/invite", INVITATION),
        ("ls", "/clusters", [{"Name": "west"}]),
        ("services", "/imports", {"Services": []}),
    ],
)
def test_json_output_is_the_response_of_the_router(
    socket_path: Path, run: Run, command: str, path: str, response: object
) -> None:
    with controller(socket_path, [response]) as requests:
        done = run("cluster", command, "--json")
    assert (json.loads(done.stdout), requests) == (response, [path])


def test_leave_warns_only_of_unreachable_clusters(socket_path: Path, run: Run) -> None:
    with controller(socket_path, [[], {"unreachable": []}, [], {"unreachable": ["east", "north"]}]):
        quiet, warned = run("cluster", "leave"), run("cluster", "leave")
    assert (quiet.exit_code, quiet.output, warned.exit_code) == (0, "", 0)
    assert "have not been notified of the removal yet: east, north;" in warned.stderr


def cluster_rows(local: str) -> list[dict[str, object]]:
    return [
        {"Name": name, "Local": name == local, "State": "connected", "SoleRelay": name == "hub"}
        for name in ("home", "hub", "office")
    ]


@pytest.mark.parametrize(
    ("local", "args", "answer", "warns", "removes"),
    [
        ("home", ["hub"], None, True, True),
        ("hub", [], None, True, True),
        ("home", ["hub"], "n", True, False),
        ("home", ["hub"], "y", True, True),
        ("home", ["hub", "--yes"], "n", True, True),
        ("home", ["office"], "n", False, True),
        ("home", [], "n", False, True),
    ],
)
def test_leave_warns_of_the_only_relay_and_asks_only_on_a_terminal(
    socket_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    local: str,
    args: list[str],
    answer: str | None,
    warns: bool,
    removes: bool,
) -> None:
    if answer is not None:
        monkeypatch.setattr(cluster, "_has_terminal", lambda: True)
    with controller(socket_path, [cluster_rows(local), {"unreachable": []}][: 1 + removes]) as requests:
        done = CliRunner().invoke(weave, ["cluster", "leave", *args], input=answer)
    assert ("hub is the only relay" in done.stderr) == warns
    assert (done.exit_code == 0, "/clusters/leave" in requests) == (removes, removes)


def test_join_warns_of_a_network_without_a_password_and_saves_no_file(
    hellos: list[object], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(joining, "fetch_settings", lambda *_: replace(NETWORK, password=""))
    done = join("--name=east", "--ipalloc-range=10.40.0.0/13", "--save-password", tmp_path / "secret")
    assert (done.exit_code, "the network of 203.0.113.7 has no password" in done.stderr) == (0, True)
    assert ("--password-file" in done.stdout, (tmp_path / "secret").exists()) == (False, False)


def test_join_does_not_guess_the_range_of_a_stopped_router(hellos: list[object], tmp_path: Path) -> None:
    state_file = files.state_file_path(tmp_path)
    state_file.parent.mkdir(parents=True)
    state_file.touch()
    done = join("--name=east", "--root", tmp_path)
    assert (done.exit_code, hellos, "the router is not running; start it" in done.stderr) == (1, [], True)


def test_join_restarts_the_service(hellos: list[object], systemctl_calls: list[str], tmp_path: Path) -> None:
    done = join("--name=east", "--ipalloc-range=10.40.0.0/13", "--root", tmp_path)
    assert ("restarted the service weave" in done.stdout, systemctl_calls[-1]) == (True, "restart weave")
