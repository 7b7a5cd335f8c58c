"""Three booted hosts of the home lab with an sshd each, and the laptop from which one operator runs them."""

import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.home_lab.deployment import in_parallel
from tests.home_lab.host import BASE, ENVIRONMENT, BootedHost
from tests.lab.busybox import rootfs, rootfs_with
from tests.lab.wan.underlay import INTERNET_IP, LAN_MACHINES, VPS_PUBLIC_IP, WanUnderlay
from tests.programs import MACHINE_PATH, PROJECT, package_file
from weave.lab import kernel

HOSTS = ("vps", "home1", "home2")
SUDO_USER, SUDO_PASSWORD = "anna", "a 'password' of $udo"
"""The user on home2. The operator is root on the other hosts."""
PREVIOUS_RELEASE = "80f6454f6b6a"
"""The commit of 3.0.0."""
SSH_CONFIG = f"""
Host vps
    HostName {VPS_PUBLIC_IP}
Host home1
    HostName {LAN_MACHINES["home"]["home1"]}
Host home2
    HostName {LAN_MACHINES["home"]["home2"]}
    User {SUDO_USER}
Host *
    IdentityFile /etc/ssh/operator
    UserKnownHostsFile /etc/ssh/known_hosts
    StrictHostKeyChecking accept-new
    LogLevel ERROR
"""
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
COMMAND_TIMEOUT_S = 900.0


def build_previous_release() -> Path:
    """Return the directory of the previous release's files, which the first call builds."""
    directory = PROJECT / "build" / f"release-{PREVIOUS_RELEASE}"
    if not directory.exists():
        with TemporaryDirectory(dir="/var/tmp") as clone:
            script = (
                'git clone -q --no-checkout "$1" .; git checkout -q "$2"; '
                'PARTS="debs installer" ARCHES=$(dpkg --print-architecture) deploy/release.sh; mv dist "$3"'
            )
            argv = ["env", f"PATH={MACHINE_PATH}", "sh", "-ec", script, "sh", PROJECT, PREVIOUS_RELEASE, directory]
            subprocess.run(argv, cwd=clone, check=True)
    return directory


class RemoteLab:
    """The hosts have Docker and the images, but no weave. `stack` removes them."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        kernel.run("mount", "-t", "tmpfs", "tmpfs", str(directory))
        stack.callback(kernel.run, "umount", "--lazy", str(directory))
        self._directory = directory
        self.project = directory / "the operator's notes"
        self.underlay = WanUnderlay(directory, stack)
        self.underlay.add_machine("laptop")
        self._install_sshd(self._prepare_laptop())
        self.hosts = {
            name: BootedHost(name, self.underlay.netns(name), directory / name, directory / f"{name}-srv", INTERNET_IP)
            for name in HOSTS
        }
        for name, host in self.hosts.items():
            stack.callback(self.underlay.disconnect, name)
            stack.callback(host.cut_power)
        in_parallel(self._boot, HOSTS)

    def _prepare_laptop(self) -> str:
        """Configure ssh and Compose, and return the operator's public key."""
        plugins = self._directory / "docker" / "cli-plugins"
        plugins.mkdir(parents=True)
        (plugins / "docker-compose").symlink_to(BASE / "usr/libexec/docker/cli-plugins/docker-compose")
        self.project.mkdir()
        script = (
            "cat > /etc/ssh/ssh_config; ssh-keygen -qt ed25519 -N '' -f /etc/ssh/operator; cat /etc/ssh/operator.pub"
        )
        return self.underlay.succeed("laptop", script, SSH_CONFIG)

    def _install_sshd(self, public_key: str) -> None:
        """Install sshd and sudo in a layer above the home lab's disk, which the other tests use without them."""
        layer = self._directory / "sshd"
        for name in ("upper", "work", "root"):
            (layer / name).mkdir(parents=True)
        install = ["/usr/bin/env", "-i", *ENVIRONMENT, "sh", "-ec", INSTALL_SSHD, "sh", SUDO_PASSWORD, public_key]
        subprocess.run(["unshare", "--mount", "sh", "-ec", ENTER_LAYER, "sh", BASE, layer, *install], check=True)
        for name in HOSTS:
            (self._directory / name).mkdir()
            kernel.run("cp", "-a", str(layer / "upper"), str(self._directory / name))

    def _boot(self, name: str) -> None:
        (srv := self._directory / f"{name}-srv").mkdir()
        (srv / "busybox.tar").write_bytes(rootfs())
        self.underlay.connect(name)
        self.hosts[name].boot()
        self.hosts[name].succeed("docker import /srv/busybox.tar busybox")
        if name == "home2":
            (srv / "redis.tar").write_bytes(rootfs_with(package_file("/usr/bin/redis-server")))
            self.hosts[name].succeed("docker import /srv/redis.tar redis:7")

    def weave(self, *arguments: str | Path, stdin: str = "", status: int = 0) -> str:
        """Run weave on the laptop, in the project's directory, and return its output. It must end with `status`."""
        program = shutil.which("weave", path=str(PROJECT / ".venv" / "bin")) or "weave"
        argv = [*self.underlay.argv("laptop", 'cd "$0"; exec "$@"'), self.project, "env"]
        done = subprocess.run(
            [*argv, f"DOCKER_CONFIG={self._directory}/docker", program, *arguments],
            input=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,  # without a terminal, weave reads the password of sudo from its standard input
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )
        print(f"\n$ weave {' '.join(map(str, arguments))}\n{done.stdout}", flush=True)
        assert done.returncode == status
        return done.stdout

    def operate(self, *arguments: str | Path, status: int = 0) -> str:
        """Run a command that logs in to home2, and so needs the password of sudo."""
        return self.weave(*arguments, stdin=f"{SUDO_PASSWORD}\n", status=status)
