"""Write and remove the installed files that `layout` defines, and report each change."""

import errno
import os
import re
import secrets
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from weave.defaults import NPC_ACCEPTED_NAME, NPC_FILES_NAME, SHARED_OPTIONS
from weave.errors import EnvironmentFailure, LocalError
from weave.install import environment
from weave.install.layout import (
    CONFIGURATION,
    ENVIRONMENT,
    LOCAL,
    MADE_BY_WEAVE,
    PASSWORD,
    PASSWORD_BYTES,
    POLICY,
    PREVIOUS_PASSWORD,
    RUNTIME,
    STARTED,
    STATE,
    UNIT_DIRECTORY,
    UNITS,
    FileToInstall,
    PackageLayout,
    package_files,
    render_password_file,
)
from weave.install.requirements import check_platform, check_selinux_allows_exec
from weave.system import router_command as starting
from weave.system.text_files import TextEncodingError, decode_text, read_file, replace_file

if TYPE_CHECKING:
    from weave.mesh.keys.invitations import JoinSettings

SOURCE = Path(__file__).parent / "systemd"
MAX_OPTIONS_BYTES = 1 << 20
SYSTEM_DIRECTORIES = (LOCAL / "bin", LOCAL / "lib", LOCAL / "share", LOCAL / "share" / "man", UNIT_DIRECTORY)
"""Directories of the distribution, which `uninstall_files` keeps. It removes empty directories below them."""
SYSTEMD = Path(starting.SYSTEMD)
SELINUX = Path("/sys/fs/selinux/enforce")
"""This file contains 1 if SELinux is enforcing."""
WEAVE_NET_COMMAND = re.compile(rb"^[ \t]*Exec\w+ *=.*(weave launch|docker attach weave)", re.MULTILINE)
"""Matches a command of the unit that Weave Net documents. weave's unit runs `weave router`."""


def installed_package() -> PackageLayout:
    """Return the directories in which weave's executables and data files are installed."""
    return PackageLayout(Path(sysconfig.get_path("scripts")), Path(sysconfig.get_path("data")) / "share")


def install(
    package: PackageLayout,
    root: Path,
    peers: Sequence[str],
    network: JoinSettings | None = None,
    *,
    keep_peers: bool = True,
    router_options: Sequence[str] = (),
) -> Iterator[str]:
    """Install the files of weave's systemd service under the directory `root`; yield a status line for each file.

    `network` has the settings of the network that the host joins. With `peers` or `--rejoin`, no password
    is generated, because it would not match the peers' password. If `keep_peers` is false, `peers` replace the
    configured peers instead of being added to them. `router_options` replace the options of the same names.
    """
    _refuse_weave_net_unit(root)
    with _translating_os_errors("write"):
        options = _updated_options_text(
            root, peers, network, router_options, keep_peers=keep_peers
        )  # first: it may fail
        _path_under_root(root, POLICY).mkdir(mode=0o755, parents=True, exist_ok=True)
        if keep_peers and (previous := _password_to_be_overwritten(root, network)):
            _make_dirs_and_replace_file(
                _path_under_root(root, PREVIOUS_PASSWORD), render_password_file(previous), 0o600
            )
            options = environment.add_option(options, environment.PREVIOUS_PASSWORD_OPTION)
            yield f"wrote {PREVIOUS_PASSWORD}, which this host accepts from hosts that have not switched yet"
        yield _write_options_file(_path_under_root(root, ENVIRONMENT), options)
        yield from environment.describe_overridden_lines(options)
        may_create = not peers and _may_generate_password(root, options)
        yield from _write_password(_path_under_root(root, PASSWORD), network, may_create=may_create)
        for file in _list_files_to_install(package):
            yield _write_file(file, _path_under_root(root, file.path))
    _reload_systemd(root)


def _may_generate_password(root: Path, options: str) -> bool:
    """Return False for a host that has run or rejoins, or that has joined a network without a password.

    The router uses the password file even if no option names it, so a new password would disconnect such a host.
    """
    arguments = environment.read_variable(options, environment.OPTIONS)
    if environment.REJOIN_OPTION in arguments or _path_under_root(root, STARTED).exists():
        return False
    has_peers = bool(environment.read_variable(options, environment.PEERS))
    return not has_peers or any(argument.startswith("--password") for argument in arguments)


def _password_to_be_overwritten(root: Path, network: JoinSettings | None) -> str:
    """Return this host's current password if joining a cluster would overwrite it; otherwise an empty string."""
    path = _path_under_root(root, PASSWORD)
    if network is None or not network.password or "--cluster-name" not in network.shared_options or not path.exists():
        return ""
    try:
        current = decode_text(path.read_bytes()).partition("\n")[0].strip()
    except TextEncodingError as exc:
        raise LocalError(f"cannot read {PASSWORD}: {exc.strerror}") from exc
    return "" if current == network.password else current


def network_wide_options(root: Path) -> dict[str, str]:
    """Return the router options in the options file that are the same on all hosts of a cluster, with their values."""
    return environment.read_option_values(_read_options_file(root), SHARED_OPTIONS)


def can_reconfigure_router(root: Path, *, is_running: bool) -> bool:
    """Return whether `install` can replace the options and the password that this host's router uses."""
    path = _path_under_root(root, ENVIRONMENT)
    if not path.exists():
        return not is_running and os.access(next(parent for parent in path.parents if parent.exists()), os.W_OK)
    passwords = environment.read_option_values(_read_options_file(root), ("--password", "--password-file"))
    return os.access(path, os.W_OK) and passwords in ({}, {"--password-file": str(PASSWORD)})


def check_service_can_start(package: PackageLayout) -> None:
    """Raise `EnvironmentFailure` if the service could not start on this host."""
    _refuse_weave_net_unit(Path("/"))
    check_platform()
    check_selinux_allows_exec(
        (package.programs_dir / "weave", Path(sys.executable).resolve()),
        has_selinux=SELINUX.exists() and SELINUX.read_text(encoding="ascii").strip() == "1",
    )


def _refuse_weave_net_unit(root: Path) -> None:
    """Refuse a unit or drop-in of Weave Net. It would override weave's unit, or be overwritten and lost."""
    directory = _path_under_root(root, UNIT_DIRECTORY)
    for path in (directory / "weave.service", *sorted(directory.glob("weave.service.d/*.conf"))):
        with _translating_os_errors("read"):
            is_weave_net = path.is_file() and WEAVE_NET_COMMAND.search(read_file(path, MAX_OPTIONS_BYTES))
        if is_weave_net:
            raise EnvironmentFailure(
                f"{path} starts Weave Net, and conflicts with weave's unit of the same name; run `systemctl disable "
                "--now weave`, move the file to another directory, and try again (see docs/from-weave-net.md)"
            )


def router_arguments(root: Path) -> list[str]:
    """Return the options and the peers with which the service starts the router."""
    text = _read_options_file(root)
    return [*environment.read_variable(text, environment.OPTIONS), *environment.read_variable(text, environment.PEERS)]


def is_password_file_missing(root: Path) -> bool:
    """Return whether the router's options refer to the password file, but that file does not exist."""
    return environment.PASSWORD_OPTION in router_arguments(root) and not _path_under_root(root, PASSWORD).exists()


def router_arguments_after_install(
    root: Path, peers: Sequence[str], network: JoinSettings | None, options: Sequence[str]
) -> list[str]:
    """Return the router's options and new peers after `install`; raise `LocalError` if the file cannot be edited."""
    text = _updated_options_text(root, peers, network, options, keep_peers=True)
    return [*environment.read_variable(text, environment.OPTIONS), *peers]


def enable_and_start_service() -> None:
    """Start the router as a service, now and at each boot. Restart a running router to load new options."""
    _systemctl("enable", "weave")
    restart_service()


def restart_service() -> None:
    """Restart the service, and wait until the router is ready."""
    _systemctl("restart", "weave")


def systemd_service_state() -> str:
    """Return systemd's state of the service, such as `active`, `activating`, `inactive` or `failed`."""
    return subprocess.run(
        ["systemctl", "is-active", "weave"], capture_output=True, text=True, check=False
    ).stdout.strip()


def disable_service(*, stop: bool) -> Iterator[str]:
    """Keep systemd from starting the router at boot; yield a status line. The unit of `weave-npc` wants the router."""
    if has_systemd(Path("/")) and is_installed(Path("/")):
        _systemctl("disable", *(["--now"] if stop else []), *UNITS)
        yield "disabled the service weave; `weave install` or `weave join HOST` adds this host to a network again"


def remove_credentials(root: Path, password_file: Path) -> Iterator[str]:
    """Delete the password files that weave has written; yield a status line per file.

    The peers go with the password: they would refuse a new password, and the router would wait for them.
    """
    with _translating_os_errors("remove"):
        for place in (password_file, password_file.with_name(PREVIOUS_PASSWORD.name)):
            path = _path_under_root(root, place)
            if not path.exists():
                continue
            if MADE_BY_WEAVE.encode() in read_file(path, MAX_OPTIONS_BYTES):
                path.unlink()
                yield f"removed {place}"
            else:
                yield f"kept {place}, which is your own file; delete it if this host does not return to the network"
    if password_file == PASSWORD and is_installed(root):
        with suppress(LocalError):  # `weave install` refuses such a file too, and says which line to edit
            if is_password_file_missing(root):
                save_options(root, environment.without_membership(_read_options_file(root)))


def uninstall_files(package: PackageLayout, root: Path) -> Iterator[str]:
    """Stop the services and remove the installed files, except edited files; yield a status line per file."""
    from weave.controllers.dns.dns_process_client import end_orphaned_dns_process

    if has_systemd(root):
        _systemctl("disable", "--now", *UNITS)
    with _translating_os_errors("remove"):
        end_orphaned_dns_process(_path_under_root(root, RUNTIME / "weave.sock"))
        for file in _list_files_to_install(package):
            path = _path_under_root(root, file.path)
            if os.path.lexists(path):
                yield _remove_if_unmodified(file.path, path, is_unmodified=_is_unmodified(file, path))
                _remove_empty_parents(path.parent, root)
        for place in (ENVIRONMENT, PASSWORD, PREVIOUS_PASSWORD):
            path = _path_under_root(root, place)
            if path.exists():
                text = path.read_text(encoding="utf-8", errors="replace")
                yield _remove_if_unmodified(
                    place,
                    path,
                    is_unmodified=MADE_BY_WEAVE in text
                    if place != ENVIRONMENT
                    else environment.matches_options_template(text, _read_template("weave.env")),
                )
        if not (_path_under_root(root, STATE) / "weave.db").exists():
            for name in ("router.log", NPC_FILES_NAME, NPC_ACCEPTED_NAME):
                (_path_under_root(root, STATE) / name).unlink(missing_ok=True)
        _path_under_root(root, STARTED).unlink(missing_ok=True)
        for directory in (POLICY, CONFIGURATION, STATE, RUNTIME):
            with suppress(OSError):  # the directory is not empty
                _path_under_root(root, directory).rmdir()
    _reload_systemd(root)


def state_file_path(root: Path) -> Path:
    """Return the path of the state file of this host's router."""
    default = (os.environ.get("WEAVE_STATE_DIR") if root == Path("/") else None) or STATE
    directory = environment.options_for_reset(_read_options_file(root)).get("--state-dir", default)
    return _path_under_root(root, Path("/", directory, "weave.db"))


def build_reset_command(package: PackageLayout, root: Path) -> str | None:
    """Return the command that removes the state of this host's router; None if there is no state."""
    options = environment.options_for_reset(_read_options_file(root))
    if not state_file_path(root).exists():
        return None
    arguments = [
        f"{package.programs_dir}/weave",
        "reset",
        "--force",
        *(f"{name}={value}" for name, value in options.items()),
    ]
    return " ".join(arguments)


def _read_template(name: str) -> str:
    return (SOURCE / name).read_text(encoding="utf-8")


def _read_options_file(root: Path) -> str:
    """Return the text of the options file, or its template if it does not exist yet."""
    return read_repaired_options(root)[0] if is_installed(root) else _read_template("weave.env")


def is_installed(root: Path) -> bool:
    """Return whether the options file exists."""
    return _path_under_root(root, ENVIRONMENT).exists()


def read_repaired_options(root: Path) -> tuple[str, list[str]]:
    """Return the text of the options file as its author meant it, and a message for each part that systemd misreads."""
    with _translating_os_errors("read"):
        data = read_file(_path_under_root(root, ENVIRONMENT), MAX_OPTIONS_BYTES)
    try:
        text = decode_text(data)
    except TextEncodingError as exc:
        raise LocalError(f"cannot read {ENVIRONMENT}: {exc.strerror}") from exc
    repaired, messages = environment.repair_systemd_syntax(text)
    if text.encode() != data:
        messages.append(f"{ENVIRONMENT} has a byte order mark or is not UTF-8, so systemd may misread the file")
    return repaired, messages


def save_options(root: Path, text: str) -> None:
    """Replace the text of the options file."""
    with _translating_os_errors("write"):
        _write_options_file(_path_under_root(root, ENVIRONMENT), text)


def _updated_options_text(
    root: Path, peers: Sequence[str], network: JoinSettings | None, options: Sequence[str], *, keep_peers: bool
) -> str:
    text = (
        _read_options_file(root)
        if keep_peers
        else environment.set_variable(_read_options_file(root), environment.PEERS, ())
    )
    if peers:
        text = environment.add_peers(text, peers)
    text = environment.replace_options(text, options)
    return text if network is None else environment.apply_join_settings(text, network)


def _list_files_to_install(package: PackageLayout) -> list[FileToInstall]:
    """Return the files to install. Skip symlinks whose target is missing, such as man pages in a source checkout."""
    files = package_files(package, {name: _read_template(name) for name in UNITS})
    return [file for file in files if file.symlink_target is None or file.symlink_target.exists()]


def _write_options_file(path: Path, text: str) -> str:
    if not path.exists():
        _make_dirs_and_replace_file(path, text, 0o644)
        return f"wrote {ENVIRONMENT}"
    before = path.read_bytes()
    if before == text.encode():
        return f"kept {ENVIRONMENT} as it is"
    _make_dirs_and_replace_file(path.resolve(), text, path.stat().st_mode & 0o777)
    changes = "; ".join(environment.changed_lines(decode_text(before), text))
    return f"changed {ENVIRONMENT}: {changes}" if changes else f"changed {ENVIRONMENT}"


def _write_password(path: Path, network: JoinSettings | None, *, may_create: bool) -> Iterator[str]:
    if network is not None and network.password:
        _make_dirs_and_replace_file(path, render_password_file(network.password), 0o600)
        yield f"wrote {PASSWORD} with the network's password"
    elif path.exists():
        yield f"kept {PASSWORD} as it is"
    elif network is None and may_create:
        _make_dirs_and_replace_file(path, render_password_file(secrets.token_urlsafe(PASSWORD_BYTES)), 0o600)
        yield f"wrote {PASSWORD}"


def _write_file(file: FileToInstall, path: Path) -> str:
    """Write a file or create a symlink; return a status line. A read-only /usr/local is not an error."""
    try:
        if file.symlink_target is None:
            _make_dirs_and_replace_file(path, file.text, file.mode)
            return f"wrote {file.path}"
        path.parent.mkdir(parents=True, exist_ok=True)
        if os.path.lexists(path) and not path.is_symlink():
            return f"kept {file.path}, which weave did not create"
        path.unlink(missing_ok=True)
        path.symlink_to(file.symlink_target)
    except OSError as exc:
        if exc.errno != errno.EROFS or not file.path.is_relative_to(LOCAL):
            raise
        if file.symlink_target is None:
            return f"cannot write {file.path}, which is on a read-only file system; Podman will lack the driver weave"
        return f"cannot link {file.path}, which is on a read-only file system; use {file.symlink_target}"
    return f"linked {file.path} to {file.symlink_target}"


def _make_dirs_and_replace_file(path: Path, text: str, mode: int) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    replace_file(path, [text], mode)


def _is_unmodified(file: FileToInstall, path: Path) -> bool:
    if file.symlink_target is not None:
        return path.is_symlink() and path.readlink() == file.symlink_target
    return path.read_text(encoding="utf-8") == file.text


def _remove_if_unmodified(installed_path: Path, path: Path, *, is_unmodified: bool) -> str:
    if not is_unmodified:
        return f"kept {installed_path}, which was changed; remove it manually"
    path.unlink()
    return f"removed {installed_path}"


def _remove_empty_parents(directory: Path, root: Path) -> None:
    """Remove the empty parent directories of a removed symlink, stopping at `SYSTEM_DIRECTORIES`."""
    with suppress(OSError):  # not empty
        while all(directory != _path_under_root(root, place) for place in SYSTEM_DIRECTORIES):
            directory.rmdir()
            directory = directory.parent


def _path_under_root(root: Path, path: Path) -> Path:
    return root / path.relative_to("/")


def has_systemd(root: Path) -> bool:
    """Return whether systemd runs on the host with this root directory."""
    return root == Path("/") and SYSTEMD.is_dir() and shutil.which("systemctl") is not None


def _reload_systemd(root: Path) -> None:
    if has_systemd(root):
        _systemctl("daemon-reload")


def _systemctl(*arguments: str) -> None:
    done = subprocess.run(["systemctl", *arguments], capture_output=True, text=True, check=False)
    if done.returncode and "does not exist" not in done.stderr:
        raise EnvironmentFailure(f"`systemctl {' '.join(arguments)}` failed: {done.stderr.strip()}")


@contextmanager
def _translating_os_errors(verb: str) -> Iterator[None]:
    """Context manager that converts an `OSError` into an `EnvironmentFailure`."""
    try:
        yield
    except OSError as exc:
        advice = "; try it with sudo" if isinstance(exc, PermissionError) else ""
        raise EnvironmentFailure(f"cannot {verb} {exc.filename or ENVIRONMENT}: {exc.strerror}{advice}") from exc
