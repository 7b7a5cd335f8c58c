"""`weave cluster`: what `join` sends and writes, and the errors of a router without a cluster name."""

from ipaddress import ip_address
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner, Result

from tests.unit.api.fake import ME, FakeControl, report
from tests.unit.cli.conftest import Run
from weave.cli.app import weave
from weave.config.settings import parse_settings
from weave.errors import LocalError
from weave.install import clusters, files, joining
from weave.mesh.handshake.reasons import HandshakeRefused, RefusalReason
from weave.mesh.invitations import JoinSettings, make_token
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
    assert str(request.cluster) == "east 10.49.0.0/16"
