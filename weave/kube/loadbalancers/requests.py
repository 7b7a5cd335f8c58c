"""Parse the external IPs that a service of type LoadBalancer requests. No I/O.

    spec.loadBalancerIP, or the annotation weave.network/addresses       these addresses, one of each family at most
    the annotation weave.network/share-address: KEY                      may share addresses with services of this key
    the annotation weave.network/address-pool: NAME                      an address of this pool

The equivalent annotations of MetalLB, kube-vip and Cilium are also supported, so their manifests work unchanged.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass

from weave.errors import LocalError
from weave.kube.resource import Object, as_list, as_mapping, as_text, metadata
from weave.model.addresses import IPAddress, is_address, parse_address

LOAD_BALANCER = "LoadBalancer"
WEAVE_CLASS = "weave.network/load-balancer"
ADDRESSES = (
    "weave.network/addresses",
    "metallb.io/loadBalancerIPs",
    "metallb.universe.tf/loadBalancerIPs",
    "kube-vip.io/loadbalancerIPs",
    "lbipam.cilium.io/ips",
    "io.cilium/lb-ipam-ips",
)
CILIUM_SHARING = ("lbipam.cilium.io/sharing-key", "io.cilium/lb-ipam-sharing-key")
SHARING = (
    "weave.network/share-address",
    "metallb.io/allow-shared-ip",
    "metallb.universe.tf/allow-shared-ip",
    *CILIUM_SHARING,
)
CROSS_NAMESPACE = ("lbipam.cilium.io/sharing-cross-namespace", "io.cilium/lb-ipam-sharing-cross-namespace")
POOL = ("weave.network/address-pool", "metallb.io/address-pool", "metallb.universe.tf/address-pool")
_STATUS = ("metallb.io/ip-allocated-from-pool", "metallb.universe.tf/ip-allocated-from-pool", "kube-vip.io/vipHost")
"""MetalLB and kube-vip write these annotations themselves, so they request nothing."""
_KNOWN = frozenset({*ADDRESSES, *SHARING, *CROSS_NAMESPACE, *POOL, *_STATUS})
_OTHER_PRODUCTS = re.compile(r"([^/]+\.)?(metallb\.io|metallb\.universe\.tf|kube-vip\.io|cilium\.io)/|io\.cilium[./]")
ANY_NAMESPACE = "*"
LOCAL = "Local"
Port = tuple[str, int]
"""Protocol and number: `("TCP", 80)`."""


@dataclass(frozen=True, slots=True)
class IpRequest:
    """One service that needs external IPs."""

    service_key: str
    service_uid: str
    creation_timestamp: str
    """The creation time of the service, in RFC 3339 format."""
    has_weave_lb_class: bool
    """The service sets weave's `loadBalancerClass`. A service without a class may belong to another load balancer."""
    ip_families: tuple[int, ...]
    """The IP families of the service, the primary family first."""
    requires_all_families: bool
    """The service requires dual stack: it gets no IP unless both IP families can be allocated."""
    requested_ips: tuple[IPAddress, ...]
    sharing_key: str
    """Services with the same sharing key may share an IP; empty disables sharing."""
    ip_sharing_namespaces: frozenset[str]
    """The namespaces whose services may share the IP. Only Cilium's sharing key is limited to some namespaces."""
    pool: str
    """The name of the requested address pool; empty if the service names no pool."""
    ports: frozenset[Port]
    local_traffic_pod_selector: str
    """The pod selector if externalTrafficPolicy is Local; otherwise empty."""
    current_ips: tuple[IPAddress, ...]
    """The IPs in the service's status."""
    error: str = ""
    """The reason why the request is invalid; empty if it is valid."""

    def may_share_with(self, other: IpRequest) -> bool:
        """Return whether this service allows sharing its IP with the namespace of another service."""
        return not self.ip_sharing_namespaces.isdisjoint((ANY_NAMESPACE, other.service_key.partition("/")[0]))


def read_requests(services: Mapping[str, Object], *, is_default_class: bool) -> dict[str, IpRequest]:
    """Map each service that weave load-balances to its request for external IPs.

    With `is_default_class`, weave also load-balances the LoadBalancer services that have no `loadBalancerClass`.
    """
    return {
        key: _read_request(key, service)
        for key, service in services.items()
        if is_weave_load_balancer(service, is_default_class=is_default_class)
    }


def is_weave_load_balancer(service: Object, *, is_default_class: bool) -> bool:
    """Return whether weave is the load balancer of a service."""
    spec = as_mapping(service.get("spec"))
    name = as_text(spec.get("loadBalancerClass"))
    return spec.get("type") == LOAD_BALANCER and (name == WEAVE_CLASS or (is_default_class and not name))


def status_addresses(service: Object) -> tuple[IPAddress, ...]:
    """Return the addresses in the status of a service."""
    ingress = as_list(as_mapping(as_mapping(service.get("status")).get("loadBalancer")).get("ingress"))
    texts = (as_text(as_mapping(entry).get("ip")) for entry in ingress)
    return tuple(parse_address(address_text) for address_text in texts if is_address(address_text))


def other_load_balancer_ips(services: Mapping[str, Object], *, is_default_class: bool) -> dict[IPAddress, str]:
    """Map each IP that a service of another load balancer uses or requests to that service."""
    others = [
        _read_request(key, service)
        for key, service in sorted(services.items())
        if as_mapping(service.get("spec")).get("type") == LOAD_BALANCER
        and not is_weave_load_balancer(service, is_default_class=is_default_class)
    ]
    return {address: other.service_key for other in others for address in (*other.current_ips, *other.requested_ips)}


def unsupported_annotations(service: Object) -> list[str]:
    """Return a service's unsupported MetalLB, kube-vip and Cilium annotations, sorted."""
    return sorted(
        name
        for name in as_mapping(metadata(service).get("annotations"))
        if name not in _KNOWN and _OTHER_PRODUCTS.match(name)
    )


def _read_request(key: str, service: Object) -> IpRequest:
    meta = metadata(service)
    spec = as_mapping(service.get("spec"))
    annotations = as_mapping(meta.get("annotations"))
    families = _ip_families(spec)
    try:
        requested = _requested_ips(annotations, spec, families)
        problem = ""
    except LocalError as exc:
        requested = ()
        problem = str(exc)
    return IpRequest(
        key,
        as_text(meta.get("uid")),
        as_text(meta.get("creationTimestamp")),
        has_weave_lb_class=spec.get("loadBalancerClass") == WEAVE_CLASS,
        ip_families=families,
        requires_all_families=spec.get("ipFamilyPolicy") != "PreferDualStack",
        requested_ips=requested,
        sharing_key=_first_annotation(annotations, SHARING)[1],
        ip_sharing_namespaces=_ip_sharing_namespaces(key, annotations),
        pool=_first_annotation(annotations, POOL)[1].lower(),
        ports=frozenset(
            port for port in map(parse_service_port, map(as_mapping, as_list(spec.get("ports")))) if port[1]
        ),
        local_traffic_pod_selector=_format_selector(spec) if spec.get("externalTrafficPolicy") == LOCAL else "",
        current_ips=status_addresses(service),
        error=problem,
    )


def _ip_sharing_namespaces(key: str, annotations: Object) -> frozenset[str]:
    if _first_annotation(annotations, SHARING)[0] not in CILIUM_SHARING:
        return frozenset({ANY_NAMESPACE})
    return frozenset(
        {key.partition("/")[0], *_first_annotation(annotations, CROSS_NAMESPACE)[1].replace(",", " ").split()}
    )


def _ip_families(spec: Object) -> tuple[int, ...]:
    """Return the IP families of a service; before Kubernetes 1.20 only the cluster IP shows the family."""
    named = tuple(6 if name == "IPv6" else 4 for name in as_list(spec.get("ipFamilies")))
    return named or (6 if ":" in as_text(spec.get("clusterIP")) else 4,)


def parse_service_port(port: Object) -> Port:
    """Return the protocol and number of a service port; the number is 0 if it is invalid."""
    number = port.get("port")
    return as_text(port.get("protocol")) or "TCP", number if isinstance(number, int) else 0


def _requested_ips(annotations: Object, spec: Object, families: tuple[int, ...]) -> tuple[IPAddress, ...]:
    source, value = _first_annotation(annotations, ADDRESSES)
    if not value:
        source = "spec.loadBalancerIP"
        value = as_text(spec.get("loadBalancerIP"))
    try:
        addresses = tuple(parse_address(address_text) for address_text in value.split(",") if address_text.strip())
    except LocalError as exc:
        raise LocalError(f"{source}: {exc}") from exc
    if len({address.version for address in addresses}) < len(addresses):
        raise LocalError(f"{source}: at most one IP per family is allowed, but {len(addresses)} are listed: {value}")
    for address in addresses:
        if address.version not in families:
            raise LocalError(
                f"{source}: {address} is an IPv{address.version} address, but ipFamilies of the service "
                f"has no IPv{address.version}"
            )
    return addresses


def _first_annotation(annotations: Object, names: tuple[str, ...]) -> tuple[str, str]:
    """Return the name and value of the first of these annotations that is set; empty strings if none is set."""
    return next(((name, value) for name in names if (value := as_text(annotations.get(name)).strip())), ("", ""))


def _format_selector(spec: Object) -> str:
    return ",".join(f"{name}={value}" for name, value in sorted(as_mapping(spec.get("selector")).items())) or "none"
