"""Compare the actual routes of the sender and its host with the desired routes. No I/O."""

import errno
from collections.abc import Collection, Iterator
from dataclasses import replace

from weave.api import codes
from weave.api.clusters import joined_cluster_trace_step
from weave.api.diagnosis.findings import Finding, Qualifier
from weave.diagnosis.facts import HostNetnsFacts, RouteLookup
from weave.diagnosis.findings.hosts.host import (
    describe_ip_rule,
    forwarding_findings,
    hosts_by_underlay_ip,
    peer_route_findings,
)
from weave.diagnosis.findings.hosts.mesh import unreachable_hosts
from weave.diagnosis.status import EgressIp
from weave.diagnosis.trace.endpoints import egress_ip_of, is_external, is_group_address, underlay_ip_of
from weave.diagnosis.trace.path import TraceContext
from weave.model.addresses import ip_interface


def route_steps(path: TraceContext) -> Iterator[Finding]:
    """Yield the route in the sender's network namespace, and the host's route if the destination is external."""
    host, underlay_ip = path.kernel_state.host_netns_facts, underlay_ip_of(path.status, path.dst)
    lookup = (
        None
        if path.kernel_state.sender_netns_facts is None or path.is_interface_down
        else path.kernel_state.sender_netns_facts.route
    )
    if lookup is not None:
        yield _sender_route_step(path, lookup)
        yield from _user_route_steps(path, lookup)
        yield from _ttl_steps(path, lookup)
        yield from _egress_bypass_steps(path, lookup)
    if host is not None and host.peer_route is not None and underlay_ip is not None:
        yield from (
            replace(finding, category="underlay").qualified_if(
                Qualifier.HARMLESS in finding.qualifiers, Qualifier.UNCONFIRMED
            )
            for finding in peer_route_findings(path.status, underlay_ip, host.peer_route, path.dst.host)
        )
    if (
        host is not None
        and lookup is not None
        and not path.dst.is_on_overlay
        and (
            path.flow.transit_container_ip
            or path.kernel_state.foreign_interface
            or lookup.gateway in path.bridge_addresses
        )
    ):
        yield from _egress_steps(path, host)


def _sender_route_step(path: TraceContext, lookup: RouteLookup) -> Finding:
    """Return the trace step for the route that the sender's kernel selects for the packet."""
    address, display_name, flow = path.dst.address, path.src.display_name, path.flow
    is_on_link = address in (path.src.subnet or ())
    if lookup.device == path.sender_interface and lookup.gateway is None:
        in_subnet = f" in {path.src.subnet}" if is_on_link else ""
        return codes.ROUTE_ON_LINK.finding(address=address, in_subnet=in_subnet)
    # Only the gateway's host needs --route-subnets, and this host does not know the options of another gateway.
    has_other_gateway = lookup.gateway not in path.bridge_addresses
    is_routed = lookup.device == path.sender_interface and (
        path.kernel_state.is_subnet_routing_enabled or has_other_gateway
    )
    if not (is_on_link or is_routed or is_external(path.status, path.dst)):
        remedy = (
            "attach both containers to one subnet, or start the router on each container's gateway host with "
            "--route-subnets"
        )
        if path.src.is_host:
            remedy = "add an address in that subnet: `weave expose net:SUBNET`"
        return codes.SUBNET_ISOLATED.finding(
            address=address, container=display_name, network=path.src.subnet, remedy=remedy
        )
    match = f" ipproto {flow.protocol} dport {flow.port}" if flow.port and not flow.is_return_path else ""
    command = f"{path.nsenter_prefix}ip route get {address}{match}"
    if not lookup.device and not (is_on_link or path.src.is_host) and lookup.errno == errno.ENETUNREACH:
        gateway = next(
            (address for address in path.bridge_addresses if address in (path.src.subnet or ())), "BRIDGE_IP"
        )
        return codes.DEFAULT_ROUTE_MISSING.finding(
            container=display_name, address=address, nsenter=path.nsenter_prefix, gateway=gateway
        )
    if not lookup.device:
        return codes.ROUTE_REJECTS.finding(
            container=display_name, flow=flow.display_name, address=address, error=lookup.error, command=command
        )
    if lookup.device not in (path.sender_interface, "lo") and is_on_link:
        rule, culprit = describe_ip_rule(lookup), "rule" if lookup.is_policy_routed else "route"
        return codes.ROUTE_CONFLICT.finding(
            container=display_name,
            address=address,
            device=lookup.device,
            interface=path.sender_interface,
            rule=rule,
            culprit=culprit,
            command=command,
        )
    if lookup.device != path.sender_interface:
        return codes.ROUTE_OUTSIDE_WEAVE.finding(container=display_name, address=address, device=lookup.device)
    if has_other_gateway:
        return codes.ROUTE_VIA_OTHER_GATEWAY.finding(address=address, gateway=lookup.gateway)
    return codes.ROUTE_VIA_HOST.finding(address=address, gateway=lookup.gateway)


def _user_route_steps(path: TraceContext, lookup: RouteLookup) -> Iterator[Finding]:
    """Yield a warning if the probes passed, but an ip rule of the container gives another user another route."""
    netns, flow = path.kernel_state.sender_netns_facts, path.flow
    if netns is None or path.src.is_host or flow.is_return_path or not flow.all_probes_succeeded:
        return
    for uid, route in netns.routes_by_uid.items():
        if (route.device, route.gateway) != (lookup.device, lookup.gateway):
            outcome = f"is routed via {route.device}" if route.device else "has no route"
            rule = f"by `ip rule`, traffic with `uid {uid}` {outcome}"
            yield codes.FIREWALL_MATCHES_USER.finding(
                container=path.src.display_name, flow=flow.display_name, rule=rule
            )
            return


def _egress_bypass_steps(path: TraceContext, lookup: RouteLookup) -> Iterator[Finding]:
    """Yield a warning if a container with an egress IP routes the packet through another network."""
    if path.flow.is_return_path or lookup.device in ("", "lo", path.sender_interface):
        return
    egress = egress_ip_of(path.status, path.src, path.dst)
    if egress is not None and not path.dst.is_on_overlay and is_external(path.status, path.dst):
        yield codes.EGRESS_IP_NOT_ROUTED.finding(
            egress_ip=egress.display_name,
            container=path.src.display_name,
            address=path.dst.address,
            device=lookup.device,
        )


def _ttl_steps(path: TraceContext, lookup: RouteLookup) -> Iterator[Finding]:
    """Yield a failed step if the sender's packets expire at their first gateway."""
    ttl = (
        0
        if path.kernel_state.sender_netns_facts is None or path.src.is_host
        else path.kernel_state.sender_netns_facts.default_ttl
    )
    is_routed = lookup.gateway is not None and path.dst.address not in hosts_by_underlay_ip(path.status)
    if ttl == 1 and is_routed and path.dst.address.version == 4:
        yield codes.TTL_TOO_LOW.finding(container=path.src.display_name, gateway=lookup.gateway)


def _egress_steps(path: TraceContext, host: HostNetnsFacts) -> Iterator[Finding]:
    """Yield the steps that check IP forwarding between this host and an external address."""
    address, route = path.dst.address, host.route_to_external_ip
    if route is not None and route.device == "lo":
        yield codes.ADDRESS_OF_HOST.finding(address=address)
    elif path.egress_ip is not None:
        yield _egress_ip_step(path.egress_ip, [host.nickname for host in unreachable_hosts(path.status)])
    elif (egress := _egress_ip_of_other_family(path)) is not None:
        yield codes.EGRESS_FAMILY_MISSING.finding(
            container=path.src.display_name, egress_ip=egress.address, version=address.version
        )
    elif disabled := forwarding_findings(host, address.version):
        yield replace(disabled[0], category="forward")
    elif route is not None and not route.device:
        packets = "replies" if path.flow.is_return_path else "packets"
        sender = path.flow.transit_container_ip or path.src.display_name
        if route.errno == errno.EXDEV:
            source = path.flow.transit_container_ip or path.packet.source
            yield codes.REVERSE_PATH_FILTER.finding(
                packets=packets, sender=sender, address=address, error=route.error, source=source
            )
        elif device := host.uplink_without_ipv6:
            yield codes.UPLINK_IPV6_DISABLED.finding(device=device, address=address)
        else:
            yield codes.HOST_NO_EXTERNAL_ROUTE.finding(
                packets=packets, sender=sender, address=address, error=route.error
            )
    elif route is not None:
        yield _host_route_step(path, host, route)


def _host_route_step(path: TraceContext, host: HostNetnsFacts, route: RouteLookup) -> Finding:
    """Return the step for the interface through which the host routes packets to an external address."""
    address, device = path.dst.address, route.device
    if device in host.devices_without_carrier:
        packets = "replies" if path.flow.is_return_path else "packets"
        return codes.HOST_ROUTE_DEAD.finding(
            packets=packets, address=address, device=device, rule=describe_ip_rule(route)
        )
    if device in host.third_party_veth_only_bridges and route.gateway is None:
        overlap = codes.RETURN_ROUTE_OVERLAPS if path.flow.is_return_path else codes.HOST_ROUTE_OVERLAPS
        return overlap.finding(address=address, device=device)
    if host.devices_on_vip_subnet and device not in host.devices_on_vip_subnet:
        return codes.RETURN_ROUTE_ASYMMETRIC.finding(
            address=address, device=device, vip_device=min(host.devices_on_vip_subnet)
        )
    return codes.HOST_ROUTE_OK.finding(address=address, device=device, rule=describe_ip_rule(route))


def _egress_ip_of_other_family(path: TraceContext) -> EgressIp | None:
    """Return the sender's egress IP of the other IP version, whose rule drops the packets that it cannot SNAT."""
    sender, address = path.src.overlay_endpoint, path.dst.address
    if (
        sender is None
        or path.flow.is_return_path
        or path.flow.all_probes_succeeded
        or path.kernel_state.foreign_interface
    ):
        return None
    if address.is_link_local or address.is_multicast or address in hosts_by_underlay_ip(path.status):
        return None
    ips = {str(own.ip) for own in sender.addresses if own.version != address.version}
    return next((egress for egress in path.status.egress_ips if not ips.isdisjoint(egress.client_ips)), None)


def _egress_ip_step(egress: EgressIp, unreachable: Collection[str]) -> Finding:
    if egress.via_host:
        code = (
            codes.EGRESS_HOST_OK if egress.owner and egress.owner not in unreachable else codes.EGRESS_HOST_UNREACHABLE
        )
        return code.finding(via_host=egress.via_host)
    if not egress.owner:
        return codes.EGRESS_IP_OWNERLESS.finding(address=egress.address)
    if egress.owner in unreachable:
        return codes.EGRESS_OWNER_UNREACHABLE.finding(address=egress.address, owner=egress.owner)
    return codes.EGRESS_IP_OK.finding(address=egress.address, owner=egress.owner)


def unassigned_address_step(path: TraceContext) -> Finding:
    """Return the trace step for a destination address that is not assigned to any endpoint."""
    status, address = path.status, path.dst.address
    if address.is_loopback and not path.src.is_host:
        return codes.LOOPBACK_OF_CLIENT.finding(address=address, container=path.src.display_name)
    if is_group_address(address, path.src):
        return codes.GROUP_ADDRESS.finding(address=address)
    if is_external(status, path.dst):
        clusters = () if status.raw_report is None else status.raw_report.get("Clusters", ())
        return joined_cluster_trace_step(clusters, address) or codes.ADDRESS_EXTERNAL.finding(address=address)
    owners = (
        f", which is in the range that {entry.owner_name} allocates from"
        for ipam in status.ipam_statuses
        for entry in ipam.ring
        if 0 <= int(address) - int(ip_interface(entry.first_ip).ip) < entry.address_count
    )
    return codes.ADDRESS_UNKNOWN.finding(address=address, owner=next(owners, ""))
