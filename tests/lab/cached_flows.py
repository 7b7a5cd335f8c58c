"""Sockets in the namespaces of a lab, with which a test sends single packets and captures them, without processes."""

import fcntl
import socket
import struct
from array import array
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from itertools import count

from tests.lab.world import SETTLE_S, World
from weave.lab import kernel
from weave.lab.names import namespace
from weave.net.host import namespace as namespaces

ETH_P_ALL, SO_RCVBUFFORCE = 3, 33
SIOCETHTOOL, ETHTOOL_STXCSUM, ETHTOOL_STSO, ETHTOOL_SGRO = 0x8946, 0x17, 0x1F, 0x2C
SIOCGIFINDEX, SOL_PACKET, PACKET_ADD_MEMBERSHIP, PACKET_MR_PROMISC = 0x8933, 263, 1, 1
UDP_SEGMENT = 103
BUFFER_BYTES = 1 << 22
BURST = 100
"""Enough datagrams to make a port and a flow busy."""
_numbers = count()


def family_of(address: str) -> int:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


@dataclass(frozen=True, slots=True)
class Sockets:
    """Opens sockets in a lab's namespaces, and closes them with `stack`."""

    world: World
    stack: ExitStack

    def open(self, place: Sequence[str], family: int, kind: int) -> socket.socket:
        """Open a socket on a host, such as `["h1"]`, or in a container, such as `["h1", "web"]`."""
        with namespaces.namespace(kernel.NETNS_DIR / namespace(self.world.lab.name, *place)) as descriptor:
            made = self.stack.enter_context(namespaces.run_in_netns(descriptor, lambda: socket.socket(family, kind)))
        made.settimeout(SETTLE_S)
        if kind != socket.SOCK_STREAM:
            made.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, BUFFER_BYTES)
        return made

    def tap(self, place: Sequence[str], device: str) -> socket.socket:
        """Open a packet socket that captures both directions of a device, as tcpdump does, and can send frames."""
        made = self.open(place, socket.AF_PACKET, socket.SOCK_RAW)
        made.bind((device, ETH_P_ALL))
        made.setblocking(False)
        return made

    def tap_bridge(self, host: str) -> socket.socket:
        """Capture the frames that a host's bridge forwards. Only a promiscuous bridge passes them to a capture."""
        made = self.tap([host], "weave")
        ifindex = struct.unpack("16xi20x", fcntl.ioctl(made, SIOCGIFINDEX, struct.pack("40s", b"weave")))[0]
        made.setsockopt(SOL_PACKET, PACKET_ADD_MEMBERSHIP, struct.pack("iH10x", ifindex, PACKET_MR_PROMISC))
        return made

    def set_offload(self, place: Sequence[str], device: str, ethtool_command: int, *, is_on: bool) -> None:
        request = array("I", [ethtool_command, is_on])
        control = self.open(place, socket.AF_INET, socket.SOCK_DGRAM)
        fcntl.ioctl(control, SIOCETHTOOL, struct.pack("16sP16x", device.encode(), request.buffer_info()[0]))


def captured(tap: socket.socket, payload: bytes) -> list[bytes]:
    """Empty a capture, and return its frames that contain the payload."""

    def frames() -> Iterator[bytes]:
        with suppress(BlockingIOError):
            while True:
                yield tap.recv(2048)

    return [frame for frame in frames() if payload in frame]


def new_payload() -> bytes:
    """Return a payload that no other datagram has."""
    return b"datagram %07d" % next(_numbers)


@dataclass(frozen=True, slots=True)
class UdpFlow:
    """A UDP flow between two containers, with captures at devices that cached frames skip."""

    world: World
    sender: socket.socket
    receiver: socket.socket
    taps: Sequence[socket.socket]

    def send(self, payload: bytes, number: int = BURST) -> None:
        for _ in range(number):
            self.sender.send(payload)

    def deliver(self, number: int = BURST, padding: int = 0) -> list[int]:
        """Send datagrams and wait for all of them; return how many took the normal path at each capture."""
        payload = new_payload() + bytes(padding)
        self.send(payload, number)
        for _ in range(number):
            self.receive_until(payload)
        return [len(captured(tap, payload)) for tap in self.taps]

    def receive_until(self, payload: bytes) -> list[bytes]:
        """Return the datagrams that arrive before this payload."""
        return list(iter(lambda: self.receiver.recv(2048), payload))

    def arrivals(self) -> list[bytes]:
        """Return the datagrams that arrive before a new datagram of the flow."""
        self.send(last := new_payload(), 1)
        return self.receive_until(last)

    def wait_until_cached(self) -> None:
        self.world.until(self.deliver, lambda seen: not any(seen), "the flow still takes the normal path")
