"""Check that this host forwards for the containers whose default route uses a bridge of Docker or Podman."""

from collections.abc import Mapping, Sequence
from dataclasses import replace

import trio

from weave.api.diagnosis.findings import Finding
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.diagnosis.checks.policy_check import MAX_PORTS
from weave.diagnosis.collectors import list_containers
from weave.diagnosis.findings.hosts.host import EXTERNAL
from weave.diagnosis.findings.hosts.runtime_bridges import RoutedContainer, runtime_bridge_findings
from weave.diagnosis.gather import kernel
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.kernel_reader import KernelStateReader
from weave.model.containers.runtime_containers import PublishedPort
from weave.nft.foreign.reader import read_ruleset


class RuntimeBridgeChecker:
    """Evaluates the host's forwarding sysctls and firewall for each such bridge. Sends no probes."""

    def __init__(self, reader: KernelStateReader, inventory: RuntimeInventory) -> None:
        self._kernel_reader = reader
        self._inventory = inventory

    async def check(self, status: RouterStatus) -> list[Finding]:
        """Return the findings of this host."""
        routes = await self._kernel_reader.read_foreign_default_routes(EXTERNAL[4])
        if not routes:
            return []
        ports = await self._list_published_ports()
        by_bridge: dict[str, list[RoutedContainer]] = {}
        for interface, source, gateway in routes:
            container = RoutedContainer(interface.bridge, source, gateway, ports.get(interface.container, ()))
            by_bridge.setdefault(interface.bridge, []).append(container)
        findings = await trio.to_thread.run_sync(_read_and_evaluate, by_bridge)
        return [replace(finding, host=status.host) for finding in findings]

    async def _list_published_ports(self) -> Mapping[str, Sequence[PublishedPort]]:
        """Return the published ports by container ID."""
        containers = await list_containers(self._inventory)
        return {container.container_id: container.networking.published_ports[:MAX_PORTS] for container in containers}


def _read_and_evaluate(containers_by_bridge: Mapping[str, Sequence[RoutedContainer]]) -> list[Finding]:
    rules = read_ruleset()
    findings: list[Finding] = []
    for bridge, containers in containers_by_bridge.items():
        host = kernel.read_host_netns_facts(bridge, containers[0].address, external=EXTERNAL[4], reads_rules=False)
        findings += runtime_bridge_findings(replace(host, firewall_ruleset=rules), containers)
    return findings
