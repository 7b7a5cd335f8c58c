"""Compare the actual routes of the sender and its host with the desired routes. No I/O."""

from collections.abc import Iterator

from weave.addresses import ip_interface
from weave.api.clusters import joined_step
from weave.api.egress import egress_step
from weave.api.trace import BROKEN, WARNING, StepReport, step
from weave.features.diagnosis.facts import HostNetwork, RouteLookup
from weave.features.diagnosis.findings.host import forwarding_findings, route_to_host
from weave.features.diagnosis.findings.mesh import unreachable_hosts
from weave.features.diagnosis.findings.packets import UNREACHABLE
from weave.features.diagnosis.trace.endpoints import egress_rule, is_external, underlay_of
from weave.features.diagnosis.trace.path import TracePath, as_step


def route_steps(path: TracePath) -> Iterator[StepReport]:
    """Yield the route in the sender's network namespace, and the host's route if the destination is external."""
    host, underlay_ip = path.kernel.host, underlay_of(path.report, path.dst)
    lookup = None if path.kernel.netns is None or path.is_down else path.kernel.netns.route
    if lookup is not None:
        yield _route(path, lookup)
    if host is not None and host.underlay is not None and underlay_ip is not None:
        yield from (
            as_step({**item, "Subject": "underlay"})
            for item in route_to_host(underlay_ip, host.underlay, path.dst.host, path.bridge)
        )
    if (
        host is not None
        and lookup is not None
        and path.dst.record is None
        and (path.flow.container or lookup.gateway in path.bridge_addresses)
    ):
        yield from _egress_steps(path, host)


def _route(path: TracePath, lookup: RouteLookup) -> StepReport:
    """Return the trace step for the route that the sender's kernel selects for the packet."""
    address, display_name, flow = path.dst.address, path.src.display_name, path.flow
    is_on_link = address in (path.src.network or ())
    if lookup.device == path.interface and lookup.gateway is None:
        return step("route", "ok", f"{address} is on-link" + (f" in {path.src.network}" if is_on_link else ""))
    # Only the gateway's host needs --route-subnets, and this host does not know the options of another gateway.
    has_other_gateway = lookup.gateway not in path.bridge_addresses
    is_routed = lookup.device == path.interface and (path.kernel.routes_subnets or has_other_gateway)
    if not (is_on_link or is_routed or is_external(path.report, path.dst)):
        return step(
            "route",
            BROKEN,
            f"{address} is not in the subnet of {display_name} ({path.src.network}), and subnets are isolated "
            "by default",
            "add an address in that subnet: `weave expose net:SUBNET`"
            if path.src.is_host
            else "attach both containers to one subnet, or start the router on each "
            "container's gateway host with --route-subnets",
        )
    match = f" ipproto {flow.protocol} dport {flow.port}" if flow.port and not flow.is_return_path else ""
    command = path.inside(f"ip route get {address}{match}")
    if not lookup.device and not (is_on_link or path.src.is_host) and lookup.error == UNREACHABLE:
        gateway = next((item for item in path.bridge_addresses if item in (path.src.network or ())), "BRIDGE_IP")
        return step(
            "route",
            BROKEN,
            f"{display_name} has no route to the external address {address}",
            "run `weave expose` on the host, and add a default route, as `weave attach --default-route` does",
            path.inside(f"ip route add default via {gateway}"),
        )
    if not lookup.device:
        return step(
            "route",
            BROKEN,
            f"the routes or ip rules of {display_name} reject {flow.display_name} to {address} ({lookup.error})",
            "restore the route, or remove the rule. To test the route, run",
            command,
        )
    if lookup.device not in (path.interface, "lo") and is_on_link:
        rule = f", because an ip rule selects table {lookup.table}" if lookup.is_by_rule else ""
        return step(
            "route",
            BROKEN,
            f"{display_name} routes packets for {address} via {lookup.device} instead of {path.interface}{rule}",
            f"remove the conflicting {'rule' if rule else 'route'}. To show the route, run",
            command,
        )
    if lookup.device != path.interface:
        return step("route", "ok", f"{display_name} routes {address} via {lookup.device}, outside the weave network")
    if has_other_gateway:
        return step("route", WARNING, f"{address} is routed via the gateway {lookup.gateway}, which is not this host")
    return step("route", "ok", f"{address} is routed via the gateway {lookup.gateway} (this host)")


def _egress_steps(path: TracePath, host: HostNetwork) -> Iterator[StepReport]:
    """Yield the steps that check IP forwarding between this host and an external address."""
    address, route = path.dst.address, host.egress_route
    if route is not None and route.device == "lo":
        yield step("forward", "ok", f"{address} is an address of this host")
    elif (egress := egress_rule(path.report, path.src, path.dst)) is not None:
        yield egress_step(egress, unreachable_hosts(path.report))
    elif disabled := forwarding_findings(host, address.version):
        yield as_step({**disabled[0], "Subject": "forward"})
    elif route is not None and not route.device:
        is_reverse, source = "cross-device" in route.error.lower(), path.flow.container or path.src.address
        target = source if is_reverse else address
        yield step(
            "forward",
            BROKEN,
            f"this host does not forward {'replies' if path.flow.is_return_path else 'packets'} "
            f"from {path.flow.container or path.src.display_name} to {address} ({route.error})",
            f"correct the route to {target}" + " for the reverse path filter (rp_filter)" * is_reverse,
            f"ip route get {target}",
        )
    elif route is not None:
        yield step("forward", "ok", f"this host has a route to {address} via {route.device}")


def address_step(path: TracePath) -> StepReport:
    """Return the trace step for a destination address that is not assigned to any endpoint."""
    address = path.dst.address
    if is_external(path.report, path.dst):
        return joined_step(path.report.get("Clusters", ()), address) or step(
            "address", "ok", f"{address} is outside the weave network; the path beyond the gateway is not traced"
        )
    rows = [row for ipam in (path.report["IPAM"], path.report["IPAM6"]) if ipam is not None for row in ipam["Entries"]]
    owner = next(
        (
            f", which is in the range that {row['Nickname'] or row['Peer']} allocates from"
            for row in rows
            if 0 <= int(address) - int(ip_interface(row["Token"]).ip) < row["Size"]
        ),
        "",
    )
    return step(
        "address",
        BROKEN,
        f"no container or host has {address}{owner}",
        "check that the container is running, and attach it on its host",
        "weave attach CONTAINER",
    )
