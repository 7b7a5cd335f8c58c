"""Report where a weave network differs from a bridge network with the same settings. No I/O."""

from collections.abc import Collection, Iterator, Mapping

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.model.addresses import EVERYWHERE, IPAddress
from weave.model.containers.runtime_containers import PublishedPort
from weave.model.go_booleans import TRUE
from weave.runtimes.docker.client.daemon import DockerNetworkInfo
from weave.runtimes.docker.connectivity.listing import LAN_DRIVERS, ListedContainer
from weave.runtimes.docker.connectivity.options import (
    BridgeOptions,
    OptionEffect,
    effect_of,
    is_applicable,
    parse_bridge_options,
)
from weave.runtimes.docker.connectivity.state import EndpointRecord, NetworkSettings, ProxyReason, list_ipv6_ports
from weave.runtimes.docker.driver.aliases import NAMES

ENABLE_IPV6 = "com.docker.network.enable_ipv6"
MAX_LISTED = 8
MAX_OPTION_CHARACTERS = 100
"""The limits for the options that one message quotes."""
_PROXY_TEXTS = {
    ProxyReason.NO_IPV6: (
        "it has no IPv6 default route",
        "give all routers an IPv6 range in --ipalloc-range, then recreate its network with `enable_ipv6: true` and "
        "`ipam: {driver: weave}`",
    ),
    ProxyReason.OLD_NETWORK: ("its network is from an earlier release", "recreate the network on this host"),
    ProxyReason.OTHER_ROUTE: ("its IPv6 default route does not use weave", "remove that route"),
    ProxyReason.IPV4_SERVER: ("its server listens only on IPv4", "let the server listen on `::`"),
    ProxyReason.UNKNOWN_SERVER: (
        "weave cannot list its sockets",
        "use a kernel with CONFIG_INET_DIAG and CONFIG_INET_UDP_DIAG",
    ),
    ProxyReason.INPUT_RESTRICTS: (
        "the host's INPUT rules may restrict the port, and DNAT would bypass them",
        "accept the port for all clients in INPUT",
    ),
}


def network_findings(network: DockerNetworkInfo, host_ips: Collection[IPAddress]) -> Iterator[Finding]:
    """Yield the findings about the options of a weave network. A gateway is in effect if a host has that IP."""
    effects = {f"{key}={value}": effect_of(key, value) for key, value in sorted(network.options.items())}
    unenforced = [text for text, effect in effects.items() if effect in (OptionEffect.UNENFORCED, OptionEffect.INVALID)]
    ignored = [text for text, effect in effects.items() if effect is OptionEffect.IGNORED]
    if network.uses_weave_ipam:  # otherwise the network is about to be recreated
        gateways = (str(pool.get("Gateway") or "").partition("/")[0] for pool in network.ipam_pools)
        effective = {"", *(str(subnet.network_address) for subnet in EVERYWHERE.values()), *map(str, host_ips)}
        ignored += [f"gateway {ip}" for ip in gateways if ip not in effective]
        ignored += [f"IPAM option {key}" for key in sorted(network.raw_json["IPAM"].get("Options") or ())]
    if unenforced:
        yield codes.NETWORK_OPTION_NOT_ENFORCED.finding(network=network.name, options=_quote_options(unenforced))
    if ignored:
        yield codes.NETWORK_OPTION_IGNORED.finding(network=network.name, options=_quote_options(ignored))


def daemon_default_findings(
    network: DockerNetworkInfo, defaults: Mapping[str, str], enforced: BridgeOptions
) -> Iterator[Finding]:
    """Yield a finding if a weave network lacks a restriction, or the IPv6, of the daemon's defaults for bridges."""
    if defaults.get(ENABLE_IPV6) in TRUE and ENABLE_IPV6 not in network.options and 6 not in network.ip_versions:
        yield codes.NETWORK_DEFAULT_IPV6_IGNORED.finding(network=network.name)
    missing = [
        f"{key}={value}"
        for key, value in sorted(defaults.items())
        if key not in network.options
        if is_applicable(key, value, network.ip_versions, is_internal=network.is_internal)
        if effect_of(key, value) is OptionEffect.UNENFORCED or not enforced.includes(parse_bridge_options({key: value}))
    ]
    if missing:
        yield codes.NETWORK_DEFAULT_NOT_ENFORCED.finding(network=network.name, options=_quote_options(missing))


def container_findings(container: ListedContainer, unrecorded_endpoints: Collection[str]) -> Iterator[Finding]:
    """Yield the findings about lost ports, and about restrictions that the container has started without."""
    if container.has_lost_ports:
        network = container.external_networks(*LAN_DRIVERS)[0]
        lost = codes.PUBLISHED_PORT_LOST.finding(container=container.name, network=network.name, driver=network.driver)
        yield lost.affecting(container.container_id)
    for endpoint, network in container.networks_by_endpoint.items():
        if endpoint in unrecorded_endpoints and parse_bridge_options(network.options) != BridgeOptions():
            outdated = codes.NETWORK_OPTION_NEEDS_RESTART.finding(container=container.name, network=network.name)
            yield outdated.affecting(container.container_id)


def docker_proxy_findings(
    container: ListedContainer,
    record: EndpointRecord | None,
    reasons: Mapping[PublishedPort, ProxyReason],
    *,
    is_reverse_proxy: bool,
) -> Iterator[Finding]:
    """Yield a finding if `docker-proxy` hides the IPv6 clients of a reverse proxy, or of a container with IPv6.

    `record` belongs to the container's gateway network.
    """
    has_ipv6 = any(6 in network.ip_versions for network in container.external_networks(*NAMES))
    has_docker_dnat = any(6 in network.ip_versions for network in container.external_networks("bridge"))
    if has_docker_dnat or not (has_ipv6 or is_reverse_proxy):
        return
    endpoint = record or EndpointRecord(NetworkSettings(BridgeOptions()), "", container.ports)
    proxied = {
        (port.protocol, port.host_port) for port in container.ports if port.host_ip and port.host_ip.version == 6
    }
    default = ProxyReason.OLD_NETWORK if has_ipv6 and record is None else ProxyReason.NO_IPV6
    ports_by_reason: dict[ProxyReason, PublishedPort] = {}
    for port in list_ipv6_ports(endpoint):
        reason = reasons.get(port) if endpoint.network.routes_ipv6 else default
        if reason in _PROXY_TEXTS and (port.protocol, port.host_port) in proxied:
            ports_by_reason.setdefault(reason, port)
    for reason, port in ports_by_reason.items():
        cause, fix = _PROXY_TEXTS[reason]
        yield codes.IPV6_CLIENTS_HIDDEN.finding(
            container=container.name, port=port.host_port, target=port.container_port, reason=cause, fix=fix
        )


def _quote_options(options: list[str]) -> str:
    texts = (text[:MAX_OPTION_CHARACTERS] for text in options[:MAX_LISTED])
    return ", ".join(text if text.isprintable() else ascii(text) for text in texts)
