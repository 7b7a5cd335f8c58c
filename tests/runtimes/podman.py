"""Podman 5 of Debian 13 on a host of the lab, with the methods of `Dockerd`. It keeps everything in one directory."""

import os
import shlex
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from tests.lab.busybox import rootfs
from tests.lab.dockerd import IMAGE, clear_network_state
from tests.lab.releases import release
from tests.programs import program
from weave.install.layout import PLUGIN_SCRIPT
from weave.lab import kernel
from weave.lab.lab import Lab
from weave.lab.names import namespace

CONFIGURATION = """
[network]
network_backend = "netavark"
network_config_dir = "{place}/networks"
netavark_plugin_dirs = ["{place}/plugins"]
firewall_driver = "nftables"
[containers]
# Podman would raise the limits, which a root without CAP_SYS_RESOURCE cannot.
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
default_capabilities = ["NET_BIND_SERVICE", "NET_RAW", "DAC_OVERRIDE"]
[engine]
lock_type = "file"
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "none"
helper_binaries_dir = ["{root}/usr/lib/podman"]
"""


def _write_script(path: Path, *argv: object) -> None:
    path.write_text(f'#!/bin/sh\nexec {shlex.join(map(str, argv))} "$@"\n')
    path.chmod(0o755)


class Podman:
    """Runs Podman in a mount namespace of its own, in which `resolv_conf` is the host's resolv.conf."""

    def __init__(self, lab: Lab, host: str, place: Path, resolv_conf: Path) -> None:
        self.place = place
        self._host = namespace(lab.name, host)
        self._root = release("trixie+podman", "make test-runtimes").root
        (place / "plugins").mkdir(exist_ok=True)
        (place / "containers.conf").write_text(CONFIGURATION.format(place=place, root=self._root))
        plugin = (program("env"), f"WEAVE_SOCKET={lab.socket(host)}", sys.executable, "-ISE", PLUGIN_SCRIPT)
        _write_script(place / "plugins" / "weave", *plugin)
        # /run/netns stays shared, because the router must see Podman's mounts there. /run/containers has the state of
        # aardvark-dns, whatever the options say.
        mount = (
            'mkdir -p /run/containers && for path in /run/containers "$(realpath /etc/resolv.conf)"; do '
            'mount --make-private "$(stat -c %m "$path")" || exit; done && mount -t tmpfs tmpfs /run/containers && '
            f"mount --bind {resolv_conf} /etc/resolv.conf && echo && exec sleep infinity"
        )
        enter = ("nsenter", f"--net={kernel.NETNS_DIR / self._host}")
        self._mounts = subprocess.Popen(
            [*enter, "unshare", "--mount", "--propagation=unchanged", "sh", "-c", mount],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
        )
        assert self._mounts.stdout is not None
        assert self._mounts.stdout.readline() == b"\n", "cannot mount for Podman"
        _write_script(
            place / "podman",
            *("nsenter", f"--target={self._mounts.pid}", "--net", "--mount"),
            *("env", f"CONTAINERS_CONF={place}/containers.conf", self._root / "usr/bin/podman"),
            *(f"--root={place}/root", f"--runroot={place}/run", f"--tmpdir={place}/tmp", "--storage-driver=vfs"),
        )

    def start(self) -> None:
        """Start the containers, as podman-restart.service does at boot."""
        self.run("start", "--all", "--filter=restart-policy=always")

    def cut_power(self) -> None:
        """End the containers as a power cut does: nothing in /run and in the kernel survives."""
        fields = "{{.Id}} {{.State.ConmonPid}} {{.State.Pid}} {{.NetworkSettings.SandboxKey}}"
        for line in self.run("inspect", "-f", fields, *self.run("ps", "-q").split()).splitlines():
            container, *pids, netns = line.split()
            for pid in pids:
                with suppress(ProcessLookupError):
                    os.kill(int(pid), signal.SIGKILL)
            kernel.run("runc", "delete", "--force", container)
            kernel.delete_namespace(Path(netns).name)
        for directory in ("run", "tmp"):
            shutil.rmtree(self.place / directory)
        clear_network_state(self._host)

    def close(self) -> None:
        """Remove the containers and the mounts."""
        self.call("rm", "--all", "--force", "--time=0")
        self._mounts.kill()
        self._mounts.communicate()

    def add_image(self) -> None:
        """Make an image out of the machine's static busybox."""
        archive = self.place / "image.tar"
        archive.write_bytes(rootfs())
        self.run("import", "--quiet", str(archive), IMAGE)

    def call(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run a `podman` command."""
        command = [str(self.place / "podman"), *words]
        return subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, timeout=90
        )

    def run(self, *words: str) -> str:
        """Run a `podman` command that must succeed, and return its output."""
        done = self.call(*words)
        assert done.returncode == 0, f"podman {' '.join(words)}: {done.stderr}"
        return done.stdout.strip()

    def create_network(self, name: str, *options: str) -> None:
        """Create a weave network."""
        self.run("network", "create", "-d", "weave", *options, name)

    def start_project(self, project: str, file: Path, *arguments: str) -> None:
        """Create and start a Compose project. `arguments` are those of `up`."""
        self.compose(project, file, "up", "-d", *arguments)

    def compose(self, project: str, file: Path, *words: str) -> str:
        """Run podman-compose, which must succeed, and return its output."""
        options = (f"--podman-path={self.place}/podman", "--in-pod=false", "-p", project, "-f", file)
        done = subprocess.run(
            [program("/usr/bin/python3"), "-m", "podman_compose", *options, *words],
            env={**os.environ, "IMAGE": IMAGE, "PYTHONPATH": str(self._root / "usr/lib/python3/dist-packages")},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            timeout=100,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def service(self, project: str, name: str) -> str:
        """Return the id of the container that Compose made for a service."""
        labels = (f"com.docker.compose.project={project}", f"com.docker.compose.service={name}")
        [container] = self.run("ps", "-q", *(f"--filter=label={label}" for label in labels)).split()
        return container
