"""Measure the loss, latency, MTU and bandwidth of a path with ICMP echo requests.

    small   one every few milliseconds                  detects loss and latency
    large   MTU-sized, between the small probes         detects a smaller path MTU
    burst   MTU-sized, back to back                     detects rate limits
    late    small, only if no reply has arrived yet     detects flapping links

The socket stays in the network namespace of the thread that creates it, so any thread may use it afterwards.
"""

import socket
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import pairwise
from secrets import randbelow
from struct import Struct

import trio

from weave.diagnosis.facts import ProbeBurstResult
from weave.diagnosis.gather.probes import build_echo_request
from weave.model.addresses import IPAddress
from weave.system.linux.sockets import set_buffer_size

SMALL, LARGE, MIN_BURST = 60, 5, 24
BURST = 96
"""The burst size for one target. It exceeds the initial burst that typical rate limits allow."""
BURSTS = 768
"""The total burst size for all targets. Even a healthy host would drop packets of a larger burst."""
MIN_RATE_GAPS = 5
"""The number of intervals between replies from which the rate of a path is computed."""
INTERVAL_S = 0.008
WAIT_S = 1.2
"""The time to wait for replies after the last probe, so that late replies of a busy host do not count as loss."""
BUFFER_BYTES = 4 << 20
"""The socket buffer size: large enough for all probes, even if this process or the network is slow."""
LATE, LATE_INTERVAL_S = 60, 0.05
SO_TIMESTAMPNS = 35
IP_MTU_DISCOVER, IP_PMTUDISC_PROBE, IPV6_MTU_DISCOVER = 10, 3, 23
"""From linux/in.h and in6.h: send packets up to the MTU of the device, and never fragment them."""
_RECVFRAGSIZE = {4: (socket.IPPROTO_IP, 25), 6: (socket.IPPROTO_IPV6, 77)}
"""The level and the number of the option, and of the control message, that reports a reassembled packet."""
HEADERS = {4: 28, 6: 48}
"""Size of the IP and ICMP headers."""
_TIME = Struct("@qq")
MAX_TARGETS = 32
OUTAGE = 15
"""The number of consecutive lost probes that indicates a link outage."""
FIRST_LATE = SMALL + LARGE + BURST


@dataclass(slots=True)
class _PingTarget:
    address: IPAddress
    send_times: dict[int, float] = field(default_factory=dict)
    """The send time of each probe, by sequence number."""
    reply_times: dict[int, float] = field(default_factory=dict)
    has_fragmented_replies: bool = False


class PingBurstSender:
    """Sends echo requests to addresses of one family."""

    def __init__(self, targets: Sequence[IPAddress], mtu: int, source: IPAddress | None = None) -> None:
        """Open the socket. `targets` must be non-empty and of one address family."""
        is_v4 = targets[0].version == 4
        family, protocol = (socket.AF_INET, socket.IPPROTO_ICMP) if is_v4 else (socket.AF_INET6, socket.IPPROTO_ICMPV6)
        self._socket = socket.socket(family, socket.SOCK_RAW, protocol)
        self._socket.setblocking(False)
        level, option = (socket.IPPROTO_IP, IP_MTU_DISCOVER) if is_v4 else (socket.IPPROTO_IPV6, IPV6_MTU_DISCOVER)
        self._socket.setsockopt(level, option, IP_PMTUDISC_PROBE)
        for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
            set_buffer_size(self._socket, option, BUFFER_BYTES)
        self._socket.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMPNS, 1)
        self._socket.setsockopt(*_RECVFRAGSIZE[targets[0].version], 1)
        if source is not None:
            self._socket.bind((str(source), 0))
        self._is_v4 = is_v4
        self._large_payload_bytes = max(0, mtu - HEADERS[targets[0].version])
        self._echo_id = 1 + randbelow(0xFFFF)
        self._all_replied = trio.Event()
        self._back_to_back_probe_count = max(MIN_BURST, min(BURST, BURSTS // len(targets)))
        self._targets = {str(address): _PingTarget(address) for address in targets[:MAX_TARGETS]}

    async def measure(self) -> dict[IPAddress, ProbeBurstResult]:
        """Send all probes and return the quality of the path to each target."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._receive_replies)
            started_at = trio.current_time()
            for number in range(SMALL):
                self._send_echo(number, is_large=False)
                if number % (SMALL // LARGE) == 0:
                    self._send_echo(SMALL + number // (SMALL // LARGE), is_large=True)
                await trio.sleep_until(started_at + (number + 1) * INTERVAL_S)
            for number in range(SMALL + LARGE, SMALL + LARGE + self._back_to_back_probe_count):
                self._send_echo(number, is_large=True)
            with trio.move_on_after(WAIT_S):
                await self._all_replied.wait()
            for number in range(FIRST_LATE, FIRST_LATE + LATE):
                unresponsive = [target for target in self._targets.values() if not target.reply_times]
                if not unresponsive:
                    break
                self._send_echo(number, is_large=False, targets=unresponsive)
                await trio.sleep(LATE_INTERVAL_S)
            nursery.cancel_scope.cancel()
        self._drain_socket()
        return {target.address: self._summarise_target(target) for target in self._targets.values()}

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()

    def _send_echo(self, number: int, *, is_large: bool, targets: Collection[_PingTarget] | None = None) -> None:
        packet = build_echo_request(
            self._echo_id, self._large_payload_bytes if is_large else 0, number=number, is_v4=self._is_v4
        )
        for target in self._targets.values() if targets is None else targets:
            target.send_times[number] = trio.current_time()
            with suppress(OSError):  # a packet that the kernel refuses counts as lost
                self._socket.sendto(packet, (str(target.address), 0))

    async def _receive_replies(self) -> None:
        while True:
            await trio.lowlevel.wait_readable(self._socket)
            self._drain_socket()

    def _drain_socket(self) -> None:
        """Read all queued replies, so that a stall of this process does not count as packet loss."""
        with suppress(OSError):
            for _ in range(MAX_TARGETS * (FIRST_LATE + LATE)):
                self._record_reply(*self._socket.recvmsg(64, 64))

    def _record_reply(
        self, reply: bytes, ancillary: list[tuple[int, int, bytes]], _: int, sender: tuple[str, int]
    ) -> None:
        body = reply[(reply[0] & 15) * 4 :] if self._is_v4 else reply
        target = self._targets.get(sender[0])
        if target is None or body[0] not in (0, 129) or int.from_bytes(body[4:6]) != self._echo_id:
            return
        number = int.from_bytes(body[6:8])
        control_messages = {(level, kind): data for level, kind, data in ancillary}
        target.has_fragmented_replies |= _RECVFRAGSIZE[target.address.version] in control_messages
        target.reply_times.setdefault(number, trio.current_time())
        stamp = control_messages.get((socket.SOL_SOCKET, SO_TIMESTAMPNS))
        if stamp is not None and SMALL + LARGE <= number < FIRST_LATE:
            seconds, nanoseconds = _TIME.unpack_from(stamp)
            target.reply_times[number] = seconds + nanoseconds / 1e9
        if all(
            len(target.reply_times) == SMALL + LARGE + self._back_to_back_probe_count
            for target in self._targets.values()
        ):
            self._all_replied.set()

    def _summarise_target(self, target: _PingTarget) -> ProbeBurstResult:
        small, large, burst = (
            sorted(number for number in target.reply_times if first <= number < first + count)
            for first, count in ((0, SMALL), (SMALL, LARGE), (SMALL + LARGE, self._back_to_back_probe_count))
        )
        rtts = [target.reply_times[number] - target.send_times[number] for number in small]
        paced = burst[len(burst) // 2 :]  # a token bucket passes the first packets at line rate
        gaps = sorted(target.reply_times[later] - target.reply_times[sooner] for sooner, later in pairwise(paced))
        median = gaps[len(gaps) // 2] if len(gaps) >= MIN_RATE_GAPS else 0.0
        rate = 8 * (self._large_payload_bytes + HEADERS[target.address.version]) / median if median > 0 else 0.0
        return ProbeBurstResult(
            SMALL,
            len(small),
            LARGE,
            len(large),
            self._back_to_back_probe_count,
            len(burst),
            min(rtts, default=0.0),
            rate,
            _has_consecutive_loss(target.reply_times),
            target.has_fragmented_replies,
        )


def _has_consecutive_loss(replies: Collection[int]) -> bool:
    """Return whether the path had an outage: many consecutive probes were lost, but others got replies."""
    edges = sorted({-1, *(number for number in replies if number < SMALL), SMALL})
    longest = max(later - sooner - 1 for sooner, later in pairwise(edges))
    return bool(replies) and longest >= OUTAGE
