"""install.sh with a local release, and with stand-ins for the host's package manager."""

import hashlib
import subprocess

import pytest

from tests.programs import PROJECT, SEARCH_PATH

PACKAGE = "weave_3.0.0_arm64.deb"
STAND_INS = {
    "id": "echo 0",
    "uname": 'case $1 in -s) echo Linux ;; *) echo "$MACHINE" ;; esac',
    "dpkg": "echo arm64",
    "apt-get": 'echo "$*" >> "$LOG"; case $* in *install*) exit 1 ;; esac',
}


@pytest.fixture
def release(tmp_path):
    directory = tmp_path / "a release"
    directory.mkdir()
    names = ("weave_3.0.0_amd64.deb", PACKAGE)
    for name in names:
        (directory / name).write_text(name)
    sums = "".join(f"{hashlib.sha256(name.encode()).hexdigest()}  {name}\n" for name in names)
    (directory / "SHA256SUMS").write_text(sums)
    script = (PROJECT / "deploy/install.sh").read_text().replace("/opt/weave", f"{tmp_path}/opt")
    (directory / "install.sh").write_text(script)
    for name, body in STAND_INS.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{body}\n")
        (tmp_path / name).chmod(0o755)
    return directory


def install(release, **variables):
    """Return the error message, and the calls of apt-get. The stand-in fails, so the script never gets further."""
    log = release.parent / "log"
    log.touch()
    environment = {"PATH": f"{release.parent}:{SEARCH_PATH}", "LOG": str(log), "MACHINE": "aarch64", **variables}
    process = subprocess.run(
        ["sh", release / "install.sh"], env=environment, capture_output=True, text=True, check=False
    )
    assert process.returncode == 1
    return process.stderr, log.read_text()


@pytest.mark.parametrize("newline", [b"\n", b"\r\n"])
def test_the_package_of_the_host_s_architecture_is_installed(release, newline):
    sums = release / "SHA256SUMS"
    sums.write_bytes(sums.read_bytes().replace(b"\n", newline))
    assert install(release)[1].endswith(f"/{PACKAGE}\n")


def test_a_damaged_package_is_not_installed(release):
    (release / PACKAGE).write_text("truncated")
    assert install(release) == (
        f"install.sh: the checksum of {PACKAGE} differs from SHA256SUMS; nothing was installed. Get the file again\n",
        "",
    )


def test_a_missing_package_is_named(release):
    (release / PACKAGE).unlink()
    message, calls = install(release)
    assert (f"cannot get {PACKAGE} from {release}" in message, calls) == (True, "")


@pytest.mark.parametrize(
    ("variables", "reason"),
    [({"MACHINE": "armv7l"}, "needs a 64-bit Linux"), ({"WEAVE_RELEASE": "http://127.0.0.1:9"}, "nor an https URL")],
)
def test_an_unsupported_host_or_source_is_refused(release, variables, reason):
    message, calls = install(release, **variables)
    assert (reason in message, calls) == (True, "")


@pytest.mark.parametrize("arguments", [["--help"], ["-h"], ["--join", "host1", "--help"]])
def test_help_installs_nothing(release, arguments):
    log = release.parent / "log"
    environment = {"PATH": f"{release.parent}:{SEARCH_PATH}", "LOG": str(log), "MACHINE": "aarch64"}
    process = subprocess.run(
        ["sh", release / "install.sh", *arguments], env=environment, capture_output=True, text=True, check=True
    )
    assert (process.stdout.startswith("Usage:"), log.exists()) == (True, False)
