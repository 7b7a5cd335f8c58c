"""The home lab with an sshd on each host, and the laptop from which one operator runs the README's commands."""

import shlex
import shutil
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.home_lab.deployment import EXAMPLE, HOSTS, HomeLab, in_parallel
from tests.home_lab.host import BASE, ENVIRONMENT
from tests.lab.releases import LAST_RELEASE
from tests.lab.wan.underlay import LAN_MACHINES, SITE_PUBLIC_IPS
from tests.programs import MACHINE_PATH, PROJECT
from weave.lab import kernel

LAPTOP = "laptop"
SUDO_USER, SUDO_PASSWORD = "anna", "a 'password' of $udo"
"""The user on home2. The operator is root on the other hosts."""
SSH_CONFIG = f"""
Host vps
    HostName vps.example.com
Host home1
    HostName {LAN_MACHINES["home"]["home1"]}
Host home2
    HostName {LAN_MACHINES["home"]["home2"]}
    User {SUDO_USER}
Host office1
    HostName {SITE_PUBLIC_IPS["office"]}
    Port 2222
Host *
    IdentityFile /etc/ssh/operator
    UserKnownHostsFile /etc/ssh/known_hosts
    StrictHostKeyChecking accept-new
    LogLevel ERROR
"""
FORWARD_SSH = f"""table ip ssh {{
  chain prerouting {{ type nat hook prerouting priority -100
    iifname "eth0" tcp dport 2222 dnat to {LAN_MACHINES["office"]["office1"]}:22
  }}
}}"""
INSTALL_SSHD = f"""
apt-get install -y -qq --no-install-recommends openssh-server sudo >/dev/null
useradd --create-home --groups sudo {SUDO_USER}
echo "{SUDO_USER}:$1" | chpasswd
echo "$2" > /etc/ssh/authorized_keys
echo AuthorizedKeysFile /etc/ssh/authorized_keys > /etc/ssh/sshd_config.d/operator.conf
"""
ENTER_LAYER = """
mount -t overlay -o "lowerdir=$1,upperdir=$2/upper,workdir=$2/work" overlay "$2/root"
mount --rbind /dev "$2/root/dev"
cd "$2/root"; shift 2; exec chroot . "$@"
"""
OPERATOR_SHELL = f"""
set -e; export HOME="$0"; unset XDG_STATE_HOME; cd; PATH={shlex.quote(str(PROJECT / ".venv/bin"))}:$PATH
weave() {{ echo "$ weave $*"; echo {shlex.quote(SUDO_PASSWORD)} | command weave "$@"; }}
"""
"""Without a terminal, weave reads the password of sudo from its standard input."""
COMMAND_TIMEOUT_S = 900.0


def build_previous_release() -> Path:
    """Return the directory of the previous release's files, which the first call builds."""
    directory = PROJECT / "build" / f"release-{LAST_RELEASE}"
    if not directory.exists():
        with TemporaryDirectory(dir="/var/tmp") as clone:
            script = (
                'git clone -q --no-checkout "$1" .; git checkout -q "$2"; '
                'PARTS="debs installer" ARCHES=$(dpkg --print-architecture) deploy/release.sh; mv dist "$3"'
            )
            argv = ["env", f"PATH={MACHINE_PATH}", "sh", "-ec", script, "sh", PROJECT, LAST_RELEASE, directory]
            subprocess.run(argv, cwd=clone, check=True)
    return directory


class RemoteLab(HomeLab):
    """The hosts have booted with their images, but have neither weave nor a copy of the example."""

    pages = ("README.md",)

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        super().__init__(directory, stack)
        self._home = directory / "the operator's home"
        self.projects = self._home / "home-lab"
        kernel.run(*kernel.inside(self.underlay.netns("office"), "nft", "-f", "-"), stdin=FORWARD_SSH)
        self._install_sshd(directory, self._prepare_laptop())
        (self.shared / "weave").mkdir()
        in_parallel(self.provision, HOSTS)

    def _prepare_laptop(self) -> str:
        """Give the laptop what the README assumes, except the release. Return the operator's public key."""
        plugins = self._home / ".docker" / "cli-plugins"
        plugins.mkdir(parents=True)
        (plugins / "docker-compose").symlink_to(BASE / "usr/libexec/docker/cli-plugins/docker-compose")
        self.restore_projects()
        script = (
            "cat > /etc/ssh/ssh_config; ssh-keygen -qt ed25519 -N '' -f /etc/ssh/operator; cat /etc/ssh/operator.pub"
        )
        return self.underlay.succeed(LAPTOP, script, SSH_CONFIG)

    def _install_sshd(self, directory: Path, public_key: str) -> None:
        """Install sshd and sudo in a layer above the home lab's disk, which the other tests use without them."""
        layer = directory / "sshd"
        for name in ("upper", "work", "root"):
            (layer / name).mkdir(parents=True)
        install = ["/usr/bin/env", "-i", *ENVIRONMENT, "sh", "-ec", INSTALL_SSHD, "sh", SUDO_PASSWORD, public_key]
        subprocess.run(["unshare", "--mount", "sh", "-ec", ENTER_LAYER, "sh", BASE, layer, *install], check=True)
        for name in HOSTS:
            (directory / name).mkdir()
            kernel.run("cp", "-a", str(layer / "upper"), str(directory / name))

    def provision(self, name: str) -> None:
        """Boot a host. All hosts share /srv, so each gets its own /srv/weave."""
        super().provision(name)
        self.hosts[name].succeed("rm -rf dist home-lab; mount -t tmpfs -o mode=755 tmpfs /srv/weave")

    def restore_projects(self) -> None:
        """Give the laptop a fresh copy of the example."""
        if self.projects.exists():
            shutil.rmtree(self.projects)
        shutil.copytree(EXAMPLE, self.projects)
        for project in ("edge", "photos"):
            shutil.copy(self.shared / f"{project}.env", self.projects / project / ".env")

    def download(self, release: Path) -> None:
        """Make a release the laptop's ~/dist."""
        (self._home / "dist").unlink(missing_ok=True)
        (self._home / "dist").symlink_to(release)

    def deploy(self, *headings: str) -> None:
        """Run all blocks of some sections of the README."""
        for heading in headings:
            self.follow(heading, (*HOSTS, LAPTOP), one_at_a_time=True)

    def _run_block(self, name: str, script: str) -> None:
        if name == LAPTOP:
            self.operate(script)
        else:
            super()._run_block(name, script)

    def count_logins(self) -> dict[str, int]:
        script = "journalctl -u ssh | grep -c 'Accepted publickey'"
        return {name: int(host.run(script).stdout) for name, host in self.hosts.items()}

    def operate(self, script: str, status: int = 0) -> str:
        """Run a script on the laptop, and return its output. It must end with `status`."""
        started_at = time.monotonic()
        done = subprocess.run(
            [*self.underlay.argv(LAPTOP, OPERATOR_SHELL + script), self._home],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )
        duration_s = time.monotonic() - started_at
        print(f"\n{done.stdout}\n{time.strftime('%X')}: {duration_s:.0f} s; logins: {self.count_logins()}", flush=True)
        assert done.returncode == status
        return done.stdout
