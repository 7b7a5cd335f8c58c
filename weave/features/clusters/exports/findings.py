"""Describe imported services for `weave check`: their ClusterSet IPs, and why connections to them fail. No I/O."""

from collections.abc import Iterator, Sequence

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.virtual_servers import VirtualServer
from weave.model.addresses import IPAddress
from weave.traffic.balancing.pools import BackendAddress, Pools


def build_virtual_server(key: str, address: IPAddress, pools: Pools) -> VirtualServer:
    """Describe one ClusterSet IP of the service `key`. `pools` are the backend pools of that IP.

    `weave check` probes all listed backends on the same ports. So a backend is omitted if its target ports differ from
    those of the first backend.
    """
    ports = {
        frontend: pool.active_backends[0].port if pool.active_backends else frontend.port
        for frontend, pool in pools.items()
    }
    served = [(ports[frontend], set(pool.active_backends)) for frontend, pool in pools.items() if pool.active_backends]
    addresses = sorted({target.address for _, targets in served for target in targets})
    return VirtualServer(
        key,
        address,
        {(frontend.protocol, frontend.port): port for frontend, port in ports.items()},
        tuple(
            (frontend.protocol, range(frontend.port, frontend.last_port + 1))
            for frontend in pools
            if frontend.last_port
        ),
        tuple(
            address
            for address in addresses
            if all(BackendAddress(address, port) in targets for port, targets in served)
        ),
        has_client_affinity=any(pool.is_sticky for pool in pools.values()),
        is_clusterset_ip=True,
    )


def explain_missing_backends(key: str, clusters: Sequence[str], pools: Pools) -> Iterator[Finding]:
    """Yield a failed step if the imported service `key`, which `clusters` export, has no backend in `pools`."""
    if not any(pool.active_backends for pool in pools.values()):
        yield codes.IMPORTED_SERVICE_DOWN.finding(service=key, clusters=", ".join(clusters))
