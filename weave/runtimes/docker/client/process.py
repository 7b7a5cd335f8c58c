"""Find out from /proc whether dockerd accepts connections, without connecting to it.

After `systemctl stop docker`, systemd still listens on `docker.socket`, and one connection starts Docker and its
containers again. So does a connection during the shutdown, which waits in the socket's backlog. A stopping dockerd
closes its listening socket first, and then stops its containers.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from weave.system.linux.procfs import PROC, list_pids, read_process_file

PROGRAM = b"dockerd"
LISTENING = "00010000"
"""The flags of a listening socket in /proc/net/unix."""


class DaemonProcess:
    """Tracks the dockerd that serves one API socket."""

    def __init__(self, socket_path: Path, proc: Path = PROC) -> None:
        self._socket_path = socket_path
        self._proc = proc
        self._pid = 0
        self._listeners = frozenset[str]()
        """The API socket of `_pid`, as the links in /proc/PID/fd name it."""
        self._served_pid = 0
        """The last daemon that has served its API."""

    def mark_serving(self) -> None:
        """Record that the current daemon has finished starting."""
        self._served_pid = self._pid

    def is_new(self) -> bool:
        """Return whether the API socket belongs to a dockerd that has not served its API yet."""
        return self._pid != self._served_pid and self._has_listener(self._pid, self._listeners)

    def is_accepting(self) -> bool:
        """Return whether dockerd runs, and has not begun to stop."""
        if self._pid and self._has_listener(self._pid, self._listeners):
            return True
        if not self._socket_path.exists():
            return False
        daemons = list(self._list_daemons())
        for pid in daemons:
            listeners = frozenset(self._list_listeners(pid))
            if self._has_listener(pid, listeners):
                self._pid, self._listeners = pid, listeners
                return True
        # A daemon that has never had the socket is starting, or is behind a socket proxy.
        return any(pid != self._pid and self._is_in_host_netns(pid) for pid in daemons)

    def _list_daemons(self) -> Iterator[int]:
        for pid in list_pids(self._proc):
            with suppress(OSError):  # the process has exited
                if PROGRAM in read_process_file(pid, "comm", self._proc):
                    yield pid

    def _list_listeners(self, pid: int) -> Iterator[str]:
        """Yield the sockets that listen at the API's path in the network namespace of a process."""
        with suppress(OSError):
            for line in os.fsdecode(read_process_file(pid, "net/unix", self._proc)).splitlines():
                match line.split(maxsplit=7):
                    case [_, _, _, flags, _, _, inode, path] if flags == LISTENING and self._is_api_path(pid, path):
                        yield f"socket:[{inode}]"

    def _is_api_path(self, pid: int, path: str) -> bool:
        with suppress(OSError):  # an abstract socket, or a deleted file
            return self._socket_path.samefile(f"{self._proc}/{pid}/root{path}")
        return False

    def _has_listener(self, pid: int, listeners: frozenset[str]) -> bool:
        with suppress(OSError), os.scandir(f"{self._proc}/{pid}/fd") as descriptors:
            for descriptor in descriptors:
                with suppress(FileNotFoundError):  # the daemon has just closed the file
                    if os.readlink(descriptor) in listeners:
                        return True
        return False

    def _is_in_host_netns(self, pid: int) -> bool:
        """Return whether a daemon is this host's, rather than a Docker in Docker."""
        try:
            return os.path.samefile(f"{self._proc}/{pid}/ns/net", f"{self._proc}/self/ns/net")
        except OSError as exc:
            return isinstance(exc, PermissionError)  # a security module must not cut the router off from Docker
