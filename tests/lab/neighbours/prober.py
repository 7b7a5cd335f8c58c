"""Send probes between namespaces, and compare the replies with the expected replies."""

from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from time import monotonic, sleep

from tests.system.agent import HTTP_PORT, STREAM_PORT, UDP_PORT
from tests.system.deployment import DEADLINE_S, AgentProcess

BLOCKED = "blocked"
"""The record of a probe that was dropped or rejected."""
PORTS = {"STREAM": STREAM_PORT, "UDP": UDP_PORT, "LARGE_UDP": UDP_PORT, "GET": HTTP_PORT, "POST": HTTP_PORT}
TCP_AND_UDP = ("STREAM", "UDP")
REPLY_TIMEOUT_S = 5.0
DROP_TIMEOUT_S = 1.0
POLL_S = 0.5


@dataclass(frozen=True, slots=True)
class Probe:
    """A new connection for each kind of `traffic`."""

    client: str
    address: str
    expected: str
    """`SERVER SOURCE_IP`; only `SERVER` if any source is right; the agent's `!ERROR`; or `BLOCKED`."""
    traffic: Sequence[str] = TCP_AND_UDP
    port_offset: int = 0
    """The distance of a published port from the server's port."""
    source: str = ""
    mark: int = 0
    resolver: str = ""

    def request(self, traffic: str) -> dict[str, object]:
        """Return the probe in the format of the agent."""
        return {
            "address": self.address,
            "port": PORTS[traffic] + self.port_offset,
            "traffic": traffic,
            "source": self.source,
            "mark": self.mark,
            "resolver": self.resolver,
            "family": 4,
            "rounds": 1,
            "count": 1,
            "resume": False,
            "hold": False,
        }

    def accepts(self, reply: str) -> bool:
        """Return whether an agent's reply is the expected one."""
        return reply.startswith("!") if self.expected == BLOCKED else self.expected in (reply, reply.partition(" ")[0])


class Prober:
    """Owns an agent in each client and server."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self._agents: dict[str, AgentProcess] = {}

    def start_agent(self, name: str, netns: Path) -> None:
        self._agents[name] = agent = AgentProcess(name, netns)
        self._stack.callback(agent.close)
        agent.call("serve")

    def verify(self, phase: str, probes: Sequence[Probe]) -> None:
        """Wait until one round has all expected replies. Then each `BLOCKED` probe must fail at its first try."""
        allowed = [probe for probe in probes if probe.expected != BLOCKED]
        deadline = monotonic() + DEADLINE_S
        while (differences := self._differences(allowed, REPLY_TIMEOUT_S)) and monotonic() < deadline:
            sleep(POLL_S)
        differences += self._differences([probe for probe in probes if probe.expected == BLOCKED], DROP_TIMEOUT_S)
        assert not differences, "\n".join([f"{phase}:", *differences])

    def _differences(self, probes: Sequence[Probe], timeout_s: float) -> list[str]:
        by_client: dict[str, list[tuple[Probe, str]]] = {}
        for probe in probes:
            by_client.setdefault(probe.client, []).extend((probe, traffic) for traffic in probe.traffic)
        for client, batch in by_client.items():
            self._agents[client].send("probe", [probe.request(traffic) for probe, traffic in batch], timeout_s)
        return [
            f"{traffic} got {reply!r}: {probe}"
            for client, batch in by_client.items()
            for (probe, traffic), [reply] in zip(batch, self._agents[client].receive(), strict=True)
            if not probe.accepts(reply)
        ]
