"""The clients and servers of all namespaces of a lab, in one thread of the test process.

A socket stays in the namespace in which it was opened, so one event loop serves all containers. That saves a Python
process for each container.
"""

import asyncio
import socket
import struct
import threading
from collections.abc import Collection, Coroutine, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from dnslib import QTYPE, RR, A, DNSRecord

from tests.system.properties.configuration import (
    FLOW_PORT,
    HOSTS,
    HTTP_PORT,
    LAN_ADDRESS,
    LAN_MACHINE,
    SERVICE_SLOTS,
    SITES,
    external_ip,
    host_address,
    service_address,
)
from tests.system.properties.expectation import Kind, Observation, Probe
from weave.net.host.namespace import namespace, run_in_netns

SILENCE_S = 0.6
"""A probe without an answer by this time counts as denied, unless the caller awaits its answer."""
ANSWER_DEADLINE_S = 2.5
"""Leaves time for one retransmission of a SYN."""
FLOW_INTERVAL_S = 0.25
FIRST_FLOW_PORT = 20000
FLOW_SITE = min(SITES.values())
EXTERNAL_IPS = [external_ip(slot) for slot in SERVICE_SLOTS]
CONTAINER_FLOWS = [FLOW_SITE, *map(service_address, SERVICE_SLOTS), *EXTERNAL_IPS]
SITE_TTL_S = 3600
MAX_MESSAGE_BYTES = 4096


@dataclass(slots=True)
class _Machine:
    netns: Path
    resolver: str
    tasks: list[asyncio.Task[None]] = field(default_factory=list)


class Traffic:
    """Runs the servers, the long-lived UDP flows and the probes. Its methods block."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._machines: dict[str, _Machine] = {}
        self._thread.start()

    def close(self) -> None:
        for name in list(self._machines):
            self.remove(name)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def add(self, name: str, netns: Path, resolver: str = "") -> None:
        """Start the servers of a container or of the LAN machine."""
        machine = self._machines[name] = _Machine(netns, resolver)
        listener = _bind(machine, socket.SOCK_STREAM, "::", HTTP_PORT)
        listener.listen(socket.SOMAXCONN)
        echo = _bind(machine, socket.SOCK_DGRAM, FLOW_SITE if name == LAN_MACHINE else "0.0.0.0", FLOW_PORT)
        self._run(_spawn(machine, _serve_http(listener), _serve_echo(echo)))
        if name == LAN_MACHINE:
            self._run(_spawn(machine, _serve_dns(_bind(machine, socket.SOCK_DGRAM, LAN_ADDRESS, 53))))

    def start_flows(self, name: str) -> None:
        """Send UDP from fixed ports to every address that NAT may apply to, whether the address is in use or not."""
        machine = self._machines[name]
        targets = [*EXTERNAL_IPS, *map(host_address, HOSTS)] if name == LAN_MACHINE else CONTAINER_FLOWS
        for port, target in enumerate(targets, FIRST_FLOW_PORT):
            self._run(_spawn(machine, _send_flow(_bind(machine, socket.SOCK_DGRAM, "0.0.0.0", port), target)))

    def remove(self, name: str) -> None:
        """Close all sockets of a machine, so that they do not keep its namespace alive."""
        self._run(_cancel(self._machines.pop(name).tasks))

    def probe(self, probes: Iterable[Probe], awaited: Collection[Probe]) -> Observation:
        """Run all probes at once. The probes in `awaited` get more time."""
        return self._run(self._probe_all(list(probes), awaited))

    def _run[Result](self, job: Coroutine[Any, Any, Result]) -> Result:
        return asyncio.run_coroutine_threadsafe(job, self._loop).result()

    async def _probe_all(self, probes: list[Probe], awaited: Collection[Probe]) -> Observation:
        answers: dict[Probe, frozenset[str]] = dict.fromkeys(probes, frozenset())

        async def run(probe: Probe) -> None:
            machine = self._machines[probe.client]
            with suppress(OSError):  # refused, reset or unreachable: no answer
                job = _lookup(machine, probe.target) if probe.kind is Kind.LOOKUP else _request(machine, probe)
                answers[probe] = await job

        tasks = {probe: asyncio.create_task(run(probe)) for probe in probes}
        await asyncio.sleep(0)  # all probes start before the time runs
        await _wait(tasks.values(), SILENCE_S)
        await _wait([task for probe, task in tasks.items() if probe in awaited], ANSWER_DEADLINE_S - SILENCE_S)
        await _cancel(tasks.values())
        return answers


async def _spawn(machine: _Machine, *jobs: Coroutine[Any, Any, None]) -> None:
    machine.tasks += map(asyncio.create_task, jobs)


async def _wait(tasks: Collection[asyncio.Task[None]], timeout_s: float) -> None:
    if tasks:
        await asyncio.wait(tasks, timeout=timeout_s)


async def _cancel(tasks: Collection[asyncio.Task[None]]) -> None:
    """Cancel tasks, and raise the exception of a task that has failed."""
    for task in tasks:
        task.cancel()
    for result in await asyncio.gather(*tasks, return_exceptions=True):
        if isinstance(result, Exception):
            raise result


def _socket(machine: _Machine, kind: int, address: str) -> socket.socket:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with namespace(machine.netns) as descriptor:
        return run_in_netns(descriptor, partial(socket.socket, family, kind | socket.SOCK_NONBLOCK))


def _bind(machine: _Machine, kind: int, address: str, port: int) -> socket.socket:
    sock = _socket(machine, kind, address)
    sock.bind((address, port))
    return sock


async def _serve_http(listener: socket.socket) -> None:
    """Answer each request with the client's IP."""
    loop = asyncio.get_running_loop()

    async def respond(connection: socket.socket, client: str) -> None:
        with suppress(OSError):  # the client has timed out
            async with asyncio.timeout(ANSWER_DEADLINE_S):
                await loop.sock_recv(connection, MAX_MESSAGE_BYTES)
            body = client.removeprefix("::ffff:")
            connection.send(
                f"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
            )

    def accept() -> None:
        """Accept without an await, because a cancellation there would lose the socket."""
        with suppress(BlockingIOError, ConnectionAbortedError):
            connection, (client, *_) = listener.accept()
            connection.setblocking(False)
            group.create_task(respond(connection, client)).add_done_callback(lambda _: connection.close())

    with listener:
        async with asyncio.TaskGroup() as group:
            loop.add_reader(listener, accept)
            try:
                await loop.create_future()
            finally:
                loop.remove_reader(listener)


async def _serve_echo(sock: socket.socket) -> None:
    with sock:
        while True:
            data, client = await asyncio.get_running_loop().sock_recvfrom(sock, MAX_MESSAGE_BYTES)
            with suppress(OSError):  # no route to the client
                sock.sendto(data, client)


async def _serve_dns(sock: socket.socket) -> None:
    with sock:
        while True:
            data, client = await asyncio.get_running_loop().sock_recvfrom(sock, MAX_MESSAGE_BYTES)
            query = DNSRecord.parse(data)
            reply = query.reply()
            address = SITES.get(str(query.q.qname).lower().rstrip("."))
            if address and query.q.qtype == QTYPE.A:
                reply.add_answer(RR(query.q.qname, rdata=A(address), ttl=SITE_TTL_S))
            sock.sendto(reply.pack(), client)


async def _send_flow(sock: socket.socket, target: str) -> None:
    with sock:
        while True:
            with suppress(OSError):  # the target does not exist now
                sock.sendto(b"flow", (target, FLOW_PORT))
            await asyncio.sleep(FLOW_INTERVAL_S)


async def _lookup(machine: _Machine, name: str) -> frozenset[str]:
    with _socket(machine, socket.SOCK_DGRAM, machine.resolver) as sock:
        sock.connect((machine.resolver, 53))
        sock.send(DNSRecord.question(name).pack())
        reply = DNSRecord.parse(await asyncio.get_running_loop().sock_recv(sock, MAX_MESSAGE_BYTES))
    return frozenset(str(record.rdata) for record in reply.rr if record.rtype == QTYPE.A)


async def _request(machine: _Machine, probe: Probe) -> frozenset[str]:
    """Return the source IP that the server saw, or nothing if the request was refused."""
    loop = asyncio.get_running_loop()
    is_name = probe.target.endswith(".local")
    addresses = await _lookup(machine, probe.target) if is_name else {probe.target}
    if not addresses:
        return frozenset()
    with _socket(machine, socket.SOCK_STREAM, min(addresses)) as sock:
        # close with a reset, so that no retransmission outlives the probe
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        await loop.sock_connect(sock, (min(addresses), probe.port))
        sock.send(f"{probe.kind} / HTTP/1.1\r\nHost: web\r\nConnection: close\r\nContent-Length: 0\r\n\r\n".encode())
        response = b""
        while data := await loop.sock_recv(sock, MAX_MESSAGE_BYTES):
            response += data
    head, _, body = response.decode().partition("\r\n\r\n")
    return frozenset([body] if head.startswith("HTTP/1.1 200") else [])
