"""install.sh with a local release, and with stand-ins for the host's package manager."""

import hashlib
import shutil
import subprocess
import tarfile

import pytest

from tests.programs import MACHINE_PATH, PROJECT, SEARCH_PATH

PACKAGE = "weave_4.0.0_arm64.deb"
STAND_INS = {
    "id": "echo 0",
    "uname": 'case $1 in -s) echo Linux ;; *) echo "$MACHINE" ;; esac',
    "dpkg": "echo arm64",
    "dpkg-deb": 'echo "$VERSION"',
    "dpkg-query": 'sed \'s/.*"\\(.*\\)"/installed \\1/\' "$SITE/__init__.py"',
    "systemctl": "exit 3",
    "apt-get": 'echo "$*" >> "$LOG"; case $* in *install*) exit 1 ;; esac',
}


@pytest.fixture
def release(tmp_path):
    directory = tmp_path / "a release"
    directory.mkdir()
    names = ("weave_4.0.0_amd64.deb", PACKAGE)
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


def path_without_apt(release, **stand_ins):
    """Return the PATH of a host that has neither apt nor Python."""
    directory = release.parent / "bin"
    directory.mkdir()
    programs = "sh cat chmod cp dirname grep gzip ln mkdir mktemp mv rm sed sha256sum tail tar tr"
    for name in programs.split():
        (directory / name).symlink_to(shutil.which(name, path=MACHINE_PATH))
    getconf = "[ $1 = LONG_BIT ] && echo 64 || echo glibc 2.34"
    for name, body in ({name: STAND_INS[name] for name in ("id", "uname")} | {"getconf": getconf} | stand_ins).items():
        (directory / name).write_text(f"#!/bin/sh\n{body}\n")
        (directory / name).chmod(0o755)
    return str(directory)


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
    assert reason in install(release, PATH=path_without_apt(release, getconf="exit 1", ldd=ldd))[0]


def write_files(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
        (root / name).chmod(0o755)


@pytest.fixture
def install_archive(release, tmp_path):
    """Return a function that installs an archive with a stand-in for Python, on a host that has a pip installation."""
    installed = {
        "bin/weave": "#!/bin/sh\nexit 1",
        "bin/pip": "",
        "pyvenv.cfg": "",
        "lib/python3.11/site-packages/weave/__init__.py": '__version__ = "4.0.0"\n',
        "notes.txt": "the operator's",
    }
    write_files(tmp_path / "opt/weave", installed)
    environment = {"PATH": path_without_apt(release), "MACHINE": "aarch64"}

    def run(python):
        files = {
            "bin/python3": f"#!/bin/sh\n{python}",
            "bin/weave": '#!/bin/sh\n[ "$1" = install ]',
            "lib/python3.15/site-packages/weave/__init__.py": '__version__ = "4.1.0"\n',
            "ssl/cert.pem": "",
        }
        archive = release / "weave_4.1.0_aarch64.tar.gz"
        if not archive.exists():
            write_files(tmp_path / "tree", files)
            with tarfile.open(archive, "w:gz") as packed:
                packed.add(tmp_path / "tree", ".")
        (release / "SHA256SUMS").write_text(f"{hashlib.sha256(archive.read_bytes()).hexdigest()}  {archive.name}\n")
        return subprocess.run(
            ["sh", release / "install.sh"], env=environment, capture_output=True, text=True, check=False
        )

    return run


def test_the_archive_replaces_a_virtual_environment_once_and_keeps_other_files(install_archive, tmp_path):
    home = tmp_path / "opt/weave"
    first, second = install_archive("exit 0"), install_archive("exit 0")
    assert (first.returncode, first.stdout.startswith("installing"), second.returncode, second.stdout) == (
        0,
        True,
        0,
        "",
    )
    names = [str(path.relative_to(home)) for pattern in ("*", "bin/*", "lib/python*") for path in home.glob(pattern)]
    assert sorted(names) == ["bin", "bin/python3", "bin/weave", "lib", "lib/python3.15", "notes.txt", "ssl"]
    assert "BEGIN CERTIFICATE" in (home / "ssl/cert.pem").read_text()


def test_an_archive_whose_python_does_not_run_replaces_nothing(install_archive, tmp_path):
    process = install_archive("exit 1")
    assert (process.returncode, "The installed version is unchanged" in process.stderr) == (1, True)
    assert [path.name for path in (tmp_path / "opt/weave/lib").iterdir()] == ["python3.11"]


REPORT = 'if [ "$1" = report ]; then echo "$RUNNING"; test -n "$RUNNING"; exit; fi'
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
        "systemctl": '[ "$1" != is-active ] || exit "${INACTIVE:-0}"; echo "systemctl $1"; test "$1" != "$FAILING"',
        "usr/lib/weave/bin/python3": 'echo "$DIFFERENCE"; test -z "$DIFFERENCE"',
        "usr/lib/weave/bin/weave": f'{REPORT}; echo "mode $WEAVE_INSTALL_SCRIPT"; touch {tmp_path}/etc/weave/weave.env',
    }.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{body}\n")
        (tmp_path / name).chmod(0o755)

    def install_version(version, **variables):
        site = f"{tmp_path}/usr/lib/weave/lib/python3/site-packages/weave"
        environment = {"PATH": f"{tmp_path}:{SEARCH_PATH}", "MACHINE": "aarch64", "SITE": site, "VERSION": version}
        return subprocess.run(["sh", script], env=environment | variables, capture_output=True, text=True, check=False)

    return install_version


def test_a_first_installation_hides_the_output_of_apt(host):
    process = host("4.0.0")
    assert (process.returncode, process.stderr) == (0, "")
    assert process.stdout.splitlines()[1:] == [
        "mode 1",
        "systemctl enable",
        "weave 4.0.0 is running; try: weave status",
    ]


def test_the_output_of_a_failing_apt_is_shown(release):
    (release.parent / "apt-get").write_text("#!/bin/sh\necho 'weave : Depends: nftables'; exit 100\n")
    assert "weave : Depends: nftables\ninstall.sh: apt cannot install" in install(release)[0]


def test_an_upgrade_restarts_the_services_and_prints_both_versions(host):
    host("4.0.0")
    lines = host("4.1.0").stdout.splitlines()
    assert lines[1:5] == [
        "mode upgrade",
        "systemctl try-restart",
        "systemctl enable",
        "replaced weave 4.0.0 with 4.1.0",
    ]


def test_a_second_run_installs_and_restarts_nothing(host):
    host("4.0.0")
    assert host("4.0.0").stdout.splitlines()[:-1] == ["mode 1", "systemctl enable"]


def test_a_run_after_an_interrupted_upgrade_restarts_the_router(host):
    host("4.0.0")
    host("4.1.0", FAILING="try-restart")
    output = host("4.1.0", DIFFERENCE="it had the version 4.0.0").stdout
    assert "restarting the router, because it had the version 4.0.0\nsystemctl try-restart\n" in output


def test_an_upgrade_fails_if_the_router_does_not_restart(host):
    host("4.0.0")
    process = host("4.1.0", FAILING="try-restart")
    assert (process.returncode, "4.1.0 is installed, but does not start" in process.stderr) == (1, True)


@pytest.mark.parametrize(
    ("installed", "variables", "is_refused"),
    [
        ("3.1.0", {"RUNNING": "3.1.0"}, True),
        ("4.0.0", {"RUNNING": "3.1.0rc3"}, True),
        ("3.1.0", {}, True),
        ("3.1.0", {"INACTIVE": "3"}, False),
        ("4.0.0", {"RUNNING": "4.0.0+g837637412a2b"}, False),
    ],
)
def test_a_running_router_older_than_4_0_is_not_upgraded(host, installed, variables, is_refused):
    host(installed)
    process = host("4.1.0", **variables)
    assert (process.returncode, "Upgrade all hosts to 4.0.0 first" in process.stderr) == (is_refused, is_refused)
    assert ("installing" in process.stdout) != is_refused
