"""Select the results that the README and docs/performance.md show. `results.json` has all results.

Each row of the README compares like with like. A cost of the default installation is shown beside the result.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Headline:
    """A row of a summary. In its two cells, `{SIDE}` stands for the result of a side, and `{}` for the only result."""

    title: str
    bench: str
    what: str
    """The description of the bench's stored rows."""
    weave: str
    baseline: str


_UNENCRYPTED = "{weave, unencrypted}"
_BOTH = "{weave, unencrypted}; with the sleeve and a policy: {weave, default installation}"
_SWARM = "Swarm: {Swarm, unencrypted}"

_README = (
    Headline("TCP throughput, unencrypted", "docker-peers", "TCP stream of 5 s", _UNENCRYPTED, _SWARM),
    Headline(
        "TCP throughput, encrypted by the sleeve in user space",
        "sleeve",
        "TCP throughput",
        "{sleeve}",
        "wireguard-go: {wireguard-go}",
    ),
    Headline(
        "TCP throughput, encrypted by the kernel's WireGuard",
        "kernel-modes",
        "TCP throughput, `vxlan+wireguard` ÷ plain WireGuard, host to host",
        "{} of the baseline",
        "plain WireGuard, both under user-mode Linux",
    ),
    Headline(
        "time from the daemons' start to the first request, unencrypted",
        "docker-peers",
        "starting the daemons until the first request",
        _BOTH,
        _SWARM,
    ),
    Headline(
        "memory (PSS) per host above Docker, unencrypted",
        "docker-peers",
        "PSS of a host after `weave check`, above plain Docker",
        _BOTH,
        _SWARM,
    ),
)
SUMMARIES = {"headlines": _README}
"""The rows of each summary, by the name of its block."""
SELECTED_ROWS = {
    "docker-peers": "(TCP stream|TCP round|`docker run` until|starting|`kill -9` .* client's|PSS|idle)[^÷]*$",
    "compose": "the four commands",
    "interfaces": "(?!largest)",
    "deploy": ".*: (bytes|until|all of)|requests lost in|the command|the slowest|replacing|moving [^÷]*$",
    "sleeve": "TCP throughput|CPU time of both",
    "sleeve-loss": ".* ÷ underlay",
    "sleeve-small": ".* ÷ the better",
    "sleeve-fairness": ".* ÷ ",
    "vxlan": "(stream|round trips): two hosts ÷|stream: .* before 7.3",
    "dns": "with dnsperf, weave|`getaddrinfo` .* ÷",
    "services": "connections per second|time to remove",
    "outside": "downtime of|TCP connections",
    "npc": "time to|TCP throughput",
    "http": "latency",
    "names-policy": "latency",
    "policy-set": "time until",
    "flows": "memory|connections per second",
    "attach": "time for a CNI ADD",
    "networks": "additional time for a secondary",
    "idle": "CPU: router with one peer$|disk writes of an idle",
    "idle-wan": ".* one site",
    "kube-node": "resident memory of",
    "start": "time until a new",
    "mesh-real": "time until all",
    "mesh-sim": "1,000 simulated",
    "growth": "time to (attach|restart)",
    "scale": ".* ÷ with 600, idle",
    "recovery": "`nft flush|a server's exit|outage (after|while the router)",
    "clusters": "TCP throughput|outage",
}
"""A regular expression for the start of each row that docs/performance.md shows. Other benches show all their rows."""
