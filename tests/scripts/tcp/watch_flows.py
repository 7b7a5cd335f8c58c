"""Keep a busy and an idle TCP connection, and a steady UDP flow, to one backend of `counting_backend`.

Arguments: the address of the service, and the name of the backend. For each line of input, print the flows as JSON:
`open` or `reset` for the connections, and the name of the backend that has answered the UDP flow within a second.
"""

import contextlib
import json
import select
import socket
import sys
import time

address, backend = sys.argv[1], sys.argv[2].encode()
family = socket.AF_INET6 if ":" in address else socket.AF_INET


def open_flow(kind, port):
    for _ in range(200):
        flow = socket.socket(family, kind)
        flow.settimeout(5)
        flow.connect((address, port))
        flow.send(b"hello")
        if flow.recv(100) == backend:
            flow.setblocking(False)
            return flow
        flow.close()
    sys.exit(f"no flow reaches {backend}")


def receive(flow):
    with contextlib.suppress(BlockingIOError):
        return flow.recv(4096)
    return None


connections = {name: open_flow(socket.SOCK_STREAM, 80) for name in ("busy", "idle")}
datagrams = open_flow(socket.SOCK_DGRAM, 53)
states = {"busy": "open", "idle": "open"}
answer, answered_at = backend, time.monotonic()
print("up", flush=True)
while True:
    for name, connection in connections.items():
        try:
            if name == "busy":
                connection.send(b"x")
            receive(connection)
        except OSError:
            states[name] = "reset"
    with contextlib.suppress(ConnectionRefusedError):
        datagrams.send(b"x")
        while received := receive(datagrams):
            answer, answered_at = received, time.monotonic()
    if select.select([sys.stdin], [], [], 0.1)[0]:
        if not sys.stdin.readline():
            break
        print(json.dumps({**states, "udp": answer.decode() if time.monotonic() < answered_at + 1 else ""}), flush=True)
