"""Find misconfigurations inside containers that cause packet loss. No I/O."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from shlex import quote

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Host, Qualifier
from weave.api.text.formatting import abbreviate_list
from weave.api.text.ids import SHORT_CHARACTERS
from weave.api.traffic.via import FORWARDER_PREFIX
from weave.diagnosis.facts import ContainerFacts, ListeningSocket, SpoofedSource
from weave.diagnosis.status import DnsRecord, RouterStatus
from weave.model.addresses import IPAddress, IPInterface

MAX_LISTED = 3
CONFIRMED_ONLY_BY_PROBES = (
    codes.ADDRESS_MISSING,  # gVisor, or a bridge in the container, takes over the address
    codes.IPV6_DISABLED,
    codes.ARP_DISABLED,  # the container may have permanent neighbour entries
    codes.VETH_MTU_TOO_SMALL,  # a veth passes TCP segments of any size
    codes.SERVER_NOT_ACCEPTING,  # the only client may be a health check of a paused or starting server
    codes.SERVER_NOT_READING,  # the socket may only send
)
"""The states of a container that need not affect its traffic."""


def unread_container_findings(
    host: Host, names: Mapping[str, str], errors: Mapping[str, str], without_netns: Collection[str]
) -> Iterator[Finding]:
    """Yield a warning for the containers with an error, and a note for those whose network namespace is unknown."""

    def describe(container_ids: Collection[str], error: str) -> Finding:
        listed = abbreviate_list(sorted(container_display_name(id_, names) for id_ in container_ids), MAX_LISTED)
        return codes.ADDRESS_NOT_TESTED.finding(host, target=f"the network namespace of {listed}", error=error)

    if errors:
        yield describe(errors, errors[min(errors)])
    if without_netns:
        yield describe(without_netns, "its path is unknown since a restart of the router").qualified(Qualifier.HARMLESS)


def downgrade_unprobed_errors(findings: Iterable[Finding]) -> Iterator[Finding]:
    """Yield the findings about containers to which no probe was sent. Only a dead interface remains an error."""
    for finding in findings:
        yield finding.qualified_if(finding.has_code(*CONFIRMED_ONLY_BY_PROBES), Qualifier.UNCONFIRMED)


def container_findings(
    host: Host,
    containers: Iterable[ContainerFacts],
    owners: Mapping[str, str],
    *,
    mtu: int,
    is_guarded: bool,
    source: IPAddress | None = None,
) -> Iterator[Finding]:
    """Yield the findings about containers. `owners` maps each assigned address to its container.

    `is_guarded`: the source guard drops packets whose source MAC or address is not assigned to the container.
    `source` is the source address that the container's kernel selects for a traced packet.
    """
    for container in containers:
        findings = [*_interface_findings(host, container, mtu, is_guarded=is_guarded)]
        assigned = {address.ip for address in container.addresses}
        for address in sorted(container.interface_state.addresses, key=str) if is_guarded else ():
            if address.ip not in assigned:
                finding = _unassigned_address_finding(host, container, address, owners.get(str(address.ip), ""))
                findings.append(finding.qualified_if(address.ip == source, Qualifier.BLOCKS_PATH))
        findings += (
            stuck_recv_queue_finding(host, container.display_name, listener)
            for listener in container.interface_state.listeners_with_stuck_queue
            if listener.is_non_loopback_server
        )
        yield from (finding.affecting(container.container_id) for finding in findings)


def containers_by_ip(status: RouterStatus) -> dict[str, str]:
    """Map each assigned IP to the name and the host of its container."""
    names = dns_names_by_container(status)
    return {
        ip: f"{container_display_name(endpoint.container_id, names)} on {endpoint.nickname}"
        for endpoint in status.endpoints
        for ip in endpoint.ips
    }


def dns_names_by_container(status: RouterStatus, peer: str = "") -> dict[str, str]:
    """Map the id of each container to its Compose workload, or else a DNS name. With `peer`, only its containers."""
    names = {
        record.container_id: record.hostname.partition(".")[0]
        for record in reversed(sort_aliases_last(status.dns_records))
        if peer in ("", record.peer)
    }
    return names | {
        row.container_id: row.workload for row in status.endpoints if peer in ("", row.peer) and row.workload
    }


def sort_aliases_last(records: Iterable[DnsRecord]) -> list[DnsRecord]:
    """Sort DNS records so that those that are named like their container come first."""
    return sorted(
        records, key=lambda record: record.hostname.partition(".")[0] != record.container_id.rpartition(".")[2]
    )


def container_display_name(container: str, names: Mapping[str, str]) -> str:
    """Return a container's name from `names`, or else its short id."""
    short = container if container.startswith(FORWARDER_PREFIX) else container.rpartition(".")[2][:SHORT_CHARACTERS]
    return names.get(container) or short


def is_spoofed_source_configured(source: SpoofedSource, container: ContainerFacts) -> bool:
    """Return whether a spoofed source is configured on the container's interface. `container_findings` reports that."""
    inside = container.interface_state
    is_own = source.mac == inside.mac or any(address.ip == source.address for address in inside.addresses)
    return is_own and source.bridge_port == container.host_veth_name_and_mtu[0]


def is_arp_flux(source: SpoofedSource, interfaces: Sequence[ContainerFacts]) -> bool:
    """Return whether a container has answered ARP for the IP of its other interface, as Linux does by default."""
    senders = {row.container_id for row in interfaces if row.host_veth_name_and_mtu[0] == source.bridge_port}
    own_ips = {address.ip for row in interfaces if row.container_id in senders for address in row.addresses}
    return source.is_arp_reply and source.address in own_ips


def spoofing_findings(
    host: Host, sources: Iterable[SpoofedSource], display_names: Mapping[str, str], owners: Mapping[str, str]
) -> Iterator[Finding]:
    """Yield a finding for each spoofed source. `display_names` maps each bridge port to its container's name."""
    for source in sources:
        display_name = display_names.get(source.bridge_port, "a container")
        if source.mac:
            yield codes.SPOOFED_MAC.finding(host, container=display_name, mac=source.mac)
            continue
        owner = owners.get(str(source.address))
        status = f"is assigned to {owner}" if owner else "weave did not assign to it"
        yield codes.SPOOFED_ADDRESS.finding(host, container=display_name, address=source.address, status=status)


def _interface_findings(host: Host, container: ContainerFacts, mtu: int, *, is_guarded: bool) -> Iterator[Finding]:

    name, inside, (port, port_mtu) = container.interface, container.interface_state, container.host_veth_name_and_mtu
    if not inside.is_up:
        yield codes.INTERFACE_DOWN.finding(
            host, interface=name, container=container.display_name, nsenter=container.nsenter_prefix
        )
        return
    if not inside.is_arp_enabled:
        yield codes.ARP_DISABLED.finding(
            host, interface=name, container=container.display_name, nsenter=container.nsenter_prefix
        )
    if inside.mac != container.mac and is_guarded:
        yield codes.MAC_CHANGED.finding(
            host,
            interface=name,
            container=container.display_name,
            actual_mac=inside.mac,
            mac=container.mac,
            nsenter=container.nsenter_prefix,
        )
    if inside.mtu > mtu:
        yield codes.MTU_TOO_LARGE.finding(
            host,
            interface=name,
            container=container.display_name,
            actual_mtu=inside.mtu,
            mtu=mtu,
            nsenter=container.nsenter_prefix,
        )
    elif 0 < port_mtu < inside.mtu:
        yield codes.VETH_MTU_TOO_SMALL.finding(
            host, port=port, container=container.display_name, port_mtu=port_mtu, actual_mtu=inside.mtu
        )
    for address in (
        lost for lost in container.addresses if lost.ip not in {address.ip for address in inside.addresses}
    ):
        is_optional = address.version == 6 and any(other.version == 4 for other in container.addresses)
        finding_type = codes.IPV6_DISABLED if address.version == 6 and not inside.has_ipv6 else codes.ADDRESS_MISSING
        yield finding_type.finding(
            host,
            interface=name,
            container=container.display_name,
            ip=address.ip,
            nsenter=container.nsenter_prefix,
            address=address,
        ).qualified_if(is_optional, Qualifier.UNUSED)


def _unassigned_address_finding(host: Host, container: ContainerFacts, address: IPInterface, owner: str) -> Finding:
    """Return the finding for a container that uses an address not assigned to it. `owner` is the assignee, if any."""
    subnet = next((assigned.network for assigned in container.addresses if address.ip in assigned.network), None)
    if container.interface_state.uses_temporary_addresses and address.version == 6 and subnet is not None:
        return codes.TEMPORARY_ADDRESS.finding(
            host,
            container=container.display_name,
            ip=address.ip,
            nsenter=container.nsenter_prefix,
            interface=container.interface,
        )
    cidr = f"{address.ip}/{(subnet or address.network).prefixlen}"
    if owner:
        return codes.ADDRESS_OF_OTHER_CONTAINER.finding(
            host,
            container=container.display_name,
            ip=address.ip,
            owner=owner,
            cidr=cidr,
            container_id=quote(container.container_id),
        )
    return codes.ADDRESS_UNASSIGNED.finding(
        host, container=container.display_name, ip=address.ip, cidr=cidr, container_id=quote(container.container_id)
    )


def stuck_recv_queue_finding(host: Host, container: str, listener: ListeningSocket) -> Finding:
    """Return the finding for a server that has stopped accepting connections, or reading requests or datagrams.

    A slow server also leaves connections in its queue, so the finding is an error only if a client has given up.
    """
    if listener.has_unread_requests and not listener.is_recv_queue_stuck:
        return codes.REQUESTS_UNREAD.finding(
            host, port=listener.port, container=container, count=len(listener.unread_requests)
        )
    if listener.protocol == "tcp":
        return codes.SERVER_NOT_ACCEPTING.finding(
            host, port=listener.port, container=container, waiting=listener.recv_queue_length
        ).qualified_if(not listener.has_abandoned_request, Qualifier.DEGRADED)
    return codes.SERVER_NOT_READING.finding(
        host, port=listener.port, container=container, waiting=listener.recv_queue_length
    )
