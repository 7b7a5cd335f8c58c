"""Decide how `docker_gwbridge` must differ from the one that Docker would create. No I/O.

Docker ignores the daemon's MTU for that network, and gives it one subnet of the default address pools. A pool of small
subnets suits one project each, but all weave containers of a host share `docker_gwbridge`.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.model.addresses import EVERYWHERE, IPNetwork, int_to_address, parse_network
from weave.model.containers.foreign_interfaces import DOCKER_GATEWAY
from weave.runtimes.docker.client.daemon import DefaultAddressPool, DockerNetworkInfo
from weave.runtimes.docker.connectivity.options import HOST_BINDING, ICC, MASQUERADE

MTU = "com.docker.network.driver.mtu"
DEFAULT_MTU = 1500
MIN_PREFIX_LENGTH = 20
POOL_SHARE_BITS = 2
"""`docker_gwbridge` takes at most a quarter of a pool."""
MIN_FREE_IPS = 32
"""Fewer free IPs cause a warning."""
RESERVED_IPS = 3
"""The network address, the gateway and the broadcast address."""
DOCKERS_OPTIONS = {"com.docker.network.bridge.name": DOCKER_GATEWAY, ICC: "false", MASQUERADE: "true"}
"""The options with which Docker creates the network. Without `enable_icc=false`, all weave networks would be joined."""
BUILT_IN_DEFAULTS = {
    HOST_BINDING: str(EVERYWHERE[4].network_address),
    "com.docker.network.bridge.gateway_mode_ipv4": "nat",
    "com.docker.network.bridge.inhibit_ipv4": "false",
    "com.docker.network.bridge.trusted_host_interfaces": "",
    "com.docker.network.container_iface_prefix": "eth",
    "com.docker.network.enable_ipv4": "true",
    "com.docker.network.enable_ipv6": "false",
}
"""The API adds the daemon's `default-network-opts` to a network, but weave enforces them for each weave network."""


def find_daemon_mtu(defaults: Mapping[str, str], networks: Sequence[DockerNetworkInfo]) -> int:
    """Return the MTU of `default-network-opts`, or else a reduced MTU of `docker0`, which dockerd's `mtu` sets."""
    if MTU in defaults:
        return _parse_mtu(defaults)
    return min([DEFAULT_MTU, *(_parse_mtu(network.options) for network in networks if network.name == "bridge")])


def choose_subnet(pools: Sequence[DefaultAddressPool], taken: Collection[IPNetwork]) -> IPNetwork | None:
    """Return a larger subnet than Docker would take, from the same pool; None to leave the choice to Docker."""
    for pool in sorted((pool for pool in pools if pool.base.version == 4), key=lambda pool: pool.base):
        size = pool.subnet_prefix_length
        if _find_free_subnet(pool.base, size, taken) is None:
            continue
        lengths = range(max(MIN_PREFIX_LENGTH, pool.base.prefixlen + POOL_SHARE_BITS), size)
        subnets = (_find_free_subnet(pool.base, length, taken) for length in lengths)
        return next((subnet for subnet in subnets if subnet is not None), None)
    return None


def build_create_request(mtu: int, subnet: IPNetwork | None, defaults: Collection[str]) -> dict[str, object]:
    """Return the body of `POST /networks/create`. `defaults` has the keys of the daemon's `default-network-opts`."""
    overrides = {key: value for key, value in BUILT_IN_DEFAULTS.items() if key in defaults}
    return {
        "Name": DOCKER_GATEWAY,
        "Driver": "bridge",
        "CheckDuplicate": True,
        "EnableIPv6": False,
        "Options": {**overrides, **DOCKERS_OPTIONS, MTU: str(mtu)},
        "IPAM": {"Driver": "default", "Config": [] if subnet is None else [{"Subnet": str(subnet)}]},
    }


def gwbridge_findings(
    networks: Sequence[DockerNetworkInfo], defaults: Mapping[str, str], used_ips: int
) -> Iterator[Finding]:
    """Yield the findings about an existing `docker_gwbridge`."""
    daemon_mtu = find_daemon_mtu(defaults, networks)
    for network in networks:
        if network.name != DOCKER_GATEWAY:
            continue
        if (mtu := _parse_mtu(network.options)) > daemon_mtu and daemon_mtu < DEFAULT_MTU:
            yield codes.GWBRIDGE_MTU_TOO_LARGE.finding(mtu=mtu, daemon_mtu=daemon_mtu)
        for subnet in network.subnets:
            capacity = subnet.num_addresses - RESERVED_IPS
            if capacity - used_ips < MIN_FREE_IPS:
                yield codes.GWBRIDGE_TOO_SMALL.finding(subnet=subnet, capacity=capacity)


def _find_free_subnet(base: IPNetwork, prefix_length: int, taken: Collection[IPNetwork]) -> IPNetwork | None:
    """Return the lowest subnet of this length in an IPv4 pool that overlaps nothing in `taken`."""
    size = 1 << (base.max_prefixlen - prefix_length)
    start = int(base.network_address)
    for first, last in sorted((int(other[0]), int(other[-1])) for other in taken if other.version == 4):
        if first < start + size and start <= last:
            start = (last // size + 1) * size
    if start + size > int(base.broadcast_address) + 1:
        return None
    return parse_network(f"{int_to_address(4, start)}/{prefix_length}")


def _parse_mtu(options: Mapping[str, str]) -> int:
    with suppress(ValueError):
        return int(options.get(MTU, 0)) or DEFAULT_MTU
    return DEFAULT_MTU
