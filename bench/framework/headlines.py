"""Select the results that the README and the manual show. `results.json` has all results.

The README shows the default installation, which encrypts, also where an unencrypted network is faster.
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


_DEFAULT = "{weave, default installation}"
_SWARM = "Swarm, unencrypted: {Swarm, unencrypted}"

_README = (
    *(
        Headline(
            f"TCP {what}, with the kernel's WireGuard",
            "kernel-modes",
            f"TCP {what}, weave ÷ routed WireGuard",
            "{} of the baseline",
            "routed WireGuard as in Flannel, both under user-mode Linux",
        )
        for what in ("stream", "round trips")
    ),
    Headline("TCP stream, with the userspace tunnel", "docker-peers", "TCP stream of 5 s", _DEFAULT, _SWARM),
    Headline("TCP round trips, with the userspace tunnel", "docker-peers", "TCP round trips", _DEFAULT, _SWARM),
    Headline(
        "memory per host, with the userspace tunnel and a policy",
        "docker-peers",
        "PSS of a host after `weave check`, above plain Docker",
        _DEFAULT,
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
"""A regular expression for the start of each row that the manual shows. Other benches show all their rows."""
