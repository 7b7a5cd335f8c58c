"""Name the unreachable hosts because of which a Docker or Podman container has got no IP.

Only the owner of an address block can grant the block, and an unreachable owner may be merely partitioned. So a request
waits for the owner until the runtime's deadline. The request is then cancelled, and IPAM's status no longer shows it.
This module adds the cause to the runtime's error, and keeps a finding for `weave status` and `weave check`.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.controllers.containers.ips.addresses import AddressManager
from weave.controllers.networks.registry import NetworkRegistry
from weave.errors import EnvironmentFailure
from weave.model.addresses import IPNetwork

DEADLINE_MARGIN_S = 1.0
"""The wait for an IP ends this long before the caller's deadline, which leaves time to roll back and to respond."""


class AllocationTimeouts:
    """Records the address requests that have timed out, one for each local network."""

    def __init__(self, registry: NetworkRegistry, address_manager: AddressManager) -> None:
        self._registry = registry
        self._address_manager = address_manager
        self._requested_by_subnet: dict[IPNetwork, Sequence[IPNetwork]] = {}

    @contextmanager
    def explain(self, subnet: IPNetwork, requested: Sequence[IPNetwork]) -> Iterator[None]:
        """Raise `EnvironmentFailure` if the `with` block times out because of unreachable hosts.

        `subnet` identifies the network. The block allocates one IP from each prefix in `requested`, in which a static
        IP is a /32 or a /128.
        """
        try:
            with trio.fail_at(trio.current_effective_deadline() - DEADLINE_MARGIN_S):
                yield
        except trio.TooSlowError as exc:
            finding = self._find_cause(requested)
            if finding is None:
                raise
            self._requested_by_subnet = self._timeouts_of_local_networks() | {subnet: requested}
            raise EnvironmentFailure(finding.text) from exc
        self._requested_by_subnet.pop(subnet, None)

    def findings(self) -> list[Finding]:
        """Return a finding for each network whose last request has timed out, while the cause lasts."""
        return list(filter(None, map(self._find_cause, self._timeouts_of_local_networks().values())))

    def _timeouts_of_local_networks(self) -> dict[IPNetwork, Sequence[IPNetwork]]:
        networks = (*self._registry.local_docker_networks.values(), *self._registry.local_podman_networks.values())
        local = set(self._address_manager.default_subnets).union(*(network.subnets for network in networks))
        return {subnet: requested for subnet, requested in self._requested_by_subnet.items() if subnet in local}

    def _find_cause(self, requested: Sequence[IPNetwork]) -> Finding | None:
        for prefix in requested:
            if hosts := self._address_manager.ipam.find_blocking_hosts(prefix):
                addresses = prefix.network_address if prefix.num_addresses == 1 else f"an IP in {prefix}"
                return codes.SUBNET_OWNERS_UNREACHABLE.finding(addresses=addresses, hosts=" ".join(hosts))
        return None
