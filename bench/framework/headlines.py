"""The results that the README and the summary of docs/performance.md show.

Each row compares like with like. A cost of the default installation is shown beside the comparable result.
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
_FURTHER = (
    Headline(
        "idle CPU per host above Docker, unencrypted",
        "docker-peers",
        "idle CPU of a host, above plain Docker",
        _BOTH,
        _SWARM,
    ),
    Headline(
        "time from `docker run` until another host reaches the container by name, unencrypted",
        "docker-peers",
        "`docker run` until another host reaches the container by name",
        _UNENCRYPTED,
        _SWARM,
    ),
    Headline(
        "outage of new connections by name after `kill -9` of the daemon on the client's host, unencrypted",
        "docker-peers",
        "`kill -9` of the daemon on the client's host: no new connection by name",
        _UNENCRYPTED,
        _SWARM,
    ),
    Headline(
        "time to resolve a container's name",
        "dns",
        "`getaddrinfo` of a container's name, weave ÷ bridge",
        "{} of the baseline",
        "Docker's bridge driver",
    ),
    Headline(
        "connections per second through a service IP",
        "services",
        "connections per second to a service IP ÷ to the backend's own IP",
        "{} of the baseline",
        "the backend's own IP",
    ),
)
SUMMARIES = {"headlines": _README, "summary": (*_README, *_FURTHER)}
"""The rows of each summary, by the name of its block."""
