"""Open listening TCP sockets, set the size of socket buffers, and attach socket filters."""

import ctypes
import errno
import socket
import struct
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

_FORCED = {socket.SO_SNDBUF: 32, socket.SO_RCVBUF: 33}
"""SO_SNDBUFFORCE and SO_RCVBUFFORCE, which Python does not define."""
_SO_ATTACH_FILTER = 26
_SO_DETACH_FILTER = 27
LOAD_WORD = 0x20
LOAD_HALF = 0x28
LOAD_BYTE = 0x30
JUMP_IF_EQUAL = 0x15
JUMP_IF_SET = 0x45
RETURN = 0x06
"""Opcodes of classic BPF: linux/bpf_common.h."""
Instruction = tuple[int, int, int, int]


def is_socket_listening(path: Path) -> bool:
    """Return whether a process is listening on this unix socket. The call does not block if the backlog is full."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as probe:
        return probe.connect_ex(str(path)) in (0, errno.EAGAIN)


def attach_filter(sock: socket.socket, program: Sequence[Instruction]) -> None:
    """Attach a classic BPF program. An instruction is (opcode, jump if true, jump if false, operand)."""
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *instruction) for instruction in program))
    sock.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, struct.pack("HP", len(program), ctypes.addressof(code)))


def detach_filter(sock: socket.socket) -> None:
    """Remove the socket's BPF program, if it has one."""
    with suppress(FileNotFoundError):
        sock.setsockopt(socket.SOL_SOCKET, _SO_DETACH_FILTER, 0)


def set_buffer_size(sock: socket.socket, option: int, size: int) -> None:
    """Set SO_SNDBUF or SO_RCVBUF. Only root outside a user namespace can exceed the limit in net.core.[rw]mem_max."""
    try:
        sock.setsockopt(socket.SOL_SOCKET, _FORCED[option], size)
    except PermissionError:
        sock.setsockopt(socket.SOL_SOCKET, option, size)


def listen_tcp(address: str, port: int, backlog: int) -> socket.socket:
    """Return a socket that listens at this address and port; raise `OSError` if that fails.

    A socket for an IPv6 address does not accept IPv4. A restarted process can listen while old connections are in
    TIME_WAIT.
    """
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    listener = socket.socket(family, socket.SOCK_STREAM)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        listener.bind((address, port))
        listener.listen(backlog)
    except OSError:
        listener.close()
        raise
    return listener
