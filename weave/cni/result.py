"""Parse and encode the result of CNI ADD (interfaces, addresses, routes, DNS) for every CNI version.

0.1.0, 0.2.0    ip4, ip6: one address each, with its gateway and routes; dns
0.3.0 to 0.4.0  interfaces, ips with `version`, routes, dns
1.0.0           the same without `version`
1.1.0           interfaces with `mtu`, `socketPath`, `pciID`, routes with options
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from weave.cni import versions
from weave.cni.reading import JsonFields, invalid_config_error
from weave.model.addresses import IPAddress, IPInterface, IPNetwork

MAX_NUMBER = (1 << 32) - 1
_ROUTE_OPTIONS = ("mtu", "advmss", "priority", "table", "scope")


@dataclass(frozen=True, slots=True)
class ResultInterface:
    """An interface that a CNI plugin created: in the container if `sandbox` is set, otherwise on the host."""

    name: str
    mac: str = ""
    mtu: int = 0
    sandbox: str = ""
    socket_path: str = ""
    pci_id: str = ""


@dataclass(frozen=True, slots=True)
class ResultAddress:
    """An IP address in a CNI result, with its gateway and the index of the interface that has the address."""

    cidr: IPInterface
    gateway: IPAddress | None = None
    interface_index: int | None = None


@dataclass(frozen=True, slots=True)
class ResultRoute:
    """A route inside the container."""

    destination: IPNetwork
    gateway: IPAddress | None = None
    options: Mapping[str, int] = field(default_factory=dict, hash=False)


@dataclass(frozen=True, slots=True)
class DnsSettings:
    """The DNS settings of a container."""

    nameservers: tuple[str, ...] = ()
    domain: str = ""
    search: tuple[str, ...] = ()
    options: tuple[str, ...] = ()

    def with_defaults(self, other: DnsSettings) -> DnsSettings:
        """Return these DNS settings, with empty fields filled in from `other`."""
        return DnsSettings(
            self.nameservers or other.nameservers,
            self.domain or other.domain,
            self.search or other.search,
            self.options or other.options,
        )


NO_DNS = DnsSettings()


@dataclass(frozen=True, slots=True)
class CniResult:
    """The result of a CNI plugin: interfaces, addresses, routes and DNS settings."""

    interfaces: tuple[ResultInterface, ...] = ()
    addresses: tuple[ResultAddress, ...] = ()
    routes: tuple[ResultRoute, ...] = ()
    dns: DnsSettings = NO_DNS

    def merged_with(self, later: CniResult) -> CniResult:
        """Merge this result with the result of a later plugin in the chain."""
        moved = tuple(
            address
            if address.interface_index is None
            else replace(address, interface_index=address.interface_index + len(self.interfaces))
            for address in later.addresses
        )
        return CniResult(
            (*self.interfaces, *later.interfaces),
            (*self.addresses, *moved),
            (*self.routes, *later.routes),
            later.dns.with_defaults(self.dns),
        )


# -- reading -----------------------------------------------------------------------------------------------------------


def read_result(fields: JsonFields) -> CniResult:
    """Parse a result of any CNI version; raise `CniError` if it is invalid."""
    if fields.has("ip4") or fields.has("ip6"):
        return _read_legacy_result(fields)
    interfaces = tuple(
        ResultInterface(
            entry.get_string("name"),
            entry.get_string("mac"),
            entry.get_int("mtu", MAX_NUMBER) or 0,
            entry.get_string("sandbox"),
            entry.get_string("socketPath"),
            entry.get_string("pciID"),
        )
        for entry in fields.get_objects("interfaces")
    )
    addresses = tuple(
        ResultAddress(
            _read_required_cidr(entry, "address"),
            entry.get_ip_address("gateway"),
            _read_interface_index(entry, len(interfaces)),
        )
        for entry in fields.get_objects("ips")
    )
    return CniResult(interfaces, addresses, _read_routes(fields), read_dns_settings(fields.get_object("dns")))


def _read_interface_index(entry: JsonFields, count: int) -> int | None:
    index = entry.get_int("interface", MAX_NUMBER)
    if index is not None and index >= count:
        raise invalid_config_error(f"{entry.key_path('interface')} is {index}, but there are {count} interfaces")
    return index


def _read_legacy_result(fields: JsonFields) -> CniResult:
    sections = [fields.get_object(key) for key in ("ip4", "ip6") if fields.has(key)]
    addresses = tuple(
        ResultAddress(_read_required_cidr(section, "ip"), section.get_ip_address("gateway")) for section in sections
    )
    routes = tuple(route for section in sections for route in _read_routes(section))
    return CniResult((), addresses, routes, read_dns_settings(fields.get_object("dns")))


def _read_required_cidr(entry: JsonFields, key: str) -> IPInterface:
    interface = entry.get_ip_interface(key)
    if interface is None:
        raise invalid_config_error(f"{entry.key_path(key)} is missing")
    return interface


def _read_routes(fields: JsonFields) -> tuple[ResultRoute, ...]:
    return tuple(read_route(entry) for entry in fields.get_objects("routes"))


def read_route(entry: JsonFields) -> ResultRoute:
    """Return a route from a result or a configuration."""
    destination = entry.get_ip_network("dst")
    if destination is None:
        raise invalid_config_error(f"{entry.key_path('dst')} is missing")
    gateway = entry.get_ip_address("gw")
    if gateway is not None and gateway.version != destination.version:
        raise invalid_config_error(
            f"{entry.key_path('gw')} {gateway} is not in the same address family as {destination}"
        )
    options = {key: entry.get_int(key, MAX_NUMBER) for key in _ROUTE_OPTIONS}
    return ResultRoute(destination, gateway, {key: value for key, value in options.items() if value})


def read_dns_settings(fields: JsonFields) -> DnsSettings:
    """Parse the DNS settings in a CNI result or configuration."""
    return DnsSettings(
        fields.get_strings("nameservers"),
        fields.get_string("domain"),
        fields.get_strings("search"),
        fields.get_strings("options"),
    )


# -- writing -----------------------------------------------------------------------------------------------------------


def result_to_json(result: CniResult, version: str) -> dict[str, object]:
    """Encode a result as JSON for one CNI version, omitting the fields that this version does not define."""
    body: dict[str, object] = {"cniVersion": version}
    if not versions.result_has_interfaces(version):
        body |= _result_to_legacy_json(result)
    else:
        if result.interfaces:
            body["interfaces"] = [_interface_to_json(interface, version) for interface in result.interfaces]
        body["ips"] = [_address_to_json(address, version) for address in result.addresses]
        if result.routes:
            body["routes"] = [_route_to_json(route, version) for route in result.routes]
    return {**body, "dns": dns_to_json(result.dns)}


def _result_to_legacy_json(result: CniResult) -> dict[str, object]:
    """Return the result in the legacy `ip4`/`ip6` format: the first address and the routes of each family."""
    body: dict[str, object] = {}
    for family in (4, 6):
        addresses = [address for address in result.addresses if address.cidr.version == family]
        if addresses:
            body[f"ip{family}"] = {
                "ip": str(addresses[0].cidr),
                **({"gateway": str(addresses[0].gateway)} if addresses[0].gateway is not None else {}),
                "routes": [
                    _route_to_json(route, versions.OLDEST)
                    for route in result.routes
                    if route.destination.version == family
                ],
            }
    return body


def _interface_to_json(interface: ResultInterface, version: str) -> dict[str, object]:
    details = {"mtu": interface.mtu, "socketPath": interface.socket_path, "pciID": interface.pci_id}
    return {
        "name": interface.name,
        **_omit_empty_values({"mac": interface.mac}),
        **(_omit_empty_values(details) if versions.result_has_mtu_and_route_options(version) else {}),
        **_omit_empty_values({"sandbox": interface.sandbox}),
    }


def _address_to_json(address: ResultAddress, version: str) -> dict[str, object]:
    family = {"version": str(address.cidr.version)} if versions.result_has_ip_version_key(version) else {}
    index = {} if address.interface_index is None else {"interface": address.interface_index}
    gateway = {} if address.gateway is None else {"gateway": str(address.gateway)}
    return {**family, **index, "address": str(address.cidr), **gateway}


def _route_to_json(route: ResultRoute, version: str) -> dict[str, object]:
    gateway = {} if route.gateway is None else {"gw": str(route.gateway)}
    return {
        "dst": str(route.destination),
        **gateway,
        **(route.options if versions.result_has_mtu_and_route_options(version) else {}),
    }


def dns_to_json(dns: DnsSettings) -> dict[str, object]:
    """Encode DNS settings as a JSON object."""
    return _omit_empty_values(
        {
            "nameservers": list(dns.nameservers),
            "domain": dns.domain,
            "search": list(dns.search),
            "options": list(dns.options),
        }
    )


def _omit_empty_values(values: Mapping[str, object]) -> dict[str, object]:
    return {key: value for key, value in values.items() if value}


def has_default_route(routes: Sequence[ResultRoute], family: int) -> bool:
    """Return whether the routes include a default route for an address family."""
    return any(route.destination.version == family and not route.destination.prefixlen for route in routes)
