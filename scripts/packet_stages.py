"""The named stages of the packet path. A stage is a range of priorities at a netfilter hook.

To add a base chain, choose its stage here, and then a priority of that stage in `weave.nft.hooks`.
"""

from dataclasses import dataclass

from weave.nft.hooks import BaseChain

_KERNEL_NAT_PRIORITIES = {"prerouting": -100, "output": -100, "postrouting": 100}
"""The kernel calls all NAT chains of a hook at one priority. Their own priorities only order them among each other."""


@dataclass(frozen=True, slots=True)
class Stage:
    """The chains that have the same view of a packet."""

    name: str
    hooks: tuple[str, ...]
    """Keys of `BASE_CHAINS`. `inet` includes `ip` and `ip6`."""
    priorities: range
    purpose: str


_BEFORE_ROUTING = ("inet prerouting", "inet output")
_FILTERS = ("inet input", "inet forward", "inet output")
_BRIDGE = ("bridge prerouting", "bridge input", "bridge forward", "bridge output", "bridge postrouting")

STAGES = (
    Stage("port ingress", ("netdev ingress",), range(1), "redirect frames before the bridge sees them"),
    Stage("admission", _BRIDGE, range(-320, -298), "drop frames that a port must not send or receive"),
    Stage("isolation", ("bridge forward",), range(-200, -199), "drop frames between networks"),
    Stage(
        "next hop",
        ("bridge prerouting", "bridge output", "bridge postrouting"),
        range(-298, 100),
        "learn and select the host that does the NAT for a connection",
    ),
    Stage("accounting", _BRIDGE, range(100, 101), "count the flows that policy has allowed"),
    Stage("to tunnel", ("bridge output",), range(101, 200), "clear foreign marks before encapsulation"),
    Stage("raw", _BEFORE_ROUTING, range(-399, -200), "before conntrack: select a zone, or skip tracking"),
    Stage("mangle", _BEFORE_ROUTING, range(-199, -100), "after conntrack, with the original destination"),
    Stage("DNAT", _BEFORE_ROUTING, range(-100, -99), "select a backend; the first DNAT wins"),
    Stage("route selection", _BEFORE_ROUTING, range(-99, -30), "mark packets by their translated destination"),
    Stage("reverse path", ("inet prerouting",), range(21), "run around firewalld's reverse path filter"),
    Stage("before filter", ("inet input", "inet forward"), range(-300, -20), "adjust packets after routing"),
    Stage("filter", (*_FILTERS, "inet postrouting"), range(-20, 1), "enforce guards, isolation and network policy"),
    Stage("after filter", _FILTERS, range(101, 2000), "handle packets that the host's firewall has accepted"),
    Stage("SNAT", ("inet postrouting",), range(100, 101), "select the source; the first SNAT wins"),
    Stage("after SNAT", ("inet postrouting",), range(101, 2000), "check and mark packets by their final source"),
    Stage("port egress", ("netdev egress",), range(-10, 1), "redirect frames that have left the bridge"),
)


def stage_of(hook: str, chain: BaseChain) -> Stage:
    """Return the stage of a chain of `BASE_CHAINS[hook]`; raise `ValueError` unless it is in exactly one stage."""
    family, point = hook.split()
    key = f"inet {point}" if family in ("ip", "ip6") else hook
    priority = _KERNEL_NAT_PRIORITIES[point] if chain.kind == "nat" else chain.priority
    [stage] = (stage for stage in STAGES if key in stage.hooks and priority in stage.priorities)
    return stage
