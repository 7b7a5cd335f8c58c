"""The ports that the host firewall must open for a router, and the equivalent manual firewall rules."""

from weave.config.settings import Settings
from weave.model.protocols import DNS_PORT
from weave.net.crypt.limits import WIREGUARD_PORT_OFFSET
from weave.net.host_firewall.manual import manual_firewall_instructions
from weave.net.model import RequiredInboundPort


def required_inbound_ports(settings: Settings) -> tuple[RequiredInboundPort, ...]:
    """Return the ports and protocols that this host's firewall must accept from containers and other hosts."""
    names = [
        RequiredInboundPort(protocol, DNS_PORT, is_used_by_containers=True)
        for protocol in ("udp", "tcp")
        if not settings.no_dns
    ]
    vxlan = [] if settings.no_vxlan else [RequiredInboundPort("udp", settings.vxlan_port)]
    tunnels = (
        [RequiredInboundPort("udp", settings.vxlan_port + WIREGUARD_PORT_OFFSET), RequiredInboundPort("esp")]
        if settings.encrypts and not settings.no_vxlan
        else []
    )
    return (
        *names,
        RequiredInboundPort("tcp", settings.port),
        RequiredInboundPort("udp", settings.port),
        *vxlan,
        *tunnels,
    )


def manual_firewall_rules(settings: Settings) -> str:
    """Return the firewall rules that an operator must add when the router runs with `--no-host-firewall`."""
    return manual_firewall_instructions(settings.bridge, settings.ipalloc_range, required_inbound_ports(settings))
