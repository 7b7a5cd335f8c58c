"""A link with delay and random loss between two TAP devices, for kernels without netem."""

import os
import select
import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from random import Random

from weave.lab import kernel
from weave.net.host.namespace import namespace, run_in_netns
from weave.net.sleeve.io.tap import open_tap

MAX_FRAME_BYTES = 2048
"""The devices have no offloads, so a frame has at most the size of the MTU and its headers."""
STOP_POLL_S = 0.1


class DelayLine:
    """Copies frames in order between two TAP devices."""

    def __init__(self, first: int, second: int, delay_s: float) -> None:
        self._other_end = {first: second, second: first}
        self._delay_s = delay_s
        self._loss = 0.0
        self._rng = Random(1)
        self._in_flight: deque[tuple[float, int, bytes]] = deque()

    def set_loss(self, loss: float) -> None:
        """Drop this share of the frames in each direction."""
        self._loss = loss

    def run(self, stopped: threading.Event) -> None:
        """Forward frames until the event is set."""
        while not stopped.is_set():
            wait_s = max(0.0, self._in_flight[0][0] - time.monotonic()) if self._in_flight else STOP_POLL_S
            for descriptor in select.select(self._other_end, (), (), wait_s)[0]:
                self._read_frames(descriptor)
            while self._in_flight and self._in_flight[0][0] <= time.monotonic():
                _, descriptor, frame = self._in_flight.popleft()
                os.write(descriptor, frame)

    def _read_frames(self, descriptor: int) -> None:
        with suppress(BlockingIOError):
            while frame := os.read(descriptor, MAX_FRAME_BYTES):
                if self._rng.random() >= self._loss:
                    self._in_flight.append((time.monotonic() + self._delay_s, self._other_end[descriptor], frame))


@contextmanager
def delay_line(netns: str, bridges: dict[str, str], delay_s: float) -> Iterator[DelayLine]:
    """Connect two bridges of a namespace while the block runs. `bridges` has the bridge of each new TAP device."""
    with ExitStack() as stack:
        descriptors = []
        for device, bridge in bridges.items():
            with namespace(kernel.NETNS_DIR / netns) as netns_descriptor:
                descriptors.append(run_in_netns(netns_descriptor, partial(open_tap, device)))
            stack.callback(os.close, descriptors[-1])
            kernel.run("ip", "-n", netns, "link", "set", device, "master", bridge, "up")
        first, second = descriptors
        line = DelayLine(first, second, delay_s)
        stopped = threading.Event()
        thread = threading.Thread(target=line.run, args=(stopped,))
        thread.start()
        stack.callback(thread.join)
        stack.callback(stopped.set)
        yield line
