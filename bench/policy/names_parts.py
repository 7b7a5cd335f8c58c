"""What `names-policy` runs on its hosts and in its containers: servers of the outside, clients, a controller's core.

serve               a name server on 127.0.0.1, where every name has an address, and a listener on port 8080
connect SERVER WORD asks a name server for new names and connects to what it says
load COUNT          compiles and loads a policy of so many names
"""

import json
import select
import socket
import struct
import sys
import time
from ipaddress import ip_address, ip_network
from itertools import count
from statistics import median

import trio

from weave.npc.kernel.bridge_netfilter import enable_bridge_netfilter
from weave.npc.kernel.enforcer import RulesetEnforcer, RulesetEnforcerOptions
from weave.npc.kernel.netlink import PolicyNetlink
from weave.npc.policy.model import (
    CidrPeer,
    ClusterPolicy,
    ClusterSnapshot,
    DomainPeer,
    Namespace,
    NamespacedName,
    Pod,
    Selector,
    Tier,
    TierAction,
    TierRule,
)
from weave.npc.ruleset.compiler import LocalPods, RulesetCompiler

PORT = 8080
ADDRESSES = 1 << 16
FIRST = int(ip_address("198.18.0.0"))
DEADLINE_S = 1.0
ADDRESSES_PER_NAME = 10


def serve() -> None:
    """Answer queries and accept connections, for ever."""
    names = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    names.bind(("127.0.0.1", 53))
    listener = socket.create_server(("0.0.0.0", PORT), backlog=1000)
    print(flush=True)
    numbers = count()
    while True:
        readable, _, _ = select.select([names, listener], [], [])
        if listener in readable:
            listener.accept()[0].close()
        if names in readable:
            query, source = names.recvfrom(2000)
            question = query[12 : query.index(0, 12) + 5]
            address = struct.pack(">I", FIRST + next(numbers) % ADDRESSES)
            answer = b"\xc0\x0c\0\1\0\1\0\0\0\x3c\0\4" + address
            names.sendto(query[:2] + b"\x81\x80\0\1\0\1\0\0\0\0" + question + answer, source)


def connect(server: str, word: str) -> None:
    """Connect to as many new names as each line says; print the median time and how many were refused."""
    numbers = count()
    print(flush=True)
    for line in sys.stdin:
        times = []
        refused = 0
        for _ in range(int(line)):
            start = time.perf_counter()
            try:
                address = _resolve(server, f"{word}{next(numbers)}")
                socket.create_connection((address, PORT), timeout=DEADLINE_S).close()
            except TimeoutError:
                refused += 1
            times.append(time.perf_counter() - start)
        print(json.dumps({"ms": 1000 * median(times), "refused": refused}), flush=True)


def _resolve(server: str, word: str) -> str:
    name = b"".join(bytes([len(part)]) + part.encode() for part in (word, "example", "org")) + b"\0"
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as asking:
        asking.settimeout(DEADLINE_S)
        asking.connect((server, 53))
        asking.send(b"\x12\x34\1\0\0\1\0\0\0\0\0\0" + name + b"\0\1\0\1")
        return socket.inet_ntoa(asking.recv(2000)[-4:])


async def load(names: int) -> None:
    """Load a policy of many names into the kernel, once for each line; print how long it took."""
    enable_bridge_netfilter()
    wanted = [f"n{number}.example.org" for number in range(names)]
    pod = Pod("default", "web", {}, (ip_address("10.32.0.1"),))
    rules = (
        TierRule("names", TierAction.ACCEPT, (DomainPeer(tuple(sorted(wanted))),), None),
        TierRule("rest", TierAction.DENY, (CidrPeer(ip_network("0.0.0.0/0")),), None),
    )
    everything = Selector()
    cluster = ClusterSnapshot(
        {NamespacedName("default", "web"): pod},
        {"default": Namespace("default", {})},
        cluster_policies={"names": ClusterPolicy("names", Tier.ADMIN, 1, everything, everything, (), rules)},
        addresses_by_domain={
            name: frozenset(
                ip_address(FIRST + number * ADDRESSES_PER_NAME + offset) for offset in range(ADDRESSES_PER_NAME)
            )
            for number, name in enumerate(wanted)
        },
    )
    print(flush=True)
    with PolicyNetlink() as kernel:
        enforcer = RulesetEnforcer(RulesetEnforcerOptions(), kernel)
        async for _ in trio.wrap_file(sys.stdin):
            start = time.perf_counter()
            enforcer.loaded_ruleset = None
            await enforcer.enforce(
                RulesetCompiler().compile(cluster, LocalPods({NamespacedName("default", "web"): pod.addresses}))
            )
            print(json.dumps({"seconds": time.perf_counter() - start}), flush=True)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["serve"]:
            serve()
        case ["connect", asked, own]:
            connect(asked, own)
        case ["load", number]:
            trio.run(load, int(number))
