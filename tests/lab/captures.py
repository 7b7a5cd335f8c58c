"""Capture the packets of a lab's device with tcpdump."""

import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from weave.errors import EnvironmentFailure
from weave.lab.lab import Lab

CAPTURE_READY_DEADLINE_S = 10.0
CAPTURE_READS_S = 0.25
"""The time that tcpdump gets to read received packets. On a busy machine, tcpdump has to wait for a CPU."""


class PacketCapture:
    """The packets that tcpdump captured during a `with` block."""

    def __init__(self) -> None:
        self.lines: list[str] = []


@contextmanager
def capture_packets(lab: Lab, location: str, device: str, expression: str) -> Iterator[PacketCapture]:
    """Run tcpdump on a device during the `with` block, with the filter `expression`. VXLAN payloads are decoded."""
    seen = PacketCapture()
    path = Path(f"/run/weave-lab/{lab.name}/capture-{location}-{device}")
    words = ["tcpdump", "-n", "-l", "--immediate-mode", "-T", "vxlan", "-i", device, expression]
    command, environment = lab.command(location, words)
    with path.open("w+") as output:
        process = subprocess.Popen(
            command, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.PIPE, text=True
        )
        try:
            assert process.stderr is not None
            until = time.monotonic() + CAPTURE_READY_DEADLINE_S
            while "listening on" not in process.stderr.readline():
                if process.poll() is not None or time.monotonic() > until:
                    raise EnvironmentFailure(f"tcpdump did not start on {device} of {location}")
            yield seen
            time.sleep(CAPTURE_READS_S)
        finally:
            process.terminate()
            process.communicate(timeout=CAPTURE_READY_DEADLINE_S)
            output.seek(0)
            seen.lines = [line.strip() for line in output.read().splitlines() if line.strip()]
    path.unlink(missing_ok=True)
