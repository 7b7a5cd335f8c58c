"""Check each setting on the path of a packet from a local endpoint, one step at a time. No I/O.

Each step compares the desired state, which gossip describes, with the actual state of the kernel. A failed step is
`BROKEN` and has a fix. A step that is degraded, or that this host cannot verify, is a `WARNING`.

    container -> admission -> route -> neighbour -> forwarding -> firewall -> link -> service
"""

from collections.abc import Iterator
from dataclasses import replace
from shlex import quote

from weave.addresses import ip_network
from weave.api.report import LARGE_VANISH, MODE_NONE, MODE_SLEEVE, PLAIN, SLEEVE_STARTS, LinkReport
from weave.api.trace import BROKEN, WARNING, StepReport, step
from weave.features.diagnosis.facts import HostFacts, NamespaceState
from weave.features.diagnosis.findings.containers import container_findings, owners_of, stuck_finding
from weave.features.diagnosis.findings.host import process_problems
from weave.features.diagnosis.findings.mesh import LOSS_FIX, WARNING_LOSS_PERCENT, no_reply
from weave.features.diagnosis.findings.underlay import loss_cause_findings
from weave.features.diagnosis.trace.endpoints import underlay_of
from weave.features.diagnosis.trace.filters import filter_steps
from weave.features.diagnosis.trace.path import TracePath, as_step
from weave.features.diagnosis.trace.routes import address_step, route_steps
from weave.net import ContainerLinkState, NextHop

MAX_PORTS_SHOWN = 8


def steps(path: TracePath) -> Iterator[StepReport]:
    """Yield all trace steps, in the order of the packet's path."""
    kernel, src, dst = path.kernel, path.src, path.dst
    yield from [_host(path)] if src.is_host else _container(path)
    if not kernel.is_admitted:
        yield step(
            "admission",
            BROKEN,
            f"weave-npc has not admitted {src.display_name} yet, so all its traffic is blocked",
            "to see the reason, run",
            "weave policy status",
        )
    yield from route_steps(path)
    if dst.record is None:
        yield address_step(path)
    elif kernel.entries is not None:
        mac = dst.record["MAC"]
        yield from _static_neighbours(path, mac)
        if dst.is_local:
            yield step(
                "forwarding", "ok", f"{dst.display_name} is also on this host, so the bridge forwards to it directly"
            )
        else:
            yield from (_neighbour(path, kernel.entries, mac), _forwarding(path, kernel.entries, mac), _link(path))
    yield from filter_steps(path)
    yield from _loss_causes(path)
    if kernel.netns is not None and path.flow.needs_listener:
        yield _service(path, kernel.netns)


def _loss_causes(path: TracePath) -> Iterator[StepReport]:
    """Yield the causes of packet loss other than firewalls: a stopped sleeve, tc filters, qdiscs and IPsec."""
    kernel, host = path.kernel, path.report["Router"]["NickName"]
    yield from map(as_step, process_problems(HostFacts(sleeve=kernel.sleeve)))
    for found, where in ((kernel.container_loss_causes, path.src.display_name), (kernel.loss_causes, host)):
        for item in loss_cause_findings(where, found):
            made = as_step(item)
            yield {**made, "Command": path.inside(made["Command"])} if found is kernel.container_loss_causes else made


# -- the interface ----------------------------------------------------------------------------------------------------


def _host(path: TracePath) -> StepReport:
    bridge, address = path.report["Bridge"], path.src.address
    if address in path.bridge_addresses:
        return step("host", "ok", f"the bridge {bridge['Name']} has {address} and MTU {bridge['MTU']}")
    return step(
        "host",
        BROKEN,
        f"the bridge {bridge['Name']} is missing the address {address}",
        "restore the address",
        f"weave expose {address}/{(path.src.network or ip_network(address)).prefixlen}",
    )


def _container(path: TracePath) -> Iterator[StepReport]:
    src, inside, name = path.src, path.kernel.inside, path.interface
    container_id = quote(src.report()["ContainerID"])
    if inside is None and path.kernel.read_error:
        yield step("container", WARNING, f"cannot inspect {src.display_name}: {path.kernel.read_error}")
    elif inside is None:
        yield step(
            "container",
            BROKEN,
            f"{name} is missing in {src.display_name}, or belongs to another network",
            "detach the container and attach it again",
            f"weave detach {container_id}; weave attach {container_id}",
        )
    else:
        yield from list(_interface_faults(path, inside)) or [
            step(
                "container", "ok", f"{name} is up, on the bridge, with {src.address}, {inside.mac} and MTU {inside.mtu}"
            )
        ]


def _interface_faults(path: TracePath, inside: ContainerLinkState) -> Iterator[StepReport]:
    """Yield a trace step, with a fix, for each wrong setting of a container's weave interface."""
    kernel, mtu = path.kernel, path.report["Bridge"]["MTU"]
    if not inside.on_bridge:
        yield step(
            "container",
            BROKEN,
            f"the host-side veth {inside.host_interface} of {path.src.display_name} is not a port of the bridge",
            "wait for the router to add the port again",
        )
    if kernel.container is None or kernel.netns is None:
        return
    same_family = frozenset(item for item in kernel.container.addresses if item.version == path.src.address.version)
    found = replace(
        kernel.container.inside,
        addresses=frozenset(
            item for item in kernel.container.inside.addresses if item.version == path.src.address.version
        ),
    )
    yield from map(
        as_step,
        container_findings(
            "",
            [replace(kernel.container, addresses=same_family, inside=found)],
            owners_of(path.report),
            mtu=mtu,
            is_guarded=kernel.is_guarded,
            source=kernel.netns.route.source,
        ),
    )
    if inside.mtu < min(mtu, kernel.container.port[1]):
        yield step(
            "container",
            WARNING,
            f"{path.interface} has MTU {inside.mtu} instead of {mtu}, so larger incoming packets are lost",
            "unless the MTU is intended, raise it",
            path.inside(f"ip link set {path.interface} mtu {mtu}"),
        )


# -- neighbour, FDB and link ------------------------------------------------------------------------------------------


def _static_neighbours(path: TracePath, mac: str) -> Iterator[StepReport]:
    """Yield a step for each permanent neighbour entry of the sender that has a wrong MAC."""
    for found in path.kernel.netns.neighbours if path.kernel.netns is not None else ():
        if found.address == path.dst.address and found.mac != mac:
            yield step(
                "neighbour",
                BROKEN,
                f"{path.src.display_name} has a permanent neighbour entry that maps "
                f"{found.address} to {found.mac}, but {path.dst.display_name} has the MAC {mac}",
                "remove the entry",
                path.inside(f"ip neigh del {found.address} dev {found.device}"),
                safe=True,
            )


def _neighbour(path: TracePath, entries: NextHop, mac: str) -> StepReport:
    address = path.dst.address
    protocol = "ARP" if address.version == 4 else "ND"
    if entries.neighbour is None:
        return step(
            "neighbour",
            WARNING,
            f"this host has no proxy {protocol} entry for {address}, so requests are flooded to all hosts",
        )
    if entries.neighbour != mac:
        return step(
            "neighbour",
            BROKEN,
            f"this host answers {protocol} for {address} with {entries.neighbour}, but "
            f"{path.dst.display_name} has the MAC {mac}",
            "check whether two containers have that address",
        )
    return step("neighbour", "ok", f"this host answers {protocol}: {address} is at {mac}")


def _forwarding(path: TracePath, entries: NextHop, mac: str) -> StepReport:
    link, expected = path.link, underlay_of(path.report, path.dst)
    if entries.device is None:
        return step(
            "forwarding", WARNING, f"the bridge has no FDB entry for {mac}, so its packets are flooded to all hosts"
        )
    by_sleeve = link is not None and link["Mode"] == MODE_SLEEVE
    if (entries.vtep is None) != by_sleeve:
        return step(
            "forwarding",
            WARNING,
            f"{mac} is forwarded via {entries.device}, but the link mode is "
            f"{'unknown' if link is None else link['Mode']}; the link may be changing its mode",
        )
    if link is not None and link["Mode"] in PLAIN and expected is not None and entries.vtep not in (None, expected):
        return step(
            "forwarding",
            BROKEN,
            f"the FDB entry for {mac} points to {entries.vtep}, but {path.dst.host} is "
            f"at {expected}, so another process has changed the entry",
            "to make the router restore the entry, run",
            "weave check",
        )
    towards = "" if entries.vtep is None else f" to {entries.vtep}"
    return step("forwarding", "ok", f"{mac} is forwarded via {entries.device}{towards}")


def _link(path: TracePath) -> StepReport:
    host, link = path.dst.host, path.link
    if link is None:
        return step(
            "link", BROKEN, f"{host} is no longer part of the mesh", f"check that the router of {host} is running"
        )
    if link["Mode"] == MODE_NONE:
        return step("link", BROKEN, f"there is no link to {host}: {link['Reason']}")
    quality = link["Quality"]
    if link["Mode"] == MODE_SLEEVE and (quality is None or quality["RTTms"] is None):
        return step(
            "link",
            WARNING if link["Reason"].startswith(SLEEVE_STARTS) else BROKEN,
            *no_reply(link, path.report["Router"]["Port"]),
            seen=link["Reason"].partition(f": {LARGE_VANISH}")[0],
        )
    summary = f"{link['Mode']} {_link_summary(link)}" + (f"; {link['Reason']}" if link["Reason"] else "")
    if not any(peer["Name"] == link["Peer"] and peer["Reachable"] for peer in path.report["Router"]["Peers"]):
        return step(
            "link", WARNING, f"the router of {host} cannot be reached; the existing data path stays in use: {summary}"
        )
    if quality is not None and quality["LossPercent"] >= WARNING_LOSS_PERCENT:
        return step(
            "link", WARNING, f"{quality['LossPercent']:.0f}% of the packets to {host} are lost", LOSS_FIX, seen=summary
        )
    return step("link", "ok", summary)


def _link_summary(link: LinkReport) -> str:
    towards = link["Address"] if link["Address"].startswith("via ") else f"to {link['Address']}"
    quality = link["Quality"]
    rtt = "" if quality is None or quality["RTTms"] is None else f", RTT {quality['RTTms']:g} ms"
    return f"{towards}, MTU {link['MTU']}{rtt}" + ("" if quality is None else f", loss {quality['LossPercent']:g}%")


def _service(path: TracePath, netns: NamespaceState) -> StepReport:
    flow, display_name = path.flow, path.src.display_name
    found = [item for item in netns.listeners if (item.protocol, item.port) == (flow.protocol, flow.port)]
    stuck = next((item for item in found if item.is_stuck and item.serves(path.src.address)), None)
    if stuck is not None:
        return as_step(stuck_finding("", display_name, stuck))
    if any(item.serves(path.src.address) for item in found):
        return step("service", "ok", f"a process in {display_name} listens on {flow.display_name}")
    if found:
        addresses = ", ".join(f"[{item.address}]" if item.address.version == 6 else f"{item.address}" for item in found)
        return step(
            "service",
            BROKEN,
            f"{display_name} listens on {flow.display_name} only at {addresses}",
            f"bind the server to all addresses, or to {path.src.address}",
        )
    others = sorted(
        {item.port for item in netns.listeners if item.protocol == flow.protocol and not item.address.is_loopback}
    )
    known = f" (open ports: {', '.join(map(str, others[:MAX_PORTS_SHOWN]))})" if others else ""
    return step(
        "service",
        BROKEN,
        f"nothing listens on {flow.display_name} in {display_name}{known}",
        "start the server, or specify the port that it listens on",
    )
