"""Parse the requests of netavark's plugin API, which Podman 5 uses, and build the responses. No I/O.

`podman network create` calls `create`, which validates the network. Podman stores the result, and passes it to `setup`
and `teardown` together with the container. The API is described in `plugin-API.md` of containers/netavark. A field that
this module does not know is refused unless it is empty, because ignoring it could change what the user asked for.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from weave.api.control import ContainerAttachment, SpecRoute
from weave.cni.netconf import MAX_MTU, check_network_name
from weave.cni.reading import JsonFields, invalid_config_error
from weave.model.addresses import IPAddress, IPNetwork, parse_address, strip_zone_id

PLUGIN = "netavark"
"""The plugin name with which the executable forwards netavark's requests to the router."""
CREATE = "CREATE"
"""The `CNI_COMMAND` with which the executable forwards `create`, which CNI lacks."""
MTU = "mtu"
NO_DEFAULT_ROUTE = "no_default_route"
NAMES = "names"
GLOBAL = "global"
SCOPED = "network"
OPTIONS = (MTU, NAMES, NO_DEFAULT_ROUTE, "scope", "subnet")
VERSION_OPTION = "weave.version"
"""The IPAM option that distinguishes current networks from legacy networks. Earlier releases ignore IPAM options."""
NO_DNS_OPTION = "weave.disable_dns"
"""The IPAM option that records `--disable-dns`. Podman clears `dns_enabled` in each network without its own IPAM."""
AUTOMATIC_SUBNETS_OPTION = "weave.automatic_subnets"
"""The IPAM option that records that weave has chosen the stored subnets."""
NETWORK_FIELDS = frozenset(
    {"name", "id", "driver", "created", "labels", "options", "ipam_options", "subnets", "routes"}
    | {"internal", "ipv6_enabled", "dns_enabled"}
)
UNSUPPORTED_NETWORK_FIELDS = {"network_interface": "--interface-name", "network_dns_servers": "--dns"}
"""The fields that earlier releases accepted without effect, with their options of `podman network create`."""
SYSTEMD_RESOLVED = "127.0.0.53"
MAX_ROUTE_METRIC = 99
"""netavark gives the default route of a bridge network the metric 100."""
COMPOSE_LABELS = frozenset({"com.docker.compose.project", "io.podman.compose.project"})
PROTOCOLS = ("tcp", "udp", "sctp")
MAX_PORT = 65535
SHORT_ID_CHARACTERS = 12


@dataclass(frozen=True, slots=True)
class PortMapping:
    """A range of host ports that is published to a container."""

    protocol: str
    host_ip: IPAddress | None
    """None matches all host addresses; 0.0.0.0 and :: match all host addresses of one family."""
    host_port: int
    container_port: int
    port_count: int = 1


@dataclass(frozen=True, slots=True)
class PodmanNetwork:
    """The settings of a Podman network with the driver `weave`."""

    name: str
    subnets: tuple[IPNetwork, ...]
    """Empty if the network uses the router's default subnets."""
    has_automatic_subnets: bool
    routes: tuple[SpecRoute, ...]
    options: Mapping[str, object]
    mtu: int | None
    is_internal: bool
    is_ipv6_enabled: bool
    is_from_compose: bool
    is_from_earlier_release: bool
    """Whether an earlier release created the network. Its containers keep weave DNS as their name server."""
    has_default_route: bool
    has_dns: bool
    qualifies_dns_aliases: bool
    """Whether aliases in the common subnet are registered as `ALIAS.NETWORK`."""


@dataclass(frozen=True, slots=True)
class SetupRequest:
    """A request to connect a container or a pod to a network."""

    network: PodmanNetwork
    container_name: str
    short_container_id: str
    aliases: tuple[str, ...]
    static_ips: tuple[IPAddress, ...]
    mac: str
    """Empty if the user chose no MAC."""
    port_mappings: tuple[PortMapping, ...]

    def list_dns_names(self, is_isolated: bool) -> list[str]:
        """Return the container's DNS names without the domain. `is_isolated` means a dedicated subnet."""
        aliases = [alias for alias in self.aliases if alias != self.short_container_id]
        if self.network.qualifies_dns_aliases and not is_isolated:
            aliases = [f"{alias.removesuffix('.')}.{self.network.name}" for alias in aliases]
        return [self.container_name, self.short_container_id, *aliases] if self.network.has_dns else []


def parse_setup_request(request: JsonFields) -> SetupRequest:
    """Parse a `setup` request; raise `CniError` if weave does not support its settings."""
    options = request.get_object("network_options")
    _refuse_unknown_keys(request, {"container_id", "container_name", "port_mappings", "network", "network_options"})
    _refuse_unknown_keys(options, {"interface_name", "aliases", "static_ips", "static_mac"})
    definition = request.get_object("network")
    network = _parse_network(definition, is_legacy=not definition.get_object("ipam_options").has(VERSION_OPTION))
    return SetupRequest(
        network=network,
        container_name=request.get_string("container_name"),
        short_container_id=request.get_string("container_id")[:SHORT_ID_CHARACTERS],
        aliases=options.get_strings("aliases"),
        static_ips=tuple(map(parse_address, options.get_strings("static_ips"))),
        mac=options.get_string("static_mac"),
        port_mappings=() if network.is_internal else read_port_mappings(request),
    )


def parse_create_request(definition: JsonFields) -> PodmanNetwork:
    """Parse a `create` request; raise `CniError` if weave does not support its settings."""
    if any(entry.has("gateway") or entry.has("lease_range") for entry in definition.get_objects("subnets")):
        raise invalid_config_error(
            "weave chooses the gateway and the addresses on each host; omit --gateway and --ip-range"
        )
    if definition.get_object("ipam_options").get_string("driver") == "dhcp":
        raise invalid_config_error("weave allocates the addresses of its networks; omit --ipam-driver")
    _refuse_unknown_keys(
        definition.get_object("ipam_options"), {"driver", VERSION_OPTION, NO_DNS_OPTION, AUTOMATIC_SUBNETS_OPTION}
    )
    network = _parse_network(definition, is_legacy=False)
    # Podman's Docker API, which Docker Compose uses, enables DNS only for bridge networks.
    is_dns_disabled = definition.get_bool("dns_enabled") is False and not network.is_from_compose
    return replace(network, has_dns=False) if is_dns_disabled else network


def _parse_network(definition: JsonFields, *, is_legacy: bool) -> PodmanNetwork:
    for key, option in UNSUPPORTED_NETWORK_FIELDS.items():
        if definition.values.get(key) and not is_legacy:
            raise invalid_config_error(f"the driver weave does not support {option} for a network; omit the option")
    _refuse_unknown_keys(definition, {*NETWORK_FIELDS, *UNSUPPORTED_NETWORK_FIELDS})
    options = definition.get_object("options")
    if unknown := sorted(options.values.keys() - OPTIONS):
        raise invalid_config_error(
            f"the driver weave has no option {unknown[0][:80]!r}; its options are {', '.join(OPTIONS)}"
        )
    is_internal = definition.get_bool("internal") is True
    is_from_compose = not COMPOSE_LABELS.isdisjoint(definition.get_object("labels").values)
    wants_default_route = _parse_choice(options, NO_DEFAULT_ROUTE, ("false", "0", "true", "1")) in ("false", "0")
    return PodmanNetwork(
        name=check_network_name(definition.get_string("name")),
        subnets=_parse_subnets(definition),
        has_automatic_subnets=_has_automatic_subnets(definition),
        routes=tuple(_parse_routes(definition)),
        options=options.values,
        mtu=_parse_mtu(options),
        is_internal=is_internal,
        is_ipv6_enabled=definition.get_bool("ipv6_enabled") is True,
        is_from_compose=is_from_compose,
        is_from_earlier_release=is_legacy,
        has_default_route=wants_default_route and not is_internal,
        has_dns=not definition.get_object("ipam_options").has(NO_DNS_OPTION),
        qualifies_dns_aliases=_parse_choice(options, NAMES, (GLOBAL, SCOPED)) == SCOPED,
    )


def _refuse_unknown_keys(fields: JsonFields, known: Collection[str]) -> None:
    for key, value in fields.values.items():
        if value and key not in known:
            raise invalid_config_error(
                f"the driver weave does not support {fields.key_path(key[:80])}; omit the option that sets it"
            )


def _has_automatic_subnets(definition: JsonFields) -> bool:
    return not _parse_subnets(definition) or definition.get_object("ipam_options").has(AUTOMATIC_SUBNETS_OPTION)


def _parse_mtu(options: JsonFields) -> int | None:
    mtu = options.get_string(MTU).strip() or "0"
    if not (mtu.isascii() and mtu.isdecimal() and int(mtu) <= MAX_MTU):
        raise invalid_config_error(f"the option {MTU}={mtu} should be a number of bytes")
    return int(mtu) or None


def _parse_choice(options: JsonFields, key: str, choices: Sequence[str]) -> str:
    """Parse an option that must be one of `choices`. The first choice is the default."""
    value = options.get_string(key).strip().lower() or choices[0]
    if value not in choices:
        raise invalid_config_error(f"the option {key}={value} should be one of {', '.join(choices)}")
    return value


def _parse_subnets(definition: JsonFields) -> tuple[IPNetwork, ...]:
    entries = definition.get_objects("subnets")
    for entry in entries:
        _refuse_unknown_keys(entry, {"subnet", "gateway"})  # Podman adds a gateway to each stored subnet
    subnets = tuple(subnet for entry in entries if (subnet := entry.get_ip_network("subnet")) is not None)
    if len({subnet.version for subnet in subnets}) < len(subnets):
        raise invalid_config_error("a weave network can have only one subnet of each address family")
    return subnets


def _parse_routes(definition: JsonFields) -> Iterator[SpecRoute]:
    for route in definition.get_objects("routes"):
        _refuse_unknown_keys(route, {"destination", "gateway", "metric", "route_type"})
        if (route_type := route.get_string("route_type")) not in ("", "unicast"):
            raise invalid_config_error(f"the driver weave does not support {route_type} routes; omit that --route")
        destination = route.get_ip_network("destination")
        gateway = route.get_ip_address("gateway")
        metric = route.get_int("metric", (1 << 32) - 1)
        if destination is None or gateway is None:
            raise invalid_config_error(
                f"{route.key_path('destination' if destination is None else 'gateway')} is missing"
            )
        yield destination, gateway, () if metric is None else (("priority", metric),)


def build_create_response(definition: JsonFields, subnets: Sequence[IPNetwork], *, has_dns: bool) -> dict[str, object]:
    """Return the response to `create`: the network that Podman should store. No subnets mean the default subnets."""
    return {
        **definition.values,
        # Podman's own IPAM would allocate the same addresses on every host.
        "ipam_options": {
            "driver": "none",
            VERSION_OPTION: "2",
            **({} if has_dns else {NO_DNS_OPTION: "true"}),
            **({AUTOMATIC_SUBNETS_OPTION: "true"} if subnets and _has_automatic_subnets(definition) else {}),
        },
        "subnets": [{"subnet": str(subnet)} for subnet in subnets],
    }


def default_route_metric(interface: str) -> int:
    """Return the metric of an interface's default route: eth0 is preferred to eth1, and both to a bridge network."""
    number = interface[len(interface.rstrip("0123456789")) :]
    return min(int(number) + 1, MAX_ROUTE_METRIC) if number else MAX_ROUTE_METRIC


def can_use_host_name_servers(host_servers: Collection[str]) -> bool:
    """Return whether Podman can give a container the host's name servers. Otherwise it falls back to Google's."""
    return any(
        server == SYSTEMD_RESOLVED or not parse_address(strip_zone_id(server)).is_loopback for server in host_servers
    )


def read_port_mappings(request: JsonFields) -> tuple[PortMapping, ...]:
    """Return the published ports of a `setup` request; raise `CniError` if one is invalid."""
    mappings = []
    for mapping in request.get_objects("port_mappings"):
        _refuse_unknown_keys(mapping, {"host_ip", "host_port", "container_port", "protocol", "range"})
        host_port = mapping.get_int("host_port", MAX_PORT) or 0
        port = mapping.get_int("container_port", MAX_PORT) or 0
        count = mapping.get_int("range", MAX_PORT) or 1
        protocols = (mapping.get_string("protocol") or "tcp").split(",")
        if not host_port or not port or max(host_port, port) + count - 1 > MAX_PORT or set(protocols) - {*PROTOCOLS}:
            raise invalid_config_error(
                f"cannot publish port {host_port}:{port}/{','.join(protocols)}: use ports from 1 to "
                f"{MAX_PORT}, and one of {', '.join(PROTOCOLS)}"
            )
        mappings += [
            PortMapping(protocol, mapping.get_ip_address("host_ip"), host_port, port, count) for protocol in protocols
        ]
    if sum(mapping.port_count for mapping in mappings) > len(PROTOCOLS) * MAX_PORT:
        raise invalid_config_error(f"a container can publish at most {len(PROTOCOLS) * MAX_PORT} ports")
    return tuple(mappings)


def build_setup_response(
    attachment: ContainerAttachment,
    gateways: Sequence[IPAddress],
    name_servers: Sequence[IPAddress],
    search_domains: Sequence[str],
) -> dict[str, object]:
    """Return the response to a `setup` request."""
    gateway_by_version = {gateway.version: str(gateway) for gateway in gateways}
    subnets = [
        {"ipnet": str(address), "gateway": gateway_by_version.get(address.version)} for address in attachment.addresses
    ]
    return {
        "dns_server_ips": [str(server) for server in name_servers],
        "dns_search_domains": list(search_domains),
        "interfaces": {attachment.interface: {"mac_address": attachment.mac, "subnets": subnets}},
    }
