"""Derive a container's addresses, routes and DNS names from a CNI request and this host's settings. No I/O.

A runtime can request static IPs in three places, in this order of precedence: the capability `ips`, the argument
`args.cni.ips`, and `IP=` in `CNI_ARGS`. A MAC is requested in the same places. Without a static IP, the container gets
one address from each configured subnet, or from the router's default subnet.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from weave.api.address_request import AddressRequest, DynamicIpRequest, StaticIpRequest
from weave.cni import nomad
from weave.cni.errors import CniError, ErrorCode
from weave.cni.netconf import NetConf, RequestedAddress, parse_requested_address
from weave.cni.reading import invalid_config_error
from weave.cni.request import CniCall
from weave.cni.result import CniResult, ResultRoute, has_default_route
from weave.model.addresses import EVERYWHERE, IPAddress, IPInterface, IPNetwork, ip_interface
from weave.model.containers.labels import POD_NAME, POD_NAMESPACE, POD_UID

POD_LABELS = {"K8S_POD_NAMESPACE": POD_NAMESPACE, "K8S_POD_NAME": POD_NAME, "K8S_POD_UID": POD_UID}


@dataclass(frozen=True, slots=True)
class RouterCniSettings:
    """The router settings that affect CNI requests."""

    bridge: str
    ipam_ranges: tuple[IPNetwork, ...]
    """The IPAM ranges of the network."""
    default_subnets: tuple[IPNetwork, ...]
    dns_domain: str
    """The weave DNS domain; empty if DNS is disabled."""


def check_bridge_name(conf: NetConf, host: RouterCniSettings) -> None:
    """Raise `CniError` if the CNI configuration names a bridge other than the router's bridge."""
    if conf.bridge and conf.bridge != host.bridge:
        raise invalid_config_error(
            f"bridge is {conf.bridge!r}, but the router uses {host.bridge!r}; remove the key 'bridge'"
        )


def build_address_requests(call: CniCall, host: RouterCniSettings) -> tuple[AddressRequest, ...]:
    """Return the IPAM requests for a CNI call: the requested static IPs, or else one address from each subnet."""
    chosen = call.conf.addresses or _static_ips_from_cni_args(call.cni_args)
    subnets = call.conf.ipam.subnets or host.default_subnets
    if chosen:
        return tuple(
            StaticIpRequest(wanted.cidr or _with_prefix_length(wanted.address, (*subnets, *host.default_subnets)))
            for wanted in chosen
        )
    if not subnets:
        raise CniError(
            ErrorCode.INVALID_CONFIG,
            "this router has no IPAM (--ipalloc-range none); specify an address "
            "with the 'ips' capability, or an IPAM plugin in ipam.type",
        )
    return tuple(DynamicIpRequest(subnet) for subnet in subnets)


def _static_ips_from_cni_args(args: Mapping[str, str]) -> tuple[RequestedAddress, ...]:
    return tuple(
        parse_requested_address(text.strip(), "IP in CNI_ARGS")
        for text in args.get("IP", "").split(",")
        if text.strip()
    )


def _with_prefix_length(address: IPAddress, subnets: Sequence[IPNetwork]) -> IPInterface:
    """Return an IP address with the prefix length of the first subnet that contains the address."""
    for subnet in subnets:
        if address in subnet:
            return ip_interface(f"{address}/{subnet.prefixlen}")
    raise invalid_config_error(f"{address} is in no subnet of this network; add its prefix length, like {address}/24")


def requested_mac(call: CniCall) -> str | None:
    """Return the MAC that the container runtime requested, if any."""
    return call.conf.mac or call.cni_args.get("MAC") or None


def container_labels(call: CniCall) -> dict[str, str]:
    """Return a container's labels: those in the CNI configuration, plus those of its pod or Nomad allocation.

    Pod labels are added only if `K8S_POD_NAMESPACE` is set, because Podman sets `K8S_POD_NAME` for every container.
    """
    is_pod = bool(call.cni_args.get("K8S_POD_NAMESPACE"))
    pod = {label: call.cni_args[key] for key, label in POD_LABELS.items() if is_pod and call.cni_args.get(key)}
    return {**call.conf.labels, **nomad.allocation_labels(call.cni_args), **pod}


def requested_dns_aliases(call: CniCall, host: RouterCniSettings) -> tuple[str, ...]:
    """Return the requested DNS aliases, fully qualified."""
    if call.conf.aliases and not host.dns_domain:
        raise invalid_config_error("the runtime requests names (aliases), but weave DNS is off (--no-dns)")
    return tuple(qualify_name(name, host.dns_domain) for name in call.conf.aliases)


def pod_dns_name(call: CniCall, host: RouterCniSettings) -> str | None:
    """Return the DNS name derived from a pod's name. The caller must validate it as a host name.

    Podman passes the container name as the pod name. nerdctl passes the container's host name, which Compose sets to
    the service name.
    """
    pod = call.cni_args.get("K8S_POD_NAME")
    namespace = call.cni_args.get("K8S_POD_NAMESPACE")
    pod = pod or call.cni_args.get("NERDCTL_CNI_DHCP_HOSTNAME")
    if not call.conf.registers_pod_dns_names or not pod or not host.dns_domain:
        return None
    return qualify_name(f"{pod}.{namespace}" if namespace else pod, host.dns_domain)


def nomad_dns_names(call: CniCall, host: RouterCniSettings) -> tuple[str, ...]:
    """Return the DNS names of a Nomad allocation's group. The caller must validate them as host names."""
    if not host.dns_domain or not (call.conf.uses_weave_dns or call.conf.registers_pod_dns_names):
        return ()
    return tuple(f"{name}.{host.dns_domain}" for name in nomad.group_names(call.cni_args))


def qualify_name(name: str, domain: str) -> str:
    """Append the DNS domain to a name, unless the name is already fully qualified."""
    if f".{name}".rstrip(".").endswith(f".{domain}".rstrip(".")):
        return name.rstrip(".") + "."
    return name if name.endswith(".") else f"{name}.{domain}"


def is_masquerade_enabled(conf: NetConf) -> bool:
    """Return whether container traffic to external networks is masqueraded (the `ipMasq` key; default true)."""
    return conf.ip_masq is not False


def subnets_needing_host_gateway(
    conf: NetConf, addresses: Sequence[AddressRequest], host: RouterCniSettings
) -> tuple[IPNetwork, ...]:
    """Return the subnets that have no configured gateway, so that the host must be their gateway."""
    given = {gateway.version for gateway in conf.ipam.gateways}
    if conf.ipam.routes is not None and all(route.gateway is not None for route in conf.ipam.routes):
        return ()
    if conf.ipam.routes is None and conf.is_default_gateway is False:
        return ()
    subnets = [
        request.subnet if isinstance(request, DynamicIpRequest) else request.cidr.network for request in addresses
    ]
    in_range = [
        subnet
        for subnet in subnets
        if subnet is not None
        and any(subnet.version == range_.version and subnet.overlaps(range_) for range_ in host.ipam_ranges)
    ]
    return tuple(dict.fromkeys(subnet for subnet in in_range if subnet.version not in given))


def container_routes(
    conf: NetConf, gateways: Mapping[int, IPAddress], previous_result: CniResult | None
) -> tuple[ResultRoute, ...]:
    """Return a container's routes. `gateways` are the default next hops for routes without a gateway."""
    if conf.ipam.routes is not None:
        return fill_default_next_hops(conf.ipam.routes, gateways)
    if conf.is_default_gateway is False:
        return ()
    before = () if previous_result is None else previous_result.routes
    return tuple(
        ResultRoute(EVERYWHERE[family], gateways[family])
        for family in sorted(gateways)
        if not has_default_route(before, family)
    )


def off_link_routes(routes: Sequence[ResultRoute], addresses: Sequence[AddressRequest]) -> tuple[ResultRoute, ...]:
    """Filter out the connected routes of the container's subnets, because the kernel adds these routes."""
    subnets = [
        request.subnet if isinstance(request, DynamicIpRequest) else request.cidr.network for request in addresses
    ]
    return tuple(route for route in routes if route.destination not in subnets or route.options)


def fill_default_next_hops(routes: Sequence[ResultRoute], gateways: Mapping[int, IPAddress]) -> tuple[ResultRoute, ...]:
    """Fill in each route's missing next hop with the gateway of the same address family, if any."""
    return tuple(
        ResultRoute(route.destination, route.gateway or gateways.get(route.destination.version), route.options)
        for route in routes
    )
