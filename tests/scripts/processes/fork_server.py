"""Import modules once, and fork a process for each request. `tests/lab/forking.py` is the client.

Arguments: the descriptor of a SOCK_SEQPACKET socket, the module whose `main` a process runs, and further modules.

A request is a JSON object with the keys `netns`, `argv` and `environment`. It carries three descriptors: a socket for
the replies, stdout and stderr. The replies are two lines: the PID of the process, and later its return code.

This script imports few modules, so that a router has the same modules as after `python -m weave.router`.
"""

import ctypes
import gc
import json
import os
import signal
import socket
import sys
from importlib import import_module
from pathlib import Path

MAX_REQUEST_BYTES = 1 << 17
MS_BIND, MS_REC, MS_SLAVE = 0x1000, 0x4000, 0x80000
MNT_DETACH = 2

libc = ctypes.CDLL(None, use_errno=True)


def mount(source: object, target: object, flags: int, kind: bytes = b"none") -> None:
    if libc.mount(str(source).encode(), str(target).encode(), kind, ctypes.c_ulong(flags), None):
        raise OSError(ctypes.get_errno(), f"cannot mount {target}: {os.strerror(ctypes.get_errno())}")


def enter_namespace(netns: str) -> None:
    """Enter a network namespace with its own /sys and /etc files, as ip-netns(8) describes for `exec`."""
    with Path("/run/netns", netns).open("rb") as handle:
        os.setns(handle, os.CLONE_NEWNET)
    os.unshare(os.CLONE_NEWNS)
    mount("", "/", MS_SLAVE | MS_REC)
    flags = os.statvfs("/sys").f_flag & os.ST_RDONLY if libc.umount2(b"/sys", MNT_DETACH) else 0
    mount(netns, "/sys", flags, b"sysfs")
    for path in Path("/etc/netns", netns).glob("*"):
        mount(path, Path("/etc", path.name), MS_BIND)


def fork_and_report(replies: int) -> None:
    """Return in a child process. The parent reports the child's PID and return code, and exits."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    pid = os.fork()
    if not pid:
        os.close(replies)
        return
    try:
        os.write(replies, b"%d\n" % pid)
        os.write(replies, b"%d\n" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
    finally:  # a client that needs no return code has closed its socket
        os._exit(0)


def serve(requests: socket.socket) -> None:
    """Return in each requested process, after setting the process up. Exit when the client closes the socket."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel reaps the children
    while True:
        message, descriptors, _, _ = socket.recv_fds(requests, MAX_REQUEST_BYTES, 3)
        if not message:
            os._exit(0)
        if not os.fork():
            break
        for descriptor in descriptors:
            os.close(descriptor)
    requests.close()
    replies, *outputs = descriptors
    fork_and_report(replies)
    os.setsid()
    for number, descriptor in enumerate(outputs, start=1):
        os.dup2(descriptor, number)
        os.close(descriptor)
    request = json.loads(message)
    enter_namespace(request["netns"])
    sys.argv[:] = request["argv"]
    os.environ.clear()
    os.environ.update(request["environment"])


gc.disable()
program, *_ = [import_module(name) for name in sys.argv[2:]]
gc.freeze()  # a collection in a child would copy the shared pages
gc.enable()
serve(socket.socket(fileno=int(sys.argv[1])))
program.main()
