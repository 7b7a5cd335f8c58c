"""Turn cells into probes for the agents, and the agents' replies into results."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from tests.system import agent
from tests.system.deployment import (
    ARP_VIP,
    BGP_VIP,
    DEFAULT_SUBNETS,
    EAST,
    EGRESS_IP,
    SECOND_SUBNETS,
    SERVICE_PORTS,
    WEST,
    Deployment,
)
from tests.system.matrix import (
    BALANCED,
    FORWARDING_HOST,
    JOINED_BACKEND,
    OWNER,
    PUBLISHING_HOSTS,
    Case,
    Cell,
    Client,
    Event,
    Phase,
    Target,
    Traffic,
)
from tests.system.model import Outcome, Source, expect
from tests.system.replies import Reply
from tests.system.underlay import ANNOUNCED, LAN, MACHINES, WAN
from tests.system.verdict import Result
from weave.model.addresses import ip_address, ip_network

ATTEMPTS = 24
"""Connections of a cell whose backend or route is a choice between two. All miss a fault in 1 of 16 million runs."""
PORTS = {
    Traffic.GET: agent.HTTP_PORT,
    Traffic.POST: agent.HTTP_PORT,
    Traffic.STREAM: agent.STREAM_PORT,
    Traffic.UDP: agent.UDP_PORT,
    Traffic.LARGE_UDP: agent.UDP_PORT,
}


def probe(site: Deployment, cases: Iterable[Case], timeout_s: float, *, hold: bool = False) -> dict[Case, Result]:
    """Probe all cases at once. With `hold`, the connections stay open for the phase `OPEN`."""
    return collect(site, launch(site, cases, timeout_s, hold=hold))


def launch(site: Deployment, cases: Iterable[Case], timeout_s: float, *, hold: bool = False) -> dict[str, list[Case]]:
    """Start probes, and return the cases of each agent for `collect`."""
    batches: dict[str, list[Case]] = {}
    for case in cases:
        batches.setdefault(case.cell.client, []).append(case)
    for client, batch in batches.items():
        site.agents[client].send("probe", [_probe(site, case, hold) for case in batch], timeout_s)
    return batches


def collect(site: Deployment, batches: Mapping[str, Sequence[Case]]) -> dict[Case, Result]:
    """Wait for the results of `launch`."""
    return {
        case: tuple(_reply(site, case.cell, text) for text in replies)
        for client, batch in batches.items()
        for case, replies in zip(batch, site.agents[client].receive(), strict=True)
    }


def broadcast(site: Deployment, command: str) -> None:
    """Run a command in all agents."""
    for process in site.agents.values():
        process.send(command)
    for process in site.agents.values():
        process.receive()


def connection_id(cell: Cell) -> str:
    """Return the name under which the client's agent holds the connection of a cell."""
    return f"{cell.target} {cell.backend} {cell.traffic} {cell.family}"


def _probe(site: Deployment, case: Case, hold: bool) -> dict[str, Any]:
    cell = case.cell
    is_ecmp = case.event is Event.SHUTDOWN and case.uses_spare and cell.is_balanced_by_bgp
    return {
        "id": connection_id(cell),
        "address": destination(site, cell),
        "resolver": site.resolvers[cell.client.host or ""] if cell.target is Target.NAME else None,
        "port": port(cell),
        "family": cell.family,
        "traffic": cell.traffic.name,
        "count": ATTEMPTS if cell.phase is Phase.RACING else 1,
        "rounds": ATTEMPTS if is_ecmp and cell.phase is Phase.NEW else 1,
        "hold": hold and cell.traffic in (Traffic.STREAM, Traffic.UDP),
        "resume": cell.phase is Phase.OPEN,
        "send": expect(case).outcome is Outcome.RESET,  # TCP notices a lost server only when it sends
    }


def port(cell: Cell) -> int:
    """Return the port that the client calls."""
    return SERVICE_PORTS[PORTS[cell.traffic]] if cell.target in (*BALANCED, Target.DEVICE) else PORTS[cell.traffic]


def destination(site: Deployment, cell: Cell) -> str:
    """Return the address or the name that the client calls."""
    number = cell.backend or 1
    match cell.target:
        case Target.ADDRESS:
            return site.addresses[f"web{number}"][cell.family == 6]
        case Target.NAME:
            cluster = f".{EAST if number == JOINED_BACKEND else WEST}" if cell.crosses_clusters else ""
            return f"web{number}{cluster}.weave.local"
        case Target.SERVICE:
            return site.addresses[f"shop{number}"][cell.family == 6]
        case Target.ARP_VIP | Target.PORT_AT_ARP_VIP:
            return site.underlay.vip_subnet.address(ARP_VIP + number, cell.family)
        case Target.BGP_VIP | Target.PORT_AT_BGP_VIP:
            return ANNOUNCED.address(BGP_VIP + number, cell.family)
        case Target.DEVICE:
            return _via_service_ip(site, cell)
        case Target.PUBLISHED:
            return LAN.address(int(PUBLISHING_HOSTS[number][1:]), cell.family)
        case Target.MASQUERADE | Target.EGRESS | Target.EGRESS_VIA:
            return WAN.address(MACHINES["server"], cell.family)
        case Target.PORT_AT_EGRESS_IP:
            return LAN.address(EGRESS_IP, cell.family)


def _via_service_ip(site: Deployment, cell: Cell) -> str:
    """Return the IP of the service with `--via` in the client's subnet."""
    subnets = SECOND_SUBNETS if site.setup.second_subnet and cell.client is Client.C2 else DEFAULT_SUBNETS
    subnet = ip_network(subnets[cell.family == 6])
    return next(address for address in site.addresses[f"device{cell.family}"] if ip_address(address) in subnet)


def _reply(site: Deployment, cell: Cell, text: str) -> Reply:
    if text.startswith("!"):
        return Reply(error=text[1:])
    server, source = text.split()
    machines, bridges = site.underlay.addresses, site.bridge_addresses
    if cell.target is Target.DEVICE:
        return Reply(server, Source.FORWARDING_HOST if source in machines[FORWARDING_HOST] else source)
    candidates = {
        Source.CLIENT: [
            address for table in (site.addresses, machines, bridges) for address in table.get(cell.client, ())
        ],
        Source.CLIENT_HOST: machines.get(cell.client.host or "", ()),
        Source.BRIDGE: [address for addresses in bridges.values() for address in addresses],
        Source.EGRESS_IP: LAN.addresses(EGRESS_IP),
        Source.VIA_HOST: machines[OWNER],
    }
    return Reply(server, next((kind for kind, addresses in candidates.items() if source in addresses), source))
