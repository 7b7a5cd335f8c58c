"""Parse the options that select which services get external IPs, and from which pools."""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from weave.errors import LocalError
from weave.model.address_ranges import AddressRanges, parse_ranges
from weave.model.addresses import IPNetwork

VARIABLE = "EXTERNAL_RANGE"
ALIAS = "OUTSIDE_RANGE"
"""The name of EXTERNAL_RANGE in earlier releases."""
POOLS_VARIABLE = "EXTERNAL_POOLS"
DEFAULT_POOL = "default"
"""The pool name of EXTERNAL_RANGE, unless EXTERNAL_POOLS defines this name."""
_POOL_NAME = re.compile(r"[a-z0-9][a-z0-9.-]*")


@dataclass(frozen=True, slots=True)
class PoolConfig:
    """The pools of external IPs, and which services may use them."""

    default_ranges: AddressRanges
    """The ranges for services that name no pool."""
    is_default_class: bool
    """Services without a `loadBalancerClass` also get IPs."""
    named_pools: Mapping[str, AddressRanges] = field(default_factory=dict, hash=False)
    """The named pools. They may overlap each other and `default_ranges`."""

    @property
    def all_ranges(self) -> AddressRanges:
        """Return the IP ranges of all pools. If there are no ranges, the load balancer is disabled."""
        return merge_pools(self.default_ranges, *self.named_pools.values())


def merge_pools(*pools: AddressRanges) -> AddressRanges:
    """Return the ranges of several pools as one pool."""
    return AddressRanges(tuple(dict.fromkeys(part for pool in pools for part in pool.ranges)))


def read_pool_config(
    text: str, pods: Iterable[IPNetwork], *, is_default_class: bool, variable: str = VARIABLE
) -> PoolConfig:
    """Parse the value of EXTERNAL_RANGE; raise `LocalError` if it is invalid."""
    try:
        ranges = parse_ranges(text)
    except LocalError as exc:
        raise LocalError(
            f"{variable}={text} is invalid; use free addresses of the nodes' LAN, such as "
            f"192.168.1.50-192.168.1.60: {exc}"
        ) from exc
    for network in pods:
        if network[0] in ranges or any(part.first in network for part in ranges.ranges):
            raise LocalError(
                f"{variable}={text} overlaps with the pod range {network}; use free addresses of the nodes' LAN"
            )
    return PoolConfig(ranges, is_default_class)


def pool_config_from_environment(
    environ: Mapping[str, str], pods: Sequence[IPNetwork], *, is_default_class: bool
) -> PoolConfig:
    """Parse the variables EXTERNAL_RANGE (also under its older name) and EXTERNAL_POOLS.

    Raise `LocalError` if a value is invalid, or if the values conflict.
    """
    pool_configs = {
        read_pool_config(environ[name], pods, is_default_class=is_default_class, variable=name)
        for name in (VARIABLE, ALIAS)
        if environ.get(name, "").strip()
    }
    if len(pool_configs) > 1:
        raise LocalError(
            f"{VARIABLE}={environ[VARIABLE]} conflicts with {ALIAS}={environ[ALIAS]}, an older name of "
            f"the same option; remove {ALIAS}: kubectl -n kube-system edit configmap weave-net-options"
        )
    pool_config = pool_configs.pop() if pool_configs else read_pool_config("", pods, is_default_class=is_default_class)
    return replace(pool_config, named_pools=_read_pools(environ.get(POOLS_VARIABLE, ""), pods))


def _read_pools(text: str, pods: Sequence[IPNetwork]) -> dict[str, AddressRanges]:
    """Parse `NAME=RANGES` entries, which are separated by semicolons or line breaks."""
    pools: dict[str, AddressRanges] = {}
    for entry in filter(None, map(str.strip, re.split(r"[;\n]", text))):
        name, _, value = map(str.strip, entry.lower().partition("="))
        ranges = read_pool_config(
            value, pods, is_default_class=False, variable=f"{POOLS_VARIABLE}: {name}"
        ).default_ranges
        if not ranges or not _POOL_NAME.fullmatch(name):
            raise LocalError(
                f"{POOLS_VARIABLE}: {entry!r} is not a pool; write NAME=RANGES, such as "
                "internal=192.168.1.50-192.168.1.60, and separate pools with semicolons"
            )
        if name in pools:
            raise LocalError(
                f"{POOLS_VARIABLE} defines the pool {name} twice; list its ranges in one entry, separated by commas"
            )
        pools[name] = ranges
    return pools
