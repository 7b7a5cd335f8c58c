"""Receive the probes that peers address to the local bridge inside VXLAN."""

import socket

from weave.errors import EnvironmentFailure
from weave.net.crypt.limits import PROBE_BUFFER_BYTES
from weave.net.crypt.probe_sockets import receive_burst
from weave.net.vxlan_probe.probe import ETHERTYPE
from weave.system.linux.sockets import set_buffer_size


def open_frame_socket() -> socket.socket:
    """Return a socket that receives probe frames on every device, so that it outlasts a recreated bridge."""
    try:
        receiver = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.htons(ETHERTYPE))
    except OSError as exc:
        raise EnvironmentFailure(f"cannot open the sockets that probe VXLAN: {exc.strerror}") from exc
    set_buffer_size(receiver, socket.SO_RCVBUF, PROBE_BUFFER_BYTES)
    return receiver


async def receive_frames(receiver: socket.socket, bridge: str) -> list[bytes]:
    """Wait for frames, and return those that are addressed to the bridge."""
    return [
        frame
        for frame, (device, _, packet_type, *_) in await receive_burst(receiver)
        if device == bridge and packet_type == socket.PACKET_HOST
    ]
