"""Send gratuitous ARP, neighbour advertisements and multicast queries on an interface. Blocking.

Two steps are slow: flooding a broadcast to every bridge port, and closing a packet socket, for which the kernel
synchronises all CPUs. `queue_gratuitous_arp_ndp` defers both steps, so that its caller can run them on another thread.
"""

import errno
import logging
import socket
from collections.abc import Sequence
from contextlib import ExitStack

from weave.errors import EnvironmentFailure
from weave.logs import fields

log = logging.getLogger("weave.net")

GOING_DOWN = frozenset({errno.ENODEV, errno.ENXIO, errno.ENETDOWN, errno.ENOBUFS})
"""The errors of an interface that is being removed. They are ignored, because its frames are no longer needed."""


def queue_gratuitous_arp_ndp(interface: str, frames: Sequence[bytes], deferred: ExitStack) -> None:
    """Prepare gratuitous ARP and NDP frames for an interface. They are sent when the exit stack `deferred` closes."""
    if not frames:
        return
    try:
        raw = deferred.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_CLOEXEC, 0))
        raw.bind((interface, 0))
    except OSError as exc:
        if exc.errno not in GOING_DOWN:
            raise EnvironmentFailure(
                f"cannot open a packet socket on {interface}: {exc.strerror}; weave needs CAP_NET_RAW"
            ) from exc
    else:
        deferred.callback(_send_frames, raw, interface, frames)


def _send_frames(packet_socket: socket.socket, interface: str, frames: Sequence[bytes]) -> None:
    try:
        for frame in frames:
            packet_socket.send(frame)
    except OSError as exc:
        if exc.errno not in GOING_DOWN:
            log.warning(
                "cannot send gratuitous ARP or multicast queries; neighbour caches may be stale for a few seconds",
                extra=fields(interface=interface, reason=exc.strerror),
            )
