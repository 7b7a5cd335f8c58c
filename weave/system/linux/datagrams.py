"""Bindings for recvmmsg(2) and sendmmsg(2), which receive or send a batch of datagrams.

A batch is an array of `struct mmsghdr`. Each element points to a socket address and to one datagram's buffers.
"""

import ctypes


class Msghdr(ctypes.Structure):
    """The kernel's `struct msghdr`."""

    _fields_ = [
        ("name", ctypes.c_void_p),
        ("namelen", ctypes.c_uint32),
        ("iov", ctypes.c_void_p),
        ("iovlen", ctypes.c_size_t),
        ("control", ctypes.c_void_p),
        ("controllen", ctypes.c_size_t),
        ("flags", ctypes.c_int),
    ]


class Mmsghdr(ctypes.Structure):
    """The kernel's `struct mmsghdr`: a message, and how many bytes were received or sent."""

    _fields_ = [("message", Msghdr), ("length", ctypes.c_uint32)]


MSG_DONTWAIT = 0x40
NAME_BYTES = 32
"""Room for one socket address; a sockaddr_in6 has 28 bytes."""
IOVEC_BYTES = 16
MMSGHDR_BYTES = ctypes.sizeof(Mmsghdr)
LENGTH_WORD = Mmsghdr.length.offset // 4
"""The index of `length` in a `struct mmsghdr` that is read as 32-bit words."""

libc = ctypes.CDLL(None, use_errno=True)
recvmmsg = libc.recvmmsg
recvmmsg.argtypes = [ctypes.c_int, ctypes.c_void_p, ctypes.c_uint, ctypes.c_int, ctypes.c_void_p]
sendmmsg = libc.sendmmsg
sendmmsg.argtypes = [ctypes.c_int, ctypes.c_void_p, ctypes.c_uint, ctypes.c_int]


def allocate_pinned_buffer(length: int) -> tuple[memoryview, int]:
    """Allocate a buffer that never moves in memory; return the buffer and its memory address."""
    area = (ctypes.c_char * length)()
    return memoryview(area).cast("B"), ctypes.addressof(area)
