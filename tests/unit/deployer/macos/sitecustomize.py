"""Make this interpreter resemble that of a Mac: it has none of Python's interfaces to Linux, and none of weave's."""

import ctypes
import fcntl
import os
import resource
import select
import signal
import socket
import subprocess  # noqa: F401 - chooses its implementation at the import
import sys
import sysconfig
import time

LINUX_MODULES = ("pyroute2", "trio", "weave.netlink", "weave.nft", "weave.net", "weave.system.linux")
LINUX_PREFIXES = {
    fcntl: ("F_SETPIPE", "F_GETPIPE", "F_SEAL", "F_ADD_SEALS"),
    os: ("O_PATH", "O_TMPFILE", "O_NOATIME", "CLONE_", "setns", "unshare", "pidfd_", "memfd_", "sched_", "splice",
         "getxattr", "listxattr", "setxattr", "fdatasync", "pipe2", "posix_fa", "eventfd", "copy_file_range", "statx"),
    resource: ("prlimit",),
    select: ("epoll",),
    signal: ("pidfd_", "SIGRT", "sigtimedwait"),
    socket: ("AF_NETLINK", "AF_PACKET", "NETLINK_", "SOCK_CLOEXEC", "SOCK_NONBLOCK", "SO_PEERCRED", "SO_MARK"),
    time: ("CLOCK_BOOTTIME",),
}  # fmt: skip


class LinuxModules:
    def find_spec(self, name: str, *_: object) -> None:
        if name in LINUX_MODULES:
            raise ImportError(f"{name} is only for hosts")


def refuse_proc(event: str, arguments: tuple) -> None:
    if event == "open" and str(arguments[0]).startswith(("/proc/", "/sys/")):
        raise AssertionError(f"a Mac has no {arguments[0]}")


sysconfig.get_config_vars()
for module, prefixes in LINUX_PREFIXES.items():
    for attribute in [name for name in vars(module) if name.startswith(prefixes)]:
        delattr(module, attribute)
os.process_cpu_count = os.cpu_count
ctypes.CDLL = None
sys.meta_path.insert(0, LinuxModules())
sys.addaudithook(refuse_proc)
sys.platform = "darwin"
