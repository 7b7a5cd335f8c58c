"""Read the servers, flows, firewall and routes of each Docker container, and the host's rules, for `weave check`."""

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from functools import partial
from itertools import batched, islice

import trio

from weave.api import codes
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.findings import Finding
from weave.controllers.component import CheckInputs, Component
from weave.errors import EnvironmentFailure, LocalError
from weave.model.addresses import IPAddress
from weave.model.containers.foreign_interfaces import DOCKER_GATEWAY
from weave.net.host import inspection
from weave.net.host.namespace import namespace, run_in_netns_async
from weave.netlink.connection import Netlink
from weave.netlink.constants import NETLINK_NETFILTER
from weave.netlink.netfilter.conntrack import NatEntry
from weave.nft.conntrack import read_entries
from weave.nft.foreign.reader import has_filter_tables, read_ruleset
from weave.nft.header_rewrites import can_rewrite_headers
from weave.runtimes.docker.connectivity.listing import ListedContainer
from weave.runtimes.docker.connectivity.state import PROTOCOL_NUMBERS
from weave.runtimes.docker.driver.aliases import NAMES
from weave.runtimes.docker.primary_ip import findings
from weave.runtimes.docker.primary_ip.flow_findings import gateway_bridge_findings, two_identity_findings
from weave.runtimes.docker.primary_ip.host_rules import host_rule_findings
from weave.runtimes.docker.primary_ip.state import ContainerNat
from weave.system.concurrency import gather
from weave.system.linux.proc_net import parse_counters
from weave.system.readings import THREAD_NET, CommandTimeout, read_text
from weave.traffic.services.publish.listeners import read_listeners

DEADLINE_S = 10.0
"""The time after which a check enters no further container. Only a container with a firewall is slow to read."""
MAX_CONCURRENT_CONTAINERS = 8
"""Each needs a thread, which waits for the kernel most of the time."""
MAX_FLOWS = 4096
"""The number of conntrack entries that a check decodes in one container."""


class ContainerInspector:
    """Finds the containers whose own configuration works differently on a bridge network."""

    def __init__(
        self,
        containers: Callable[[], Sequence[ListedContainer]],
        attachments: Callable[[], Sequence[ContainerAttachment]],
        find_nat: Callable[[str], ContainerNat | None],
        guarded_ips: Callable[[], Collection[IPAddress]],
    ) -> None:
        """`guarded_ips` returns the IPs of the containers to which the source guard applies."""
        self._list_containers = containers
        self._list_attachments = attachments
        self._find_nat = find_nat
        self._list_guarded_ips = guarded_ips

    @property
    def component(self) -> Component:
        """Return the check that the router runs."""
        return Component(name="Docker container check", check=CheckInputs(inspect_containers=self._inspect_all))

    async def _inspect_all(self) -> list[Finding]:
        guarded_ips = self._list_guarded_ips()
        results = await self._inspect_host_rules()
        deadline = trio.current_time() + DEADLINE_S
        for batch in batched(self._list_containers(), MAX_CONCURRENT_CONTAINERS, strict=False):
            if trio.current_time() > deadline:
                error = f"reading the containers took more than {DEADLINE_S:g} s"
                return [*results, codes.HOST_CHECK_TIMED_OUT.finding(what="the containers' configuration", error=error)]
            for inspected in await gather(partial(self._inspect, guarded_ips=guarded_ips), batch):
                results += inspected
        return results

    async def _inspect_host_rules(self) -> list[Finding]:
        names_by_subnet = {
            subnet: network.name
            for container in self._list_containers()
            if (nat := self._find_nat(container.container_id))
            if any(gateway.bridge == DOCKER_GATEWAY for gateway in nat.gateways)
            for network in container.external_networks(*NAMES)
            for subnet in network.subnets
        }
        if not names_by_subnet:
            return []
        try:
            return await trio.to_thread.run_sync(lambda: host_rule_findings(read_ruleset(), names_by_subnet))
        except CommandTimeout as exc:
            return [codes.HOST_CHECK_TIMED_OUT.finding(what="the firewall", error=exc)]
        except EnvironmentFailure as exc:
            return [codes.HOST_NOT_CHECKED.finding(what="the firewall", error=exc)]

    async def _inspect(self, container: ListedContainer, guarded_ips: Collection[IPAddress]) -> list[Finding]:
        nat = self._find_nat(container.container_id)
        if nat is None or (path := nat.primary_attachment.netns) is None:
            return []
        attachments = [row for row in self._list_attachments() if row.container == container.container_id]
        try:
            with namespace(path) as descriptor:
                if not can_rewrite_headers(descriptor):  # the table tries only the primary network
                    nat = replace(nat, all_primary_ips=[*nat.primary_by_gateway_ip.values()])
                read = partial(_read_findings, container, nat, attachments, guarded_ips)
                return await run_in_netns_async(descriptor, lambda _: read())
        except LocalError:  # the container has stopped
            return []
        except EnvironmentFailure as exc:
            return [codes.ADDRESS_NOT_TESTED.finding(target=f"the configuration of {container.name}", error=exc)]


def _read_findings(
    container: ListedContainer,
    nat: ContainerNat,
    attachments: Sequence[ContainerAttachment],
    guarded_ips: Collection[IPAddress],
) -> list[Finding]:
    """Return the findings of one container. Blocking, in its namespace."""
    with Netlink() as netlink:
        names_by_mac = {link.mac: link.name for link in inspection.list_links(netlink)}
        routes = inspection.list_main_routes(netlink)
        addresses = [address.cidr for address in inspection.list_addresses(netlink)]
    flows = _read_flows() if nat.primary_by_previous_ip or _may_have_outbound_flows() else []
    results = [*findings.route_findings(container, routes, attachments, guarded_ips)]
    results += two_identity_findings(container.name, nat, flows)
    results += gateway_bridge_findings(container.name, nat, addresses, flows)
    if container.ports and (unpublished_ips := findings.find_unpublished_ips(container, nat, attachments)):
        protocols = {PROTOCOL_NUMBERS[port.protocol] for port in container.ports if port.protocol != "sctp"}
        results += findings.other_network_findings(container, nat, unpublished_ips, read_listeners(protocols))
    interfaces = {names_by_mac[row.mac]: row.addresses for row in attachments if row.mac in names_by_mac}
    if interfaces and has_filter_tables():
        results += findings.firewall_findings(container, nat, interfaces, read_ruleset())
    return results


def _may_have_outbound_flows() -> bool:
    """Return whether the container has ever connected or sent a datagram. A conntrack dump takes 10 ms."""
    counters = parse_counters(read_text(THREAD_NET / "snmp")) | parse_counters(read_text(THREAD_NET / "snmp6"))
    return any(counters.get(name) for name in ("TcpActiveOpens", "UdpOutDatagrams", "Udp6OutDatagrams"))


def _read_flows() -> list[NatEntry]:
    with Netlink(NETLINK_NETFILTER) as netlink:
        return [*islice(read_entries(netlink), MAX_FLOWS)]
