"""Find the container firewall rules, host firewall rules and bridge port settings that drop a packet. No I/O.

    container:  the output and input hooks of its weave interface
    host:       the bridge hooks between the two ports; also the IP hooks if bridge-nf-call-iptables is set
    underlay:   the tunnel's UDP packets to and from the remote host
"""

from collections.abc import Iterator
from dataclasses import replace

from weave.addresses import host_of
from weave.api.trace import WARNING, StepReport, step
from weave.features.diagnosis.facts import HostNetwork
from weave.features.diagnosis.findings.host import BRIDGE_NF_CALL, port_findings
from weave.features.diagnosis.firewall.evaluator import HookPoint, TracedPacket
from weave.features.diagnosis.firewall.required_flows import (
    RequiredFlow,
    drops,
    forwarded,
    received,
    sent,
    tunnel_flows,
)
from weave.features.diagnosis.trace.path import TracePath, as_step


def filter_steps(path: TracePath) -> Iterator[StepReport]:
    """Yield a step for each rule or port setting that drops the packet, or one `ok` step if there is none."""
    kernel = path.kernel
    if kernel.host is None or (kernel.netns is None and not path.end.is_host):
        yield step("firewall", WARNING, "the firewall rules could not be read, so they were not checked")
        return
    found = [*_ports(path, kernel.host)]
    if kernel.netns is not None and not path.end.is_host:
        found += [step(drop.subject, drop.state, drop.cause, drop.remedy, path.inside(drop.command))
                  for drop in drops(kernel.netns.rules, _container_flows(path))]
    found += [step(drop.subject, drop.state, drop.cause, drop.remedy, drop.command)
              for drop in drops(kernel.host.rules, [*_bridged(path, kernel.host), *_underlay(path)])]
    yield from found or [step("firewall", "ok", f"no rule in {path.end.title} or on this host drops the packet")]


def _container_flows(path: TracePath) -> list[RequiredFlow]:
    """Return the packet that leaves the container, and the reply that enters it."""
    packet, version = path.packet, path.end.address.version
    return [RequiredFlow(packet, sent(version, path.interface),
                         f"{_describe(packet)} to {path.other.title}", container=path.end.title),
            RequiredFlow(packet.reply, received(version, path.interface),
                         f"{_describe(packet.reply)} from {path.other.title}", container=path.end.title)]


def _describe(packet: TracedPacket) -> str:
    return f"{packet.title} replies" if packet.is_reply else packet.title


# -- through the host -------------------------------------------------------------------------------------------------

def _bridged(path: TracePath, host: HostNetwork) -> Iterator[RequiredFlow]:
    """Yield the simulated request and reply packets that traverse this host's bridge."""
    near = path.bridge if path.kernel.inside is None else path.kernel.inside.host_interface
    far = path.kernel.exit_port
    if path.other.endpoint is None:
        yield from _forwarded(path, host)
        return
    version = path.end.address.version
    for packet, iif, oif in ((path.packet, near, far), (path.packet.reply, far, near)):
        what = f"{_describe(packet)} between containers"
        hook = "output" if iif == path.bridge else "input" if oif == path.bridge else "forward"
        yield RequiredFlow(packet, (
            HookPoint(("netdev",), "ingress", iif=iif), HookPoint(("bridge",), "prerouting", iif=iif),
            HookPoint(("bridge",), hook, iif=iif, oif=oif),
            HookPoint(("bridge",), "postrouting", oif=oif)), what)
        if path.end.is_host:
            yield _host_flow(path, packet, iif == near)
        elif host.is_on(BRIDGE_NF_CALL[version]):
            yield RequiredFlow(packet, forwarded(version, path.bridge, path.bridge), what,
                               f", and {BRIDGE_NF_CALL[version].partition('.')[2]} is 1", iif=path.bridge,
                               oif=path.bridge)


def _host_flow(path: TracePath, packet: TracedPacket, is_sent: bool) -> RequiredFlow:
    """Return the flow between the host itself and a container."""
    version = packet.source.version
    hooks = sent(version, path.bridge) if is_sent else received(version, path.bridge)
    return RequiredFlow(packet, hooks, f"{_describe(packet)} {'to' if is_sent else 'from'} {path.other.title}",
                        iif="" if is_sent else path.bridge, oif=path.bridge if is_sent else "")


def _forwarded(path: TracePath, host: HostNetwork) -> Iterator[RequiredFlow]:
    """Yield the simulated request and reply packets that this host routes to and from an external address."""
    if (path.end.is_host and not path.flow.is_back) or host.egress_route is None or not host.egress_route.device:
        return
    version, uplink = path.end.address.version, host.egress_route.device
    outbound = replace(path.packet, is_masqueraded=True)
    for packet, iif, oif in ((outbound, path.bridge, uplink), (path.packet.reply, uplink, path.bridge)):
        yield RequiredFlow(packet, forwarded(version, iif, oif), f"{_describe(packet)} that this host forwards",
                           iif=iif, oif=oif)


def _ports(path: TracePath, host: HostNetwork) -> Iterator[StepReport]:
    """Yield a step for each bridge port on the packet's path that is isolated, down or blocked."""
    if path.kernel.inside is not None and not path.is_down:
        for name, end in ((path.kernel.inside.host_interface, path.end), (path.kernel.exit_port, path.other)):
            yield from map(as_step, port_findings(host.ports[name], end.title) if name in host.ports else ())


# -- between the hosts ------------------------------------------------------------------------------------------------

def _underlay(path: TracePath) -> Iterator[RequiredFlow]:
    """Yield the outbound and inbound UDP flows of the tunnel to the remote host."""
    link, host = path.link, path.kernel.host
    remote = None if link is None else host_of(link["Address"])
    if link is not None and remote is not None and host is not None and not path.other.is_local:
        device = "" if host.underlay is None else host.underlay.device
        yield from tunnel_flows(link, remote, device, path.report["Router"]["Port"], path.kernel.vxlan_port)
