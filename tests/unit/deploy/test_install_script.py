"""install.sh with a local release, and with stand-ins for the host's package manager."""

import hashlib
import re
import shutil
import subprocess
import sys

import pytest

from tests.programs import PROJECT, SEARCH_PATH

PACKAGE = "weave_3.0.0_arm64.deb"
STAND_INS = {
    "id": "echo 0",
    "uname": 'case $1 in -s) echo Linux ;; *) echo "$MACHINE" ;; esac',
    "dpkg": "echo arm64",
    "dpkg-deb": 'echo "$VERSION"',
    "dpkg-query": 'sed \'s/.*"\\(.*\\)"/installed \\1/\' "$SITE/__init__.py"',
    "apt-get": 'echo "$*" >> "$LOG"; case $* in *install*) exit 1 ;; esac',
}


@pytest.fixture
def release(tmp_path):
    directory = tmp_path / "a release"
    directory.mkdir()
    names = ("weave_3.0.0_amd64.deb", PACKAGE, "weave_network-3.0.0-py3-none-linux_aarch64.whl", "requirements.txt")
    for name in names:
        (directory / name).write_text(name)
    sums = "".join(f"{hashlib.sha256(name.encode()).hexdigest()}  {name}\n" for name in names)
    (directory / "SHA256SUMS").write_text(sums)
    script = (PROJECT / "deploy/install.sh").read_text()
    for path in ("/opt/weave", "/usr/lib/weave", "/etc/weave", "/run/systemd/system"):
        script = script.replace(path, f"{tmp_path}{path}")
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


def install_with_old_python(release, manager, glibc, **programs):
    """Run the script on a host whose default Python is too old, and that has only these further programs."""
    directory = release.parent / "bin"
    directory.mkdir()
    for name in ("sh", "dirname", "mktemp", "chmod", "cp", "rm", "sed", "tail", "tr", "grep", "cut", "sha256sum"):
        (directory / name).symlink_to(shutil.which(name))
    programs |= {name: STAND_INS[name] for name in ("id", "uname", "dpkg")}
    getconf = f"[ $1 = LONG_BIT ] && echo 64 || echo glibc {glibc}"
    programs = {"python3": "exit 1", manager: "exit 1", "getconf": getconf} | programs
    for name, body in programs.items():
        (directory / name).write_text(f"#!/bin/sh\n{body}\n")
        (directory / name).chmod(0o755)
    return install(release, PATH=str(directory))


@pytest.mark.parametrize(
    ("manager", "glibc", "fix"),
    [
        ("apt-get", "2.35", "apt-get install python3.11-venv"),
        ("dnf", "2.34", "dnf install python3.12"),
        ("apt-get", "2.31", "run the router in a container"),
    ],
)
def test_an_old_system_gets_the_fix_for_its_distribution(release, manager, glibc, fix):
    assert fix in install_with_old_python(release, manager, glibc)[0]


@pytest.mark.parametrize(
    ("ldd", "reason"),
    [
        ("echo 'musl libc (x86_64)' >&2; exit 1", "another C library, such as musl"),
        ("echo 'ldd (GNU libc) 2.28'", "glibc 2.34 or newer"),
        ("echo 'ldd (Ubuntu GLIBC 2.31-0ubuntu9.16) 2.31'", "glibc 2.34 or newer"),
    ],
)
def test_an_unsuitable_c_library_is_refused_before_the_release_is_read(release, ldd, reason):
    (release / "SHA256SUMS").unlink()
    assert reason in install_with_old_python(release, "apk", "", getconf="exit 1", ldd=ldd)[0]


@pytest.mark.parametrize(("manager", "python"), [("apt-get", "python3.11"), ("dnf", "python3.12")])
def test_a_newer_python_of_the_distribution_is_used(release, manager, python):
    stand_in = '[ "$1" = -c ] || { echo "${0##*/} $1 $2" >> "$LOG"; exit 1; }'
    assert install_with_old_python(release, manager, "2.35", **{python: stand_in})[1] == f"{python} -m venv\n"


@pytest.mark.parametrize("is_too_new", [False, True])
def test_the_package_is_chosen_only_for_a_python_that_it_accepts(release, is_too_new):
    [limit] = re.findall(r"python3 \(<< 3\.(\d+)\)", (PROJECT / "deploy/deb.sh").read_text())
    version = f"import sys; sys.version_info = (3, {int(limit) - (not is_too_new)}, 0)"
    python = release.parent / "python3"
    python.write_text(
        f'#!/bin/sh\n[ "$1" = -c ] && exec {sys.executable} -c "{version}; $2"\necho "$2" >> "$LOG"; exit 1'
    )
    python.chmod(0o755)
    assert install(release)[1].endswith("venv\n" if is_too_new else f"/{PACKAGE}\n")


WORKING_APT = """echo "chatter of apt"
case $* in *install*) mkdir -p "$SITE"; echo "__version__ = \\"$VERSION\\"" > "$SITE/__init__.py" ;; esac"""


@pytest.fixture
def host(release, tmp_path):
    """Return a function that installs a version on a host with systemd, on which apt succeeds."""
    script = release / "install.sh"
    for path in ("usr/lib/weave/bin", "etc/weave", "run/systemd/system"):
        (tmp_path / path).mkdir(parents=True)
    for name, body in {
        "apt-get": WORKING_APT,
        "systemctl": 'echo "systemctl $1"; test "$1" != "$FAILING"',
        "usr/lib/weave/bin/python3": 'echo "$DIFFERENCE"; test -z "$DIFFERENCE"',
        "usr/lib/weave/bin/weave": f'echo "mode $WEAVE_INSTALL_SCRIPT"; touch {tmp_path}/etc/weave/weave.env',
    }.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{body}\n")
        (tmp_path / name).chmod(0o755)

    def install_version(version, **variables):
        site = f"{tmp_path}/usr/lib/weave/lib/python3/site-packages/weave"
        environment = {"PATH": f"{tmp_path}:{SEARCH_PATH}", "MACHINE": "aarch64", "SITE": site, "VERSION": version}
        return subprocess.run(["sh", script], env=environment | variables, capture_output=True, text=True, check=False)

    return install_version


def test_a_first_installation_hides_the_output_of_apt(host):
    process = host("3.0.0")
    assert (process.returncode, process.stderr) == (0, "")
    assert process.stdout.splitlines()[1:] == [
        "mode 1",
        "systemctl enable",
        "weave 3.0.0 is running; try: weave status",
    ]


def test_the_output_of_a_failing_apt_is_shown(release):
    (release.parent / "apt-get").write_text("#!/bin/sh\necho 'weave : Depends: python3'; exit 100\n")
    assert "weave : Depends: python3\ninstall.sh: apt cannot install" in install(release)[0]


def test_an_upgrade_restarts_the_services_and_prints_both_versions(host):
    host("3.0.0")
    lines = host("3.1.0").stdout.splitlines()
    assert lines[1:5] == [
        "mode upgrade",
        "systemctl try-restart",
        "systemctl enable",
        "replaced weave 3.0.0 with 3.1.0",
    ]


def test_a_second_run_installs_and_restarts_nothing(host):
    host("3.0.0")
    assert host("3.0.0").stdout.splitlines()[:-1] == ["mode 1", "systemctl enable"]


def test_a_run_after_an_interrupted_upgrade_restarts_the_router(host):
    host("3.0.0")
    host("3.1.0", FAILING="try-restart")
    output = host("3.1.0", DIFFERENCE="it had the version 3.0.0").stdout
    assert "restarting the router, because it had the version 3.0.0\nsystemctl try-restart\n" in output


def test_an_upgrade_fails_if_the_router_does_not_restart(host):
    host("3.0.0")
    process = host("3.1.0", FAILING="try-restart")
    assert (process.returncode, "3.1.0 is installed, but does not start" in process.stderr) == (1, True)
