"""Compare the actual routes of the sender and its host with the desired routes. Pure."""

from collections.abc import Collection, Iterator
from shlex import quote

from weave.addresses import IPAddress, IPNetwork, host_of, ip_interface, ip_network
from weave.api.egress import EgressReport
from weave.api.trace import BROKEN, WARNING, StepReport, step
from weave.features.diagnosis.facts import HostNetwork, RouteLookup
from weave.features.diagnosis.trace.path import KernelState, TracePath


def route_steps(path: TracePath) -> Iterator[StepReport]:
    """Yield the route in the sender's network namespace, and the host's route if the destination is external."""
    lookup = None if path.kernel.netns is None or path.is_down else path.kernel.netns.route
    found = _configured(path)
    wrong = None if lookup is None else _wrong_route(path, lookup, found is not None)
    yield wrong or found or _no_route(path)
    if path.kernel.host is not None and path.kernel.host.underlay is not None:
        yield from _underlay(path, path.kernel.host.underlay, path.kernel.host.on_link)
    if path.kernel.host is not None and not path.end.is_host and _is_gateway(path):
        yield from _egress_steps(path, path.kernel.host)


def _wrong_route(path: TracePath, lookup: RouteLookup, is_configured: bool) -> StepReport | None:
    """Return the step for a route or ip rule that diverts packets from the weave interface; None if there is none."""
    address, title = path.other.address, path.end.title
    if is_external(path) and not is_configured:
        return None
    command = path.inside(f"ip route get {address}")
    if not lookup.device:
        if not is_configured:
            return None
        return step("route", BROKEN, f"a route in {title} makes {address} unreachable ({lookup.error})",
                    "remove that route. To show the route, run", command)
    if lookup.device in (path.interface, "lo"):
        return None
    rule = f", because an ip rule selects table {lookup.table}" if lookup.is_by_rule else ""
    what = "rule" if rule else "route"
    return step("route", WARNING if is_external(path) else BROKEN,
                f"{title} routes packets for {address} via {lookup.device} instead of {path.interface}{rule}",
                f"remove the conflicting {what}, or exclude the weave network from your VPN. To show the route, run",
                command)


def _configured(path: TracePath) -> StepReport | None:
    """Return the trace step for the sender's route via the weave interface; None if there is no such route."""
    address = path.other.address
    found = _best_route(address, _networks(path), path.kernel)
    if found is None:
        return None
    network, gateway = found
    if gateway is None:
        return step("route", "ok", f"{address} is on-link in {network}")
    if gateway not in path.bridge_addresses:
        return step("route", WARNING, f"{address} is routed via the gateway {gateway}, which is not this host")
    if path.other.endpoint is not None and not path.kernel.routes_subnets:
        return step("route", BROKEN, f"{address} is in another subnet, and subnets are isolated by default",
                    "attach both containers to one subnet, or start all routers with --route-subnets")
    return step("route", "ok", f"{address} is routed via the gateway {gateway} (this host) by the route to {network}")


def _no_route(path: TracePath) -> StepReport:
    end, other = path.end, path.other
    if end.is_host and is_external(path):
        return step("route", WARNING,
                    f"{other.address} is outside the weave network, so the host's routing table applies")
    if end.is_host:
        return step("route", BROKEN, f"the bridge has no address in the subnet of {other.address}",
                    "add an address in that subnet", "weave expose net:SUBNET")
    if is_external(path):
        lookup = None if path.kernel.netns is None else path.kernel.netns.route
        return step("route", WARNING if lookup is not None and lookup.device else BROKEN,
                    f"{end.title} has no route to the external address {other.address}",
                    "run `weave expose` on the host, and reattach the container with a default route",
                    _default_route(path))
    return step("route", BROKEN if other.endpoint is not None else WARNING,
                f"{end.title} cannot reach {other.address} via {path.interface}: it has no address in that subnet and "
                "no route", "attach both containers to one subnet")


def _default_route(path: TracePath) -> str:
    """Return the commands that give a container a default route through this network."""
    ident = "CONTAINER" if path.end.endpoint is None else quote(path.end.endpoint["ContainerID"])
    return f"weave expose; weave detach {ident}; weave attach --default-route {ident}"


def _networks(path: TracePath) -> set[IPNetwork]:
    """Return the directly connected subnets of an endpoint, from the kernel state if available."""
    if path.end.is_host:
        return {ip_interface(text).network for text in path.report["Bridge"]["Addresses"]}
    if path.kernel.inside is not None:
        return {address.network for address in path.kernel.inside.addresses}
    return set() if path.end.network is None else {path.end.network}


def _best_route(address: IPAddress, links: Collection[IPNetwork],
                kernel: KernelState) -> tuple[IPNetwork, IPAddress | None] | None:
    """Return the longest matching prefix for an address, and its gateway."""
    routes: list[tuple[IPNetwork, IPAddress | None]] = [(network, None) for network in links]
    if kernel.inside is not None:
        routes += [(route.destination, route.gateway) for route in kernel.inside.routes]
    fitting = [(network, gateway) for network, gateway in routes if address in network]
    return max(fitting, key=lambda route: (route[0].prefixlen, route[1] is None), default=None)


# -- within the host --------------------------------------------------------------------------------------------------

def _underlay(path: TracePath, lookup: RouteLookup, on_link: str) -> Iterator[StepReport]:
    """Yield problems of the route to the other host."""
    link = path.link
    where = "" if link is None else link["Address"]
    if not lookup.device:
        yield step("underlay", BROKEN, f"this host has no usable route to {path.other_host} at {where} "
                   f"({lookup.error})", "add or correct the route. To show the route, run",
                   f"ip route get {host_of(where)}")
    elif lookup.device == path.bridge:
        yield step("underlay", BROKEN, f"this host routes packets for {path.other_host} at {where} into the weave "
                   f"network ({lookup.device}), because the container range overlaps the underlay subnet",
                   "start all routers with another --ipalloc-range")
    elif on_link and lookup.device not in (on_link, "lo"):
        yield step("underlay", BROKEN, f"this host routes packets for {path.other_host} at {where} via "
                   f"{lookup.device}, although the peer is on-link on {on_link}",
                   "remove the conflicting route, or exclude the host from your VPN. To show the route, run",
                   f"ip route get {host_of(where)}")


def _is_gateway(path: TracePath) -> bool:
    """Return whether this host is the gateway through which the packet exits the weave network."""
    found = _best_route(path.other.address, _networks(path), path.kernel)
    return path.other.endpoint is None and found is not None and found[1] in path.bridge_addresses


def _egress_steps(path: TracePath, host: HostNetwork) -> Iterator[StepReport]:
    """Yield the steps that check IP forwarding from this host to an external address."""
    egress = next((rule for rule in path.report.get("Egress", [])
                   if any(client["Address"] == str(path.end.address) for client in rule["Clients"])), None)
    if egress is not None:
        yield _egress_ip_step(egress)
        return
    version = path.other.address.version
    setting = "ipv4.ip_forward" if version == 4 else "ipv6.conf.all.forwarding"
    per_bridge = f"ipv4.conf.{path.bridge}.forwarding"
    if not host.is_on(setting) or (version == 4 and host.settings.get(per_bridge) == "0"):
        name = f"net.{setting if not host.is_on(setting) else per_bridge}"
        yield step("forward", BROKEN, f"{name} is 0, so this host does not forward container traffic", "",
                   f"sysctl -w {name}=1", safe=True)
    elif host.egress_route is not None and not host.egress_route.device:
        yield step("forward", BROKEN, f"this host does not forward packets from {path.end.title} to "
                   f"{path.other.address} ({host.egress_route.error})", *_lookup_fix(path, host.egress_route))
    elif host.egress_route is not None:
        yield step("forward", "ok", f"this host forwards the packet via {host.egress_route.device}")


def _egress_ip_step(rule: EgressReport) -> StepReport:
    if rule["Holder"]:
        return step("forward", "ok", f"the packet is SNATed to the egress IP {rule['Address']} on {rule['Holder']}")
    return step("forward", BROKEN,
                f"the container must use the egress IP {rule['Address']}, but no host owns that address",
                "to see the reason, run", "weave status")


def _lookup_fix(path: TracePath, lookup: RouteLookup) -> tuple[str, str]:
    """Return the fix for a failed route lookup, and a command that shows the cause."""
    if "cross-device" in lookup.error.lower():
        return (f"correct the route back to {path.end.address}, which fails the reverse path filter (rp_filter). To "
                "show the route, run", f"ip route get {path.end.address}")
    return f"add a route to {path.other.address}. To test the route, run", f"ip route get {path.other.address}"


# -- unknown addresses ------------------------------------------------------------------------------------------------

def is_external(path: TracePath) -> bool:
    """Return whether the destination is outside the IPAM ranges and outside the subnets of all endpoints."""
    other, report = path.other, path.report
    if other.endpoint is not None:
        return False
    networks = {ip_interface(text).network for row in report["Endpoints"] for text in row["Addresses"]}
    networks |= {ip_network(ipam["Range"]) for ipam in (report["IPAM"], report["IPAM6"]) if ipam is not None}
    return not any(other.address in network for network in networks)


def address_step(path: TracePath) -> StepReport:
    """Return the trace step for a destination address that is not assigned to any endpoint."""
    address = path.other.address
    for ipam in (path.report["IPAM"], path.report["IPAM6"]):
        if ipam is None or ip_network(ipam["Range"]).version != address.version:
            continue
        if address not in ip_network(ipam["Range"]):
            return step("address", "ok",
                        f"{address} is outside {ipam['Range']}; the path beyond the gateway is not traced")
        owner = next((row["Nickname"] or row["Peer"] for row in ipam["Entries"]
                      if 0 <= int(address) - int(ip_interface(row["Token"]).ip) < row["Size"]), "no host")
        return step("address", BROKEN,
                    f"no container or host has {address}, which is in the range that {owner} allocates from",
                    "check that the container is running, and attach it on its host", "weave attach CONTAINER")
    if is_external(path):
        return step("address", "ok",
                    f"{address} is outside the weave network; the path beyond the gateway is not traced")
    return step("address", BROKEN, f"no container or host has {address}")
