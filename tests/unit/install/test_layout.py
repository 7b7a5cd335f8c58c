"""`weave install`: what it writes for the place where weave is installed, keeps, and removes again."""

import errno
from pathlib import Path

import pytest

from tests.testbed.weave_net import UNIT
from weave.errors import EnvironmentFailure, LocalError
from weave.install import files
from weave.install.layout import PASSWORD, PackageLayout, post_install_instructions, start_command
from weave.mesh.keys.invitations import JoinSettings


@pytest.fixture
def package(tmp_path: Path) -> PackageLayout:
    """A package in a virtual environment of pipx, with its man page."""
    home = tmp_path / "home" / "pipx" / "weave"
    for name in ("bin/weave", "share/man/man1/weave.1"):
        (home / name).parent.mkdir(parents=True)
        (home / name).touch()
    return PackageLayout(home / "bin", home / "share")


@pytest.fixture
def root(tmp_path: Path) -> Path:
    (tmp_path / "root").mkdir()
    return tmp_path / "root"


def _files(root: Path) -> list[str]:
    return sorted(str(path.relative_to(root)) for path in root.rglob("*") if path.is_symlink() or path.is_file())


def test_writes_a_service_for_the_place_where_weave_is_installed(package: PackageLayout, root: Path) -> None:
    lines = list(files.install(package, root, []))
    assert _files(root) == [
        "etc/systemd/system/weave-npc.service",
        "etc/systemd/system/weave.service",
        "etc/weave/password",
        "etc/weave/weave.env",
        "usr/local/bin/weave",
        "usr/local/lib/netavark/weave",
        "usr/local/share/man/man1/weave.1",
    ]
    assert len(lines) == len(_files(root))
    assert f"ExecStart={package.programs_dir}/weave router" in (root / "etc/systemd/system/weave.service").read_text()
    assert (root / "etc/weave/password").stat().st_mode & 0o777 == 0o600
    assert len((root / "etc/weave/password").read_text().splitlines()[0]) >= 32


@pytest.mark.parametrize("name", ["weave.service", "weave.service.d/override.conf"])
def test_a_unit_of_weave_net_is_named_before_anything_changes(package: PackageLayout, root: Path, name: str) -> None:
    unit = root / "etc/systemd/system" / name
    unit.parent.mkdir(parents=True)
    unit.write_text(UNIT)
    with pytest.raises(EnvironmentFailure, match=f"/etc/systemd/system/{name} starts Weave Net"):
        list(files.install(package, root, []))
    assert (_files(root), unit.read_text()) == ([f"etc/systemd/system/{name}"], UNIT)


def test_an_update_leaves_options_and_password_alone(package: PackageLayout, root: Path) -> None:
    list(files.install(package, root, []))
    password = (root / "etc/weave/password").read_text()
    (root / "etc/weave/weave.env").write_text("WEAVE_OPTIONS=--mtu=1400\n")
    (root / "etc/systemd/system/weave.service").write_text("old")
    assert "kept /etc/weave/password as it is" in list(files.install(package, root, []))
    assert (root / "etc/weave/password").read_text() == password
    assert (root / "etc/weave/weave.env").read_text() == "WEAVE_OPTIONS=--mtu=1400\n"
    assert "ExecStart" in (root / "etc/systemd/system/weave.service").read_text()


def test_an_update_generates_no_password_after_joining_an_open_network(package: PackageLayout, root: Path) -> None:
    list(files.install(package, root, ["h1"], JoinSettings("", (), {})))
    list(files.install(package, root, []))
    assert not (root / "etc/weave/password").exists()


@pytest.mark.parametrize("has_started", [False, True])
def test_a_host_without_a_password_option_gets_a_password_only_before_its_first_start(
    package: PackageLayout, root: Path, has_started: bool
) -> None:
    (root / "etc/weave").mkdir(parents=True)
    (root / "etc/weave/weave.env").write_text("WEAVE_OPTIONS=--mtu=1400\n")
    if has_started:
        (root / "etc/weave/started").touch()
    list(files.install(package, root, []))
    assert (root / "etc/weave/password").exists() is not has_started


def test_install_names_the_variable_that_it_changed(package: PackageLayout, root: Path) -> None:
    list(files.install(package, root, ["h2"]))
    first, *_ = files.install(package, root, [], router_options=["--rejoin"])
    assert first == "changed /etc/weave/weave.env: WEAVE_OPTIONS=--password-file=/etc/weave/password --rejoin"


def test_install_warns_about_an_overridden_line(package: PackageLayout, root: Path) -> None:
    list(files.install(package, root, []))
    (root / "etc/weave/weave.env").write_text("WEAVE_PEERS=\nWEAVE_OPTIONS=--no-dns\nWEAVE_OPTIONS=\nWEAVE_PEERS=h2\n")
    [warning] = [line for line in files.install(package, root, []) if "ignores" in line]
    assert warning.startswith("systemd ignores `WEAVE_OPTIONS=--no-dns`")


def test_naming_a_peer_takes_effect_at_any_time(package: PackageLayout, root: Path) -> None:
    list(files.install(package, root, []))
    (root / "etc/weave/weave.env").chmod(0o640)
    for peers, output in ((["h2"], "WEAVE_PEERS=h2"), (["h2", "192.0.2.3"], "WEAVE_PEERS=h2 192.0.2.3")):
        assert f"changed /etc/weave/weave.env: {output}" in list(files.install(package, root, peers))
        assert f"\n{output}\n" in (root / "etc/weave/weave.env").read_text()
    assert "kept /etc/weave/weave.env as it is" in list(files.install(package, root, ["h2"]))
    assert (root / "etc/weave/weave.env").stat().st_mode & 0o777 == 0o640


def test_options_that_cannot_be_changed_are_named_before_anything_is_written(
    package: PackageLayout, root: Path
) -> None:
    (root / "etc/weave").mkdir(parents=True)
    (root / "etc/weave/weave.env").write_text("WEAVE_OPTIONS=\nWEAVE_PEERS=h1 \\\n  h2\n")
    with pytest.raises(LocalError, match=r"line 2 of /etc/weave/weave\.env"):
        list(files.install(package, root, ["h3"]))
    assert _files(root) == ["etc/weave/weave.env"]


def test_a_host_that_names_peers_gets_no_password_of_its_own(package: PackageLayout, root: Path) -> None:
    list(files.install(package, root, ["h1"]))
    assert not (root / "etc/weave/password").exists()
    assert files.is_password_file_missing(root)
    list(files.install(package, root, []))  # it is the first one after all
    assert not files.is_password_file_missing(root)


NETWORK = JoinSettings("remote", ("192.0.2.2",), {"--ipalloc-range": "10.0.0.0/16"})


def test_a_host_that_joins_has_the_password_and_the_options_of_the_network(package: PackageLayout, root: Path) -> None:
    list(files.install(package, root, []))
    options = root / "etc/weave/weave.env"
    options.write_text(options.read_text().replace("OPTIONS=", "OPTIONS=--ipalloc-range 10.9.0.0/16 --mtu=1400 ", 1))
    list(files.install(package, root, ["h1", *NETWORK.peer_addresses], NETWORK))
    assert (root / "etc/weave/password").read_text().splitlines()[0] == "remote"
    assert (root / "etc/weave/password").stat().st_mode & 0o777 == 0o600
    assert files.router_arguments(root) == [
        "--password-file=/etc/weave/password",
        "--mtu=1400",
        "--ipalloc-range=10.0.0.0/16",
        "h1",
        "192.0.2.2",
    ]


def test_a_host_that_joins_an_open_network_uses_no_password(package: PackageLayout, root: Path) -> None:
    list(files.install(package, root, ["h1"], JoinSettings("", (), {})))
    assert files.router_arguments(root) == ["--no-password", "h1"]
    assert not files.is_password_file_missing(root)


@pytest.mark.parametrize("network", [None, NETWORK])
def test_undo_removes_everything_but_what_was_changed(
    network: JoinSettings | None, package: PackageLayout, root: Path
) -> None:
    list(files.install(package, root, ["h2"], network))
    (root / "var/lib/weave").mkdir(parents=True)
    (root / "var/lib/weave/router.log").touch()
    (root / "var/lib/weave/npc.files").touch()
    (root / "run/weave").mkdir(parents=True)
    list(files.uninstall_files(package, root))
    assert _files(root) == []
    assert sorted(path.name for path in (root / "usr/local").rglob("*")) == ["bin", "lib", "man", "share"]
    assert not (root / "etc/weave").exists()
    assert not (root / "var/lib/weave").exists()
    assert not (root / "run/weave").exists()
    list(files.install(package, root, []))
    (root / "etc/weave/weave.env").write_text("WEAVE_OPTIONS=--mtu=1400\n")
    (root / "etc/weave/password").write_text("my own\n")
    assert "kept /etc/weave/weave.env, which was changed; remove it manually" in list(
        files.uninstall_files(package, root)
    )
    assert _files(root) == ["etc/weave/password", "etc/weave/weave.env"]


def test_a_foreign_file_is_not_replaced_by_a_link(package: PackageLayout, root: Path) -> None:
    (root / "usr/local/bin").mkdir(parents=True)
    (root / "usr/local/bin/weave").write_text("Weave Net's script")
    assert "kept /usr/local/bin/weave, which weave did not create" in list(files.install(package, root, []))
    assert (root / "usr/local/bin/weave").read_text() == "Weave Net's script"


def test_a_service_is_made_where_usr_is_read_only(
    package: PackageLayout, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(path: Path, target: Path) -> None:
        raise OSError(errno.EROFS, "Read-only file system", str(path))

    monkeypatch.setattr(Path, "symlink_to", refuse)
    lines = list(files.install(package, root, []))
    assert (
        f"cannot link /usr/local/bin/weave, which is on a read-only file system; use {package.programs_dir}/weave"
    ) in lines
    assert (root / "etc/systemd/system/weave.service").exists()


def test_a_package_of_the_distribution_brings_its_own_units(root: Path) -> None:
    list(files.install(PackageLayout(Path("/usr/lib/weave/bin"), Path("/usr/lib/weave/share")), root, []))
    assert _files(root) == ["etc/weave/password", "etc/weave/weave.env"]


def test_the_next_steps_fit_the_host() -> None:
    here, program = Path("/"), "/opt/weave/bin/weave"
    assert start_command(["h2"], here, has_systemd=True, program=program) == "systemctl enable --now weave"
    assert start_command(["--mtu=1400", "h2"], here, has_systemd=False, program=program) == (
        f"{program} launch --mtu=1400 h2"
    )
    assert start_command([], Path("/mnt"), has_systemd=False, program=program) == "systemctl --root=/mnt enable weave"
    assert f"`{program} join h2`" in post_install_instructions(["h2"], start="x", program=program)[1]
    assert f"`{program} invite`" in post_install_instructions([], start="x", program=program)[1]


def test_a_reset_host_keeps_its_options_and_can_found_a_network(package: PackageLayout, root: Path) -> None:
    options = ["--mtu=1300", "--rejoin"]
    list(files.install(package, root, ["host1"], JoinSettings("remote", (), {}), router_options=options))
    assert list(files.remove_credentials(root, PASSWORD)) == ["removed /etc/weave/password"]
    assert files.router_arguments(root) == ["--password-file=/etc/weave/password", "--mtu=1300"]
    assert "wrote /etc/weave/password" in list(files.install(package, root, []))


def test_a_reset_keeps_the_operators_password_and_its_peers(package: PackageLayout, root: Path) -> None:
    list(files.install(package, root, ["host1"]))
    (root / "etc/weave/password").write_text("my own\n")
    [line] = files.remove_credentials(root, PASSWORD)
    assert line.startswith("kept /etc/weave/password")
    assert files.router_arguments(root)[-1] == "host1"
