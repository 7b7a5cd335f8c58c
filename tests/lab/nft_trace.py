"""Trace the SYN and the SYN-ACK of connections to port 80 through weave's base chains, with `nft monitor trace`.

A trace ends at the border of a network namespace, so each namespace needs a `Tracer`. The tracer's own chains run first
at their hooks. They turn tracing on, and their comments label the packet. Pings on the loopback device delimit a
recording: the kernel delivers trace events in order, so a ping's event proves that no earlier event is pending.
"""

import json
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from tests.lab.world import SETTLE_S
from weave.errors import EnvironmentFailure
from weave.lab import kernel, probes
from weave.nft.hooks import BASE_CHAINS

TABLE = "tracer"
PACKETS = {
    "request": "tcp dport 80 tcp flags & (syn | ack) == syn",
    "reply": "tcp sport 80 tcp flags & (syn | ack) == syn | ack",
}
DELIMITERS = {"start": "127.0.0.2", "end": "127.0.0.3"}
HOOKS = {(str(chain.table), chain.name): hook for hook, chains in BASE_CHAINS.items() for chain in chains}
EVENT = re.compile(r"^trace id (\w+) (\w+) (\S+) (\S+) (.*)$", re.MULTILINE)
FINAL_VERDICT = re.compile(r"^policy |\(verdict (accept|drop|stolen|queue)")
EFFECTS = {
    "DNAT": r"dnat (ip6? )?to|redirect",
    "SNAT": r"snat (ip6? )?to|masquerade",
    "rewrite": r"(ip|tcp|th) \w+ set",
    "MAC": r"ether \w+ set",
    "mark": r"mark set",
    "zone": r"zone set",
    "notrack": r"notrack",
    "record": r"(add|update) @\S+",
    "copy": r"dup to",
    "divert": r"fwd to|tproxy|queue",
}
"""The statements that change a packet or its path, or that store state for later packets."""


@dataclass(frozen=True, slots=True)
class Visit:
    """One packet in one base chain, with the `EFFECTS` of the rules that match there and in the chains it calls."""

    packet: str
    hook: str
    chain: str
    effects: set[str] = field(default_factory=set, compare=False)


def parse_trace(output: str) -> list[Visit]:
    """Return the visits in the output of `nft monitor trace`, in order."""
    visits: list[Visit] = []
    labels: dict[str, str] = {}
    stacks: dict[str, list[Visit]] = {}  # the event of a `fwd` rule follows the events of the next device's chains
    for trace_id, family, table, chain, event in EVENT.findall(output):
        if table == TABLE and (comment := re.search(r'comment "(\w+)"', event)):
            labels[trace_id] = comment[1]
        if table == TABLE or labels.get(trace_id) not in PACKETS:
            continue
        stack = stacks.setdefault(trace_id, [])
        name = chain.rstrip("0123456789")  # a netdev chain has a numbered copy for every 255 devices
        if hook := HOOKS.get((f"{family} {table}", name)):
            visit = Visit(labels[trace_id], hook, f"{table} {name}")
            if stack[-1:] != [visit]:
                stack.append(visit)
                visits.append(visit)
        if not stack:
            raise EnvironmentFailure(f"the trace enters {family} {table} {chain} from no registered base chain")
        stack[-1].effects.update(effect for effect, pattern in EFFECTS.items() if re.search(f" ({pattern}) ", event))
        if FINAL_VERDICT.search(event):
            stack.pop()
    return visits


@dataclass(frozen=True, slots=True)
class Tracer:
    """Records the traces of the network namespace at the path `netns` in the file `log`."""

    netns: Path
    log: Path

    def install(self) -> None:
        """Add the tracer's chains to the hooks of the namespace, and of the bridge ports that it has now."""
        links = json.loads(kernel.run(*self._command("ip", "-j", "link")))
        ports = ", ".join(f'"{link["ifname"]}"' for link in links if "master" in link)
        matches = PACKETS | {label: f"ip daddr {address}" for label, address in DELIMITERS.items()}
        rules = "".join(f'{match} meta nftrace set 1 comment "{label}"\n' for label, match in matches.items())
        families = ("inet", "bridge", "netdev") if ports else ("inet",)
        tables = []
        for family, hook in (name.split() for name in BASE_CHAINS if name.startswith(families)):
            devices = f"devices = {{ {ports} }}" if family == "netdev" else ""
            declaration = f"type filter hook {hook} {devices} priority -999"
            tables.append(f"table {family} {TABLE} {{ chain at_{hook} {{ {declaration}; {rules}}}; }}")
        kernel.run(*self._command("nft", "-f", "-"), stdin="\n".join(tables))

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Record the packets of the block. nft reads the rules at its start, so each recording starts a new process."""
        with (
            self.log.open("w") as output,
            subprocess.Popen(self._command("nft", "monitor", "trace"), stdout=output) as monitor,
        ):
            try:
                self._delimit("start", monitor)
                yield
                self._delimit("end", monitor)
            finally:
                monitor.kill()

    def visits(self) -> list[Visit]:
        """Return the visits of the last recording."""
        return parse_trace(self.log.read_text())

    def _delimit(self, label: str, monitor: subprocess.Popen[bytes]) -> None:
        def is_done() -> bool:
            kernel.run(*self._command("ping", "-c1", DELIMITERS[label]))
            return f'comment "{label}"' in self.log.read_text() or monitor.poll() is not None

        probes.wait_for(is_done, bool, f"nft monitor reports no packet in {self.netns}", SETTLE_S)
        if monitor.returncode is not None:
            raise EnvironmentFailure(f"nft monitor exited with status {monitor.returncode} in {self.netns}")

    def _command(self, *argv: str) -> list[str]:
        return ["nsenter", f"--net={self.netns}", *argv]
