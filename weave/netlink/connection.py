"""Send netlink requests and wait for the kernel's replies, for a limited time.

rtnetlink does its work inside `sendmsg`, and the reply is ready when that call returns. So a blocking call in a trio
task takes a few microseconds, while a pass through the event loop takes 50 microseconds. Use a thread for requests that
may hold the rtnl lock for long, such as removing a veth device. Only one thread at a time may use a connection.

A batch requests one acknowledgement, for its last message. Errors are reported for each message. A socket stays in the
network namespace in which it was created.
"""

import errno
import os
import socket
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from struct import Struct
from typing import Self

from weave.errors import EnvironmentFailure
from weave.netlink.codec import HEADER, KernelReply, Message, read_dump_status, read_error, split_datagram
from weave.netlink.constants import (
    AF_NETLINK,
    NETLINK_CAP_ACK,
    NETLINK_EXT_ACK,
    NETLINK_GET_STRICT_CHK,
    NETLINK_ROUTE,
    NLM_F_ACK,
    NLM_F_DUMP,
    NLM_F_DUMP_INTR,
    NLM_F_REQUEST,
    NLMSG_DONE,
    NLMSG_ERROR,
    NLMSG_OVERRUN,
    SOL_NETLINK,
)

REPLY_TIMEOUT_S = 5
"""The reply timeout, exceeded only if the kernel's rtnl lock is stuck. The caller then retries later."""
RECEIVE_BYTES = 1 << 18
"""The receive size. The kernel sends dumps in chunks of up to 32 KiB, but a single link's message can be larger."""
BATCH_MESSAGES = 256
"""Messages for one `sendmsg`: about 15 KB. If all of them fail, the errors still fit the receive buffer."""
DUMP_ATTEMPTS = 20
"""The attempt limit for a dump that concurrent changes interrupt; such a dump may lack even unchanged entries."""
_TIMEVAL = Struct("@ll")

_PRIVILEGES = "run the router as root, or with CAP_NET_ADMIN and CAP_SYS_ADMIN"
EXPLANATIONS = {
    0: ("the kernel did not reply", "another process may be blocking the rtnl lock; see `dmesg`"),
    errno.EPERM: ("the process lacks the privilege", _PRIVILEGES),
    errno.EACCES: ("the kernel denied the request", _PRIVILEGES),
    errno.EOPNOTSUPP: ("this kernel lacks the feature", "load the modules bridge, veth and vxlan"),
    errno.EPROTONOSUPPORT: ("this kernel was built without the protocol", ""),
    errno.EAFNOSUPPORT: ("this kernel runs without that address family", "enable IPv6"),
    errno.EADDRINUSE: (
        "another overlay network or program uses that UDP port",
        "stop that program, or choose another port with --vxlan-port",
    ),
    errno.EXFULL: (
        "the bridge has reached the kernel's limit of 1,023 ports",
        "detach containers with `weave detach`, or run them on another host",
    ),
    errno.ENOBUFS: ("the kernel is short of memory", "weave will try again"),
    errno.ENOMEM: ("the kernel is short of memory", "weave will try again"),
    errno.ENOSPC: ("a kernel table is full", "see `dmesg` for the limit"),
    errno.EMFILE: ("the process has too many open files", "raise `ulimit -n` or the service's LimitNOFILE"),
    errno.ENFILE: ("the nftables set or the host's table of open files is full", ""),
    errno.ENODEV: ("the interface does not exist", ""),
    errno.ENETDOWN: ("the interface is down", ""),
    errno.ENETUNREACH: ("there is no route to the address or its gateway", ""),
    errno.EHOSTUNREACH: ("there is no route to the address or its gateway", ""),
    errno.EADDRNOTAVAIL: ("the interface does not have the address, or cannot use it", ""),
    errno.EEXIST: ("it already exists", ""),
    errno.ENOENT: ("it does not exist", ""),
    errno.ESRCH: ("it does not exist", ""),
    errno.EBUSY: ("it is in use", ""),
    errno.EINVAL: ("the kernel rejected a value as invalid", ""),
    errno.ERANGE: ("a value is outside the range that the kernel allows", ""),
    errno.EMSGSIZE: ("the request is larger than the netlink socket buffer", "raise net.core.wmem_default"),
}
"""The cause and the fix for each errno. The C library's texts mislead: EXFULL reads "Exchange full"."""


@dataclass(frozen=True, slots=True)
class BatchError:
    """The kernel's error for one message of a batch."""

    message_index: int
    """The index of the message in its batch."""
    code: int
    reason: str
    """The kernel's explanation, often empty."""


class NetlinkFailure(EnvironmentFailure):
    """The kernel rejected a request; `code` is the errno."""

    def __init__(self, subject: str, code: int, reason: str = "") -> None:
        cause, fix = EXPLANATIONS.get(code) or (f"the kernel rejected the request: {os.strerror(code)}", "")
        detail = f" ({reason})" if reason else ""
        super().__init__(f"cannot {subject}: {cause}{detail}{'; ' if fix else ''}{fix}")
        self.code = code


class NetlinkOverrun(EnvironmentFailure):
    """The socket overflowed and replies were lost. The kernel's state is unknown until it is read again."""

    def __init__(self, subject: str) -> None:
        super().__init__(f"cannot {subject}: the netlink socket overflowed; weave will read the kernel's state again")


class Netlink:
    """Owns one netlink socket."""

    def __init__(self, protocol: int = NETLINK_ROUTE) -> None:
        """Open the socket in the network namespace of the calling thread."""
        self.sent_message_count = 0
        self.error_count = 0
        self._sequence = 0
        try:
            self._socket = socket.socket(AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, protocol)
        except OSError as exc:
            raise NetlinkFailure("open a netlink socket", exc.errno or 0) from exc
        try:
            self._socket.bind((0, 0))
            for option in (NETLINK_CAP_ACK, NETLINK_EXT_ACK, NETLINK_GET_STRICT_CHK):
                self._socket.setsockopt(SOL_NETLINK, option, 1)
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, _TIMEVAL.pack(REPLY_TIMEOUT_S, 0))
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BYTES)
        except OSError as exc:
            self._socket.close()
            raise NetlinkFailure("open a netlink socket", exc.errno or 0) from exc

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()

    @property
    def port_id(self) -> int:
        """Return the port number that identifies this socket in the kernel's notifications."""
        return int(self._socket.getsockname()[0])

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()

    def run(self, messages: Sequence[Message], subject: str | Callable[[int], str]) -> None:
        """Execute all messages, even after an error; then raise `NetlinkFailure` for the first error.

        The error message reads "cannot <subject>". `subject` is a string, or a function that returns the string for the
        index of the failed message.
        """
        for error in self.run_collecting_errors(messages):
            text = subject if isinstance(subject, str) else subject(error.message_index)
            raise NetlinkFailure(text, error.code, error.reason)

    def run_collecting_errors(self, messages: Sequence[Message]) -> list[BatchError]:
        """Execute all messages in order, even after an error; return a `BatchError` for each rejected message."""
        errors: list[BatchError] = []
        for start in range(0, len(messages), BATCH_MESSAGES):
            errors += self._run_batch(messages[start : start + BATCH_MESSAGES], start)
        self.sent_message_count += len(messages)
        self.error_count += len(errors)
        return errors

    def transact(self, messages: Sequence[Message], subject: str) -> None:
        """Execute an atomic nfnetlink transaction. The first and the last message are the batch delimiters.

        nfnetlink does not acknowledge the closing delimiter, so NLM_F_ACK is set on the message before it.
        """
        first = self._send(messages, NLM_F_ACK, flagged=-2)
        last = first + len(messages) - 2
        self.sent_message_count += 1
        while True:
            for reply in self._receive(subject):
                if reply.message_type != NLMSG_ERROR or not first <= reply.sequence <= last:
                    continue
                code, reason = read_error(reply)
                if code:
                    self.error_count += 1
                    raise NetlinkFailure(subject, code, reason)
                if reply.sequence == last:
                    return

    def query(self, message: Message, subject: str) -> bytes:
        """Return the body of the only reply to a request."""
        first = self._send([message], 0)
        while True:
            for reply in self._receive(subject):
                if reply.sequence != first:
                    continue
                if reply.message_type == NLMSG_ERROR:
                    code, reason = read_error(reply)
                    raise NetlinkFailure(subject, code, reason)
                return reply.body

    def dump(self, message: Message, subject: str) -> list[bytes]:
        """Return the bodies of all replies, which form a consistent snapshot.

        Raise `NetlinkFailure` if the dump fails or is incomplete.
        """
        for _ in range(DUMP_ATTEMPTS):
            bodies, interrupted = self._dump_once(message, subject)
            if not interrupted:
                return bodies
        raise NetlinkFailure(subject, errno.EAGAIN, "concurrent changes interrupted every attempt at the netlink dump")

    def _dump_once(self, message: Message, subject: str) -> tuple[list[bytes], bool]:
        bodies: list[bytes] = []
        interrupted = False
        for piece, is_interrupted in self.dump_in_chunks(message, subject):
            bodies += piece
            interrupted = interrupted or is_interrupted
        return bodies, interrupted

    def dump_in_chunks(self, message: Message, subject: str) -> Iterator[tuple[list[bytes], bool]]:
        """Yield the replies of a dump in batches, each with a flag that is True if the kernel set NLM_F_DUMP_INTR.

        The flag means that the kernel's state changed during the dump, so the dump may lack entries. Other tasks may
        run between two batches, but may not use this connection.
        """
        first = self._send([message._replace(flags=message.flags | NLM_F_DUMP)], 0)
        while True:
            bodies: list[bytes] = []
            interrupted = is_complete = False
            for reply in self._receive(subject):
                if reply.sequence != first:
                    continue
                interrupted = interrupted or bool(reply.flags & NLM_F_DUMP_INTR)
                if reply.message_type == NLMSG_DONE:
                    code, reason = read_dump_status(reply)
                    if code:
                        raise NetlinkFailure(subject, code, reason)
                    is_complete = True
                elif reply.message_type == NLMSG_ERROR:
                    code, reason = read_error(reply)
                    raise NetlinkFailure(subject, code, reason)
                else:
                    bodies.append(reply.body)
            yield bodies, interrupted
            if is_complete:
                return

    def _run_batch(self, messages: Sequence[Message], offset: int) -> list[BatchError]:
        first = self._send(messages, NLM_F_ACK)
        last = first + len(messages) - 1
        errors: list[BatchError] = []
        while True:
            for reply in self._receive("apply a network change"):
                if reply.message_type != NLMSG_ERROR or not first <= reply.sequence <= last:
                    continue
                code, reason = read_error(reply)
                if code:
                    errors.append(BatchError(offset + reply.sequence - first, code, reason))
                if reply.sequence == last:
                    return errors

    def _send(self, messages: Sequence[Message], extra_flags: int, flagged: int = -1) -> int:
        """Send all netlink messages in one datagram; return the first sequence number.

        `extra_flags` is added to the flags of the message at index `flagged`.
        """
        first = self._sequence + 1
        self._sequence += len(messages)
        marked = first + flagged % len(messages)
        pieces = []
        for sequence, (kind, flags, body) in enumerate(messages, first):
            all_flags = flags | NLM_F_REQUEST | (extra_flags if sequence == marked else 0)
            pieces.append(HEADER.pack(HEADER.size + len(body), kind, all_flags, sequence, 0))
            pieces.append(body)
            pieces.append(bytes(-len(body) & 3))
        try:
            self._socket.send(b"".join(pieces))
        except OSError as exc:
            raise NetlinkFailure("send a netlink request", exc.errno or 0) from exc
        return first

    def _receive(self, subject: str) -> list[KernelReply]:
        try:
            data = self._socket.recv(RECEIVE_BYTES)
        except BlockingIOError as exc:
            raise NetlinkFailure(f"{subject} within {REPLY_TIMEOUT_S} s", 0) from exc
        except OSError as exc:
            if exc.errno == errno.ENOBUFS:
                self._drain()
                raise NetlinkOverrun(subject) from exc
            raise NetlinkFailure(subject, exc.errno or 0) from exc
        replies = split_datagram(data)
        if any(reply.message_type == NLMSG_OVERRUN for reply in replies):
            raise NetlinkOverrun(subject)
        return replies

    def _drain(self) -> None:
        """Discard the queued replies, because the kernel sends nothing after an overflow until the socket is empty."""
        with suppress(OSError):
            while True:
                self._socket.recv(RECEIVE_BYTES, socket.MSG_DONTWAIT)
