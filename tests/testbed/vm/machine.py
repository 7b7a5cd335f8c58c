"""Run a command on a stock kernel: this machine's, user-mode Linux, or Debian's unmodified kernel in QEMU.

A guest has one core and no network device. It sees this machine's files at the same paths, and gets the caller's
directory and environment. Its changes are lost when it stops.

User-mode Linux runs in real time, so it needs a core of its own. QEMU's clock advances by 1 ns per instruction
(`-icount`), so its timeouts depend neither on the speed of the emulation nor on this machine's load.
"""

import os
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO

from tests.lab.stock import describe_missing_feature
from tests.programs import PROJECT, package_file

DEADLINE_S = 4 * 3600.0
"""Ends a guest that hangs. `make test-stock` can take over an hour."""
POLL_S = 0.2
CONSOLE_SHOWN_CHARACTERS = 4000
UML_OPTIONS = "mem=8G seccomp=auto con=null con0=null,fd:1"
"""The home lab keeps its disks in memory. The host allocates only the pages that the guest touches."""
MAX_MAP_COUNT = Path("/proc/sys/vm/max_map_count")
UML_MAP_COUNT = 1 << 20
"""Each page of a guest's process can be one mapping on the host. At the kernel's default limit of 65,530, a process
with over 256 MiB can repeat one page fault forever, and no timeout in the guest ends it."""
QEMU = (
    "qemu-system-x86_64 -machine pc -accel tcg -icount shift=0 -cpu Westmere -smp 1 -m 2G -nographic -no-reboot "
    "-nodefaults -serial stdio"
)
QEMU_KERNEL_OPTIONS = "console=ttyS0 quiet panic=-1 mitigations=off no_timer_check norandmaps"
"""On a loaded host, the kernel's timer check at boot can miss its interrupts and panic.

With ASLR, QEMU would translate the code of each new process again.
"""
BOOT_MODULES = ("virtio_pci", "9pnet_virtio", "9p", "overlay")


@dataclass(frozen=True, slots=True)
class Guest:
    """How a kernel boots, and how it mounts the host's files."""

    argv: Sequence[str]
    kernel_tree: Path
    mount_host: str
    mount_shared: str
    boot_modules: Sequence[Path] = ()


def run(argv: Sequence[str], output: IO[bytes], *, suite: str | None = None) -> int:
    """Run a command, write its output to a file, and return its exit status. `suite` selects QEMU."""
    if suite is None and not describe_missing_feature():
        return subprocess.call(argv, stdout=output, stderr=subprocess.STDOUT, timeout=DEADLINE_S)
    # Otherwise each guest would compile the modules again.
    subprocess.run(
        [sys.executable, "-m", "compileall", "-q", "weave", "store", "bench", "tests"], cwd=PROJECT, check=True
    )
    with TemporaryDirectory(prefix="weave-guest-") as directory:
        shared = Path(directory)
        guest = _user_mode_linux(shared) if suite is None else _qemu(suite, shared)
        command = shlex.join(["env", "-i", *(f"{name}={value}" for name, value in os.environ.items()), *argv])
        (shared / "command").write_text(f"cd {shlex.quote(str(Path.cwd()))} && exec {command}\n")
        _write_initrd(guest, shared)
        _boot(guest, shared, output)
        if not (shared / "status").exists():
            console = (shared / "console").read_text(errors="replace")[-CONSOLE_SHOWN_CHARACTERS:]
            raise RuntimeError(f"the guest crashed, or exceeded {DEADLINE_S:g} s; its console:\n{console}")
        return int((shared / "status").read_text())


def _boot(guest: Guest, shared: Path, output: IO[bytes]) -> None:
    """Run the guest until it powers off or the deadline passes, and copy the command's output as it appears."""
    deadline = time.monotonic() + DEADLINE_S
    with (
        (shared / "console").open("wb") as console,
        (shared / "output").open("w+b") as written,
        # User-mode Linux signals its whole process group when it halts.
        subprocess.Popen(
            ["setpriv", "--pdeathsig=TERM", *guest.argv],
            stdin=subprocess.DEVNULL,
            stdout=console,
            stderr=console,
            start_new_session=True,
        ) as process,
    ):
        try:
            while process.returncode is None and time.monotonic() < deadline:
                with suppress(subprocess.TimeoutExpired):
                    process.wait(POLL_S)
                output.write(written.read())
                output.flush()
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def _user_mode_linux(shared: Path) -> Guest:
    subprocess.run([PROJECT / "scripts/programs.sh", "uml"], check=True)
    tree = Path(subprocess.check_output([PROJECT / "scripts/uml.sh"], text=True).strip())
    if int(MAX_MAP_COUNT.read_text()) < UML_MAP_COUNT:
        print(f"raising vm.max_map_count to {UML_MAP_COUNT} for user-mode Linux", file=sys.stderr)
        MAX_MAP_COUNT.write_text(str(UML_MAP_COUNT))
    # Each system call switches between two processes of the host, which is much faster on one core.
    pinned = ["taskset", "--cpu-list", str(max(os.sched_getaffinity(0)))]
    kernel = [f"{tree}/linux", *UML_OPTIONS.split(), f"initrd={shared}/initrd", f"uml_dir={shared}"]
    return Guest([*pinned, *kernel], tree, "-t hostfs -o ro none", f"-t hostfs -o {shlex.quote(str(shared))} none")


def _qemu(suite: str, shared: Path) -> Guest:
    tree = _unpack_kernel(suite)
    [kernel] = tree.glob("boot/vmlinuz-*")
    export = "local,security_model=none,multidevs=remap"
    argv = [
        *QEMU.split(),
        *("-virtfs", f"{export},mount_tag=host,path=/,readonly=on"),
        *("-virtfs", f"{export},mount_tag=shared,path={shared}"),
        *("-kernel", str(kernel), "-initrd", f"{shared}/initrd", "-append", QEMU_KERNEL_OPTIONS),
    ]
    mount = "-t 9p -o trans=virtio,version=9p2000.L,msize=512000"
    modules = _boot_modules(tree, kernel.name.removeprefix("vmlinuz-"))
    return Guest(argv, tree, f"{mount},ro,cache=loose host", f"{mount} shared", modules)


def _unpack_kernel(suite: str) -> Path:
    """Install the emulator, and return a directory with the kernel and the modules of a Debian release."""
    tree = PROJECT / "build/vm-kernel" / suite
    subprocess.run([PROJECT / "scripts/programs.sh", "vm"], check=True)
    subprocess.run([PROJECT / "scripts/unpack-debian.sh", suite, "amd64", tree, "linux-image-amd64"], check=True)
    if not (modules := tree / "lib/modules").exists():  # since Debian 13, the modules are below /usr
        modules.parent.mkdir(exist_ok=True)
        modules.symlink_to("../usr/lib/modules")
    return tree


def _write_initrd(guest: Guest, shared: Path) -> None:
    """Write an initramfs with busybox, `init.sh`, and the modules that mount the host's file system."""
    root = shared / "initramfs"
    for directory in ("bin", "modules"):
        (root / directory).mkdir(parents=True)
    shutil.copy(package_file("/usr/bin/busybox"), root / "bin")
    shutil.copy(Path(__file__).with_name("init.sh"), root / "init")
    (root / "settings").write_text(
        f"KERNEL_TREE={shlex.quote(str(guest.kernel_tree.resolve()))}\n"
        f'mount_host() {{ mount {guest.mount_host} "$1"; }}\n'
        f'mount_shared() {{ mount {guest.mount_shared} "$1"; }}\n'
    )
    for position, module in enumerate(guest.boot_modules):
        shutil.copy(module, root / "modules" / f"{position:02}-{module.name}")
    paths = "".join(f"{path.relative_to(root)}\n" for path in sorted(root.rglob("*")))
    archive = shared / "initrd"
    subprocess.run(
        ["cpio", "--create", "--quiet", "-H", "newc", "-O", archive], input=paths, cwd=root, text=True, check=True
    )


def _boot_modules(tree: Path, release: str) -> list[Path]:
    """Return the files of `BOOT_MODULES` and of their dependencies, in load order."""
    if not (tree / "lib/modules" / release / "modules.dep.bin").exists():
        subprocess.run(["/sbin/depmod", "--basedir", tree, release], check=True)
    command = ["/sbin/modprobe", "--dirname", tree, "--set-version", release, "--show-depends", "--all", *BOOT_MODULES]
    steps = [line.split() for line in subprocess.check_output(command, text=True).splitlines()]
    return list(dict.fromkeys(Path(step[1]) for step in steps if step[0] == "insmod"))
