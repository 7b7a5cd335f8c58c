"""Start the example application of `weave lab up --example`: a shop with traffic, services and a policy.

external client -> external IP -> service shop -> web -> service api -> api -> db, cache
                                                                     worker -> db, cache
                                                                     report -> db (denied by policy)
"""

import subprocess
import sys
from collections.abc import Sequence
from typing import NamedTuple

from weave.lab import kernel
from weave.lab.controllers import start_controllers
from weave.lab.lab import Lab
from weave.lab.names import SWITCH, UNDERLAY, namespace
from weave.lab.progress import progress_display
from weave.lab.state import lab_directory

EXTERNAL_IP = UNDERLAY[250]
CLIENT_IP = UNDERLAY[251]
"""Underlay addresses above those of the hosts."""


class ExampleWorkload(NamedTuple):
    """One component of the example application, such as `web` or `db`, and its number of replicas."""

    name: str
    replicas: int
    port: int = 0
    """The listening TCP port; 0 for a program that is only a client."""
    reply_bytes: int = 0
    upstreams: Sequence[str] = ()


WORKLOADS = (
    ExampleWorkload("db", 1, 5432, 40_000),
    ExampleWorkload("cache", 1, 6379, 300),
    ExampleWorkload("api", 2, 8080, 4_000, ("db-1:5432", "cache-1:6379")),
    ExampleWorkload("web", 2, 80, 20_000, ("api:8080",)),
    ExampleWorkload("worker", 1, upstreams=("db-1:5432", "cache-1:6379")),
    ExampleWorkload("report", 1, upstreams=("db-1:5432",)),
)
SERVICES = (
    ("api", "8080", "--of", "label:app=api"),
    ("shop", "80", "--of", "label:app=web", "--external-ip", str(EXTERNAL_IP)),
)
POLICY = """\
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: db-clients
spec:
  podSelector:
    matchLabels: {app: db}
  ingress:
    - from:
        - podSelector:
            matchExpressions: [{key: app, operator: In, values: [api, worker]}]
      ports: [{port: 5432}]
"""
PROGRAM = """
import socket, sys, threading, time
port, size, *servers = sys.argv[1:]
def serve(listener):
    while True:
        try:
            with listener.accept()[0] as client:
                client.sendall(bytes(int(size)))
        except OSError:  # a health check or a probe has closed its connection
            pass
if int(port):
    threading.Thread(target=serve, args=(socket.create_server(("", int(port))),), daemon=True).start()
while True:
    for server in servers:
        try:
            with socket.create_connection(tuple(server.split(":")), timeout=2) as connection:
                while connection.recv(65536):
                    pass
        except OSError:  # the server is not running yet, or policy denies the connection
            pass
    time.sleep(1)
"""
"""The program of every container: a TCP server, and a client that connects to each of its servers every second."""


def start_example(lab: Lab) -> list[str]:
    """Start the example application's containers that do not exist yet, spread over the hosts; return their names."""
    policies = lab_directory(lab.name) / "policies"
    policies.mkdir(exist_ok=True)
    (policies / "db-clients.yaml").write_text(POLICY, encoding="utf-8")
    start_controllers(lab, policies)
    hosts = lab.hosts()
    for host in hosts:
        lab.weave(host.name, "expose")  # the gateway of the containers
    for service in SERVICES:
        lab.weave(hosts[0].name, "service", "add", *service)
    existing = {name for host in hosts for name in host.containers}
    missing = [
        (name, workload)
        for workload in WORKLOADS
        for replica in range(1, workload.replicas + 1)
        if (name := f"{workload.name}-{replica}") not in existing
    ]
    with progress_display() as show:
        for number, (name, workload) in enumerate(missing):
            show(f"{number} of {len(missing)} containers are running")
            # With a default route, a backend sees the source IP of the external client.
            lab.run(
                hosts[number % len(hosts)].name, name, arguments=[f"--label=app={workload.name}", "--default-route"]
            )
            _start_program(lab, name, workload)
    switch = namespace(lab.name, SWITCH)
    if not kernel.pids_in(switch):
        kernel.add_address(switch, kernel.BRIDGE, f"{CLIENT_IP}/{UNDERLAY.prefixlen}")
        _start_program(lab, SWITCH, ExampleWorkload("client", 1, upstreams=(f"{EXTERNAL_IP}:80",)))
    return [name for name, _ in missing]


def _start_program(lab: Lab, location: str, workload: ExampleWorkload) -> None:
    """Start the example's program in the background. `weave lab down` kills the program with its namespace."""
    command, environment = lab.command(
        location, [sys.executable, "-ISc", PROGRAM, str(workload.port), str(workload.reply_bytes), *workload.upstreams]
    )
    with (lab_directory(lab.name) / "example.log").open("ab") as output:
        subprocess.Popen(
            command, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True
        )
