"""Sockets for the kernel's notifications of changes (netlink multicast groups)."""

import errno
import socket
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, suppress

from weave.netlink.codec import KernelReply, split_datagram, string_attribute
from weave.netlink.connection import NetlinkFailure
from weave.netlink.constants import (
    AF_BRIDGE,
    AF_NETLINK,
    IFF_UP,
    IFLA_IFNAME,
    NETLINK_ADD_MEMBERSHIP,
    NEW_DEVICE,
    RTM_DELNEIGH,
    RTM_DELROUTE,
    RTM_NEWLINK,
    RTM_NEWNEIGH,
    RTM_NEWROUTE,
    SOL_NETLINK,
)
from weave.system.linux.sockets import (
    JUMP_IF_EQUAL,
    JUMP_IF_SET,
    LOAD_BYTE,
    LOAD_HALF,
    LOAD_WORD,
    RETURN,
    Instruction,
    attach_filter,
    detach_filter,
)

NOTIFICATION_BYTES = 1 << 16
"""Size for one `recv`; notifications have some hundred bytes."""
BUFFER_BYTES = 1 << 18
"""The buffer holds hundreds of notifications. After an overrun, the listener resyncs the whole state."""
_TYPE_OFFSET, _FAMILY_OFFSET, _IFINDEX_OFFSET = 4, 16, 20
"""The offsets of `nlmsg_type`, `ndm_family` and `ndm_ifindex` in a neighbour notification."""
_PORT_ID_OFFSET, _PREFIX_LENGTH_OFFSET = 12, 17
"""The offsets of `nlmsg_pid`, and of `rtm_dst_len` in a route notification."""
_DESTINATION_OFFSET = 40
"""The offset of the value of RTA_DST, which follows RTA_TABLE in a route notification."""
_FLAGS_OFFSET, _CHANGED_FLAGS_OFFSET, _NAME_OFFSET = 24, 28, 32
"""The offsets of `ifi_flags`, `ifi_change` and the first attribute, IFLA_IFNAME, in a link notification."""
_WHOLE_MESSAGE = 0xFFFFFFFF


def listen(
    protocol: int,
    groups: Iterable[int],
    buffer_bytes: int = BUFFER_BYTES,
    subject: str = "listen for changes in the kernel",
) -> socket.socket:
    """Return a non-blocking socket that joins these netlink multicast groups, in the calling thread's namespace.

    Notifications that overflow the receive buffer of `buffer_bytes` bytes are lost, and then `recv` fails once with
    ENOBUFS. If the socket cannot be opened, raise `NetlinkFailure` with `subject`.
    """
    with ExitStack() as undo:
        try:
            listener = undo.enter_context(
                socket.socket(AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK, protocol)
            )
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, buffer_bytes)
            listener.bind((0, 0))
            for group in groups:
                listener.setsockopt(SOL_NETLINK, NETLINK_ADD_MEMBERSHIP, group)
        except OSError as exc:
            raise NetlinkFailure(subject, exc.errno or 0) from exc
        undo.pop_all()
    return listener


def link_update_filter(example_name: str, prefix_length: int) -> list[Instruction]:
    """Return BPF instructions that drop RTM_NEWLINK notifications, unless the device was set down.

    They apply to the devices whose name has the length of `example_name`, and its first `prefix_length` characters.
    All other notifications continue with the instruction that follows.
    """
    name = string_attribute(IFLA_IFNAME, example_name)[: 4 + prefix_length]
    comparisons = [
        (LOAD_HALF, _TYPE_OFFSET, socket.htons(RTM_NEWLINK)),
        *((LOAD_BYTE, offset, byte) for offset, byte in enumerate(name, _NAME_OFFSET)),
    ]
    program: list[Instruction] = [
        (LOAD_WORD, 0, 0, _FLAGS_OFFSET),
        (JUMP_IF_SET, 3, 0, socket.htonl(IFF_UP)),
        (LOAD_WORD, 0, 0, _CHANGED_FLAGS_OFFSET),
        (JUMP_IF_EQUAL, 1, 0, NEW_DEVICE),
        (JUMP_IF_SET, 1, 0, socket.htonl(IFF_UP)),
        (RETURN, 0, 0, 0),
    ]
    for load, offset, expected in reversed(comparisons):
        program = [(load, 0, 0, offset), (JUMP_IF_EQUAL, 0, len(program), expected), *program]
    return program


def ignore_link_updates(listener: socket.socket, filters: Sequence[Instruction]) -> None:
    """Ask the kernel to drop the notifications that one or more concatenated `link_update_filter`s describe."""
    _try_attach_filter(listener, [*filters, (RETURN, 0, 0, _WHOLE_MESSAGE)])


def ignore_neighbours_except(listener: socket.socket, ifindex: int, first: Sequence[Instruction] = ()) -> None:
    """Make the kernel drop the notifications of ARP and ND entries on all other devices. FDB notifications pass.

    A socket has only one filter; the instructions `first` may drop other notifications. If the kernel refuses the
    filter, raise `NetlinkFailure`; the listener then receives all notifications.
    """
    program = [  # BPF loads in network byte order, but netlink uses the host's
        (LOAD_HALF, 0, 0, _TYPE_OFFSET),
        (JUMP_IF_EQUAL, 1, 0, socket.htons(RTM_NEWNEIGH)),
        (JUMP_IF_EQUAL, 0, 4, socket.htons(RTM_DELNEIGH)),
        (LOAD_BYTE, 0, 0, _FAMILY_OFFSET),
        (JUMP_IF_EQUAL, 2, 0, AF_BRIDGE),
        (LOAD_WORD, 0, 0, _IFINDEX_OFFSET),
        (JUMP_IF_EQUAL, 0, 1, socket.htonl(ifindex)),
        (RETURN, 0, 0, _WHOLE_MESSAGE),
        (RETURN, 0, 0, 0),
    ]
    try:
        detach_filter(listener)
        attach_filter(listener, [*first, *program])
    except OSError as exc:
        raise NetlinkFailure("filter the kernel's notifications", exc.errno or 0) from exc


def ignore_changes_by(listener: socket.socket, port_id: int) -> None:
    """Ask the kernel to drop the notifications that the requests of one netlink socket cause."""
    _try_attach_filter(
        listener,
        [
            (LOAD_WORD, 0, 0, _PORT_ID_OFFSET),
            (JUMP_IF_EQUAL, 1, 0, socket.htonl(port_id)),
            (RETURN, 0, 0, _WHOLE_MESSAGE),
            (RETURN, 0, 0, 0),
        ],
    )


def ignore_routes_except_default_and_global_ipv6(listener: socket.socket) -> None:
    """Ask the kernel to drop the notifications of routes with a prefix, unless it is IPv6 and in `::/2`.

    Each new veth pair adds link-local and multicast routes.
    """
    _try_attach_filter(
        listener,
        [
            (LOAD_HALF, 0, 0, _TYPE_OFFSET),
            (JUMP_IF_EQUAL, 1, 0, socket.htons(RTM_NEWROUTE)),
            (JUMP_IF_EQUAL, 0, 6, socket.htons(RTM_DELROUTE)),
            (LOAD_BYTE, 0, 0, _PREFIX_LENGTH_OFFSET),
            (JUMP_IF_EQUAL, 4, 0, 0),
            (LOAD_BYTE, 0, 0, _FAMILY_OFFSET),
            (JUMP_IF_EQUAL, 0, 3, socket.AF_INET6),
            (LOAD_BYTE, 0, 0, _DESTINATION_OFFSET),
            (JUMP_IF_SET, 1, 0, 0b1100_0000),
            (RETURN, 0, 0, _WHOLE_MESSAGE),
            (RETURN, 0, 0, 0),
        ],
    )


def _try_attach_filter(listener: socket.socket, program: Sequence[Instruction]) -> None:
    """Attach a filter that only saves wake-ups. The kernel may refuse it, so the reader must skip the same messages."""
    with suppress(OSError):
        attach_filter(listener, program)


def receive_notifications(listener: socket.socket) -> list[KernelReply] | None:
    """Return the waiting notifications, or None if some were lost; the caller then reads the whole state."""
    notifications: list[KernelReply] = []
    is_complete = True
    with suppress(BlockingIOError):
        while True:
            try:
                notifications += split_datagram(listener.recv(NOTIFICATION_BYTES))
            except OSError as exc:
                if exc.errno != errno.ENOBUFS:
                    raise
                is_complete = False
    return notifications if is_complete else None


def discard_notifications(listener: socket.socket) -> None:
    """Discard the waiting notifications, because the caller is about to resync the whole state."""
    with suppress(BlockingIOError):
        while True:
            try:
                listener.recv(NOTIFICATION_BYTES)
            except OSError as exc:
                if exc.errno != errno.ENOBUFS:
                    raise
