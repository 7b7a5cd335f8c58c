"""`weave invite` on one host and `weave join` on another: prompts, files, output and errors."""

from pathlib import Path

import pytest
import trio
from click.testing import CliRunner, Result

from store import open_store
from store.changes import Put
from tests.unit.api.fake import FakeControl
from tests.unit.api.fake import report as a_report
from tests.unit.cli.conftest import Run
from weave.api.client import Client
from weave.cli.app import weave
from weave.cli.host.install import _connect_router_to_peers
from weave.errors import LocalError
from weave.install import files, joining
from weave.install.layout import PackageLayout
from weave.install.membership import find_membership
from weave.mesh.gossip.rows import identity_row
from weave.mesh.keys.invitations import JoinSettings
from weave.model.names import PeerName

TOKEN = "abcdefgh" * 4
INVITER = PeerName("02:00:00:00:00:77")


def test_invite_prints_one_line_with_the_command_and_the_token(router: FakeControl, run: Run) -> None:
    done = run("invite")
    assert done.stdout == (
        "On the other host, run `sh dist/install.sh --join 192.0.2.1` (or, if weave is installed, "
        "`weave join 192.0.2.1`) and enter this token (ID 5f2c9a01) "
        f"within 10 minutes: {'a' * 32}\n"
    )
    assert '"token": "aaaa' in run("invite", "--json").stdout


def test_on_a_terminal_the_token_has_its_own_line(
    router: FakeControl, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    weave.main(["invite"], standalone_mode=False)
    assert capsys.readouterr().out.endswith(f"within 10 minutes:\n{'a' * 32}\n")


def test_an_upgrade_by_the_script_prints_no_first_steps(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WEAVE_INSTALL_SCRIPT", "1")
    assert "Next:" in join(tmp_path, "").stdout
    monkeypatch.setenv("WEAVE_INSTALL_SCRIPT", "upgrade")
    assert "Next:" not in join(tmp_path, "").stdout


def test_invite_warns_that_a_network_has_no_password(router: FakeControl, run: Run) -> None:
    router.the_report["Router"]["Encryption"] = False
    assert "no password: any machine that can connect" in run("invite").stderr


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, str]]:
    """Have a router that knows one token; return who was asked, with which."""
    asked: list[tuple[str, str]] = []

    def ask(host: str, token: str, _features: object, _check: object) -> JoinSettings:
        asked.append((host, token))
        if token != TOKEN:
            raise LocalError("unknown token")
        return JoinSettings("secret", ("192.0.2.9",), {}, INVITER)

    monkeypatch.setattr(joining, "fetch_settings", ask)
    return asked


def join(root: Path, stdin: str, *words: str) -> Result:
    return CliRunner().invoke(weave, ["install", "--root", str(root), *words], input=stdin, prog_name="weave")


@pytest.mark.parametrize("stdin", [TOKEN, f"run `weave join 192.0.2.1`: {TOKEN.upper()}\n", f"\n\n{TOKEN}\n"])
def test_join_reads_the_token_and_writes_the_received_settings(
    stdin: str, asked: list[tuple[str, str]], tmp_path: Path
) -> None:
    done = join(tmp_path, stdin, "--join", "h1", "h2")
    assert (done.exit_code, asked) == (0, [("h1", TOKEN)])
    assert files.router_arguments(tmp_path)[-3:] == ["h1", "h2", "192.0.2.9"]
    assert "secret" not in done.output
    assert TOKEN not in done.output


def test_weave_join_takes_the_host_and_router_options(asked: list[tuple[str, str]], tmp_path: Path) -> None:
    done = CliRunner().invoke(weave, ["join", "--mtu", "1400", "h1", "--root", str(tmp_path)], input=TOKEN)
    assert (done.exit_code, asked) == (0, [("h1", TOKEN)])
    assert files.router_arguments(tmp_path)[-3:] == ["--mtu=1400", "h1", "192.0.2.9"]


@pytest.mark.parametrize(
    ("stdin", "words", "complaint"),
    [
        ("", ["--join", "h1"], "that is not a token"),
        ("z" * 32, ["--join", "h1"], "unknown token"),
        (TOKEN, ["--join", "h 1"], "'h 1' is not an address"),
        ("", ["--join", "h1", TOKEN], "a token on the command line is visible to other users"),
        ("", [TOKEN], "a token on the command line is visible to other users"),
        ("", ["10.0.0"], "'10.0.0' is not an address"),
    ],
)
def test_join_changes_nothing_where_it_fails(
    stdin: str, words: list[str], complaint: str, asked: list[tuple[str, str]], tmp_path: Path
) -> None:
    done = join(tmp_path, stdin, *words)
    assert done.exit_code == 1
    assert complaint in done.stderr
    assert list(tmp_path.iterdir()) == []


def test_naming_a_peer_without_a_password_explains_how_to_get_it(tmp_path: Path) -> None:
    done = join(tmp_path, "", "h1")
    assert done.exit_code == 1
    assert "run `weave invite` there and `weave join h1` here" in done.stderr
    assert join(tmp_path, "").exit_code == 0
    assert join(tmp_path, "", "h2").exit_code == 0


def test_a_host_whose_containers_have_addresses_of_its_own_does_not_join(
    router: FakeControl, run: Run, asked: list[tuple[str, str]]
) -> None:
    alone = a_report()
    alone["Router"]["Peers"] = alone["Router"]["Peers"][:1]
    router.the_report = alone
    done = run("install", "--join", "h1")
    assert "run `weave reset` first" in done.stderr
    assert asked == []


def test_install_and_undo_print_the_next_steps(tmp_path: Path) -> None:
    done = join(tmp_path, "")
    assert "wrote /etc/weave/password\n" in done.stdout
    assert "2. For each further host, run `weave invite` here" in done.stdout
    (tmp_path / "var/lib/weave").mkdir(parents=True)
    (tmp_path / "var/lib/weave/weave.db").touch()
    assert "weave reset --force` removes them" in join(tmp_path, "", "--undo").stdout
    join(tmp_path, "")
    options = tmp_path / "etc/weave/weave.env"
    options.write_text(options.read_text().replace("OPTIONS=", "OPTIONS=--mtu=1400 --vxlan-port 7 --bridge=br0 ", 1))
    assert "weave reset --force --vxlan-port=7 --bridge=br0` removes them" in join(tmp_path, "", "--undo").stdout
    (tmp_path / "var/lib/weave/weave.db").unlink()
    assert "reset" not in join(tmp_path, "", "--undo").stdout


def test_uninstall_says_that_the_debian_package_stays(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    join(tmp_path, "")
    assert "apt purge" not in join(tmp_path, "", "--undo").stdout
    package = PackageLayout(Path("/usr/lib/weave/bin"), Path("/usr/share"))
    monkeypatch.setattr("weave.install.files.installed_package", lambda: package)
    assert "`apt purge weave` removes the package" in join(tmp_path, "", "--undo").stdout


def test_a_router_that_runs_connects_to_a_named_peer_at_once(
    router: FakeControl, capsys: pytest.CaptureFixture[str]
) -> None:
    _connect_router_to_peers(["h9", "192.0.2.9"])
    assert router.targets == ["h9", "192.0.2.9"]
    assert capsys.readouterr().out == "the running router is connecting to h9, 192.0.2.9\n"


def test_without_a_router_a_named_peer_waits_for_the_next_start(
    socket_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    _connect_router_to_peers(["h9"])
    assert capsys.readouterr().out == ""


def test_a_member_of_another_network_does_not_join(router: FakeControl) -> None:
    membership = find_membership(Client(), Path("/nonexistent"))
    assert membership is not None
    assert membership.local_peer == router.the_report["Router"]["Name"]
    membership.require_same_network(router.the_report["Router"]["Peers"][1]["Name"], "h2")
    with pytest.raises(LocalError, match=r"belongs to another network than h9.*weave reset"):
        membership.require_same_network(INVITER, "h9")


@pytest.mark.parametrize(("known", "status"), [(INVITER, 0), (PeerName("02:00:00:00:00:01"), 1)])
def test_a_stopped_member_joins_only_its_own_network(
    known: PeerName, status: int, asked: list[tuple[str, str]], tmp_path: Path
) -> None:
    async def store_a_ring() -> None:
        async with open_store(files.state_file_path(tmp_path)) as store:
            await store.commit([Put("ipam.seed", b"seed", b""), identity_row(known, b"")])

    trio.run(store_a_ring)
    assert join(tmp_path, TOKEN, "--join", "h1").exit_code == status
    assert (tmp_path / "etc/weave/password").exists() == (status == 0)


def test_a_host_that_left_its_network_forgets_the_old_peers(asked: list[tuple[str, str]], tmp_path: Path) -> None:
    join(tmp_path, TOKEN, "--join", "old")
    join(tmp_path, TOKEN, "--join", " new ")
    assert files.router_arguments(tmp_path)[1:] == ["new", "192.0.2.9"]


def test_router_options_are_stored_and_replace_those_of_the_same_name(tmp_path: Path) -> None:
    assert join(tmp_path, "", "--ipalloc-range", "10.48.0.0/16", "--mtu=1400", "--no-flows").exit_code == 0
    assert join(tmp_path, "", "--no-flows", "h2", "--mtu", "1300").exit_code == 0
    assert files.router_arguments(tmp_path)[1:] == ["--ipalloc-range=10.48.0.0/16", "--no-flows", "--mtu=1300", "h2"]


def test_a_relay_has_default_options_that_a_second_run_does_not_restore(tmp_path: Path) -> None:
    assert "weave cluster invite" in join(tmp_path, "", "--relay", "--network-range=10.64.0.0/11").stdout
    join(tmp_path, "", "--relay")
    assert files.network_wide_options(tmp_path) == {
        "--ipalloc-range": "none",
        "--cluster-name": "hub",
        "--network-range": "10.64.0.0/11",
    }


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (["--cluster-name=west"], "--cluster-name needs a --network-range"),
        (["--mtu=7", "--join", "h1"], "--mtu 7 should be from"),
        (["--ipalloc-range=10.48.0.0/16", "--join", "h1"], "a joining host takes --ipalloc-range from h1"),
        (["--password", "secret"], "write the password to /etc/weave/password"),
        (["--nickname", "my host"], "use a value without spaces"),
        (["--unknown"], "unrecognized arguments: --unknown"),
        (["--wipe"], "cannot run with --wipe"),
    ],
)
def test_invalid_router_options_use_no_token_and_write_no_file(
    arguments: list[str], complaint: str, asked: list[tuple[str, str]], tmp_path: Path
) -> None:
    done = join(tmp_path, TOKEN, *arguments)
    assert (done.exit_code > 0, complaint in done.stderr, asked, list(tmp_path.iterdir())) == (True, True, [], [])


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("install --undo h2", "--undo cannot be combined"),
        ("install --relay --join h1", "--relay cannot be combined with --join"),
        ("join --no-dns", "specify the host on which you ran `weave invite`"),
    ],
)
def test_a_usage_error_writes_no_file(line: str, message: str, run: Run, tmp_path: Path) -> None:
    done = run(*line.split(), "--root", str(tmp_path))
    assert (done.exit_code, message in done.stderr, list(tmp_path.iterdir())) == (2, True, [])


def test_a_relay_is_started_at_once(systemctl_calls: list[str], run: Run, tmp_path: Path) -> None:
    assert "started the service weave; allow TCP and UDP" in run("install", "--relay", "--root", str(tmp_path)).stdout
    assert systemctl_calls[-2:] == ["enable weave", "restart weave"]


def test_join_starts_the_service_and_warns_of_a_network_without_a_password(
    systemctl_calls: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(joining, "fetch_settings", lambda *_: JoinSettings("", (), {}, INVITER))
    done = join(tmp_path, TOKEN, "--join", "h1")
    assert "the network of h1 has no password" in done.stderr
    assert (done.exit_code, systemctl_calls[-2:]) == (0, ["enable weave", "restart weave"])
