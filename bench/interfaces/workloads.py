"""Generate the workloads, policies and services of a network from a seed.

Each workload has one container on each of two hosts. Every second workload is a server with a policy. Half of the
servers admit one client; the others are the backends of a service, and admit all clients on one port. The first client
is `web`, and its server is `db`.
"""

import random
import string
from dataclasses import dataclass
from typing import Any

REPLICAS = 2
CLIENT, SERVER, SERVER_PORT = "web", "db", 80
NAME_LENGTHS = (3, 10)
PORTS = (1024, 9999)


@dataclass(frozen=True, slots=True)
class Workload:
    """The containers with one label `app`."""

    name: str
    port: int = 0
    """The port on which a server listens; 0 for a client."""
    client: str = ""
    """The workload that connects to the server."""
    has_service: bool = False


def generate_workloads(seed: int, container_count: int) -> list[Workload]:
    """Return the workloads of a network. A larger network of the same seed starts with the same workloads."""
    rng = random.Random(seed)
    workloads = [Workload(CLIENT), Workload(SERVER, SERVER_PORT, CLIENT)]
    for number in range(len(workloads), container_count // REPLICAS):
        name = "".join(rng.choices(string.ascii_lowercase, k=rng.randint(*NAME_LENGTHS))) + str(number)
        if number % 2:
            client = rng.choice(workloads[::2]).name
            workloads.append(Workload(name, rng.randint(*PORTS), client, has_service=number % 4 == 3))
        else:
            workloads.append(Workload(name))
    return workloads


def build_policy(server: Workload) -> dict[str, Any]:
    """Return the NetworkPolicy of a server."""
    rule: dict[str, Any] = {"ports": [{"port": server.port}]}
    if not server.has_service:
        rule["from"] = [{"podSelector": {"matchLabels": {"app": server.client}}}]
    return {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": server.name},
        "spec": {"podSelector": {"matchLabels": {"app": server.name}}, "ingress": [rule]},
    }
